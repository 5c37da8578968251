//! A descriptor as `.proto` text in a normal form: full type names, sorted imports, and fields by their numbers.

use std::collections::BTreeSet;

use prost_reflect::prost_types::FieldDescriptorProto;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, FileDescriptor, Kind,
    MessageDescriptor, ServiceDescriptor, Syntax, Value,
};

use super::lenient::declared_field;

struct Printer {
    text: String,
    depth: usize,
    is_proto2: bool,
}

pub(super) fn print(file: &FileDescriptor) -> String {
    let mut out = Printer { text: String::new(), depth: 0, is_proto2: file.syntax() == Syntax::Proto2 };
    out.line(format!("syntax = \"proto{}\";", if out.is_proto2 { 2 } else { 3 }));
    if !file.package_name().is_empty() {
        out.line(format!("package {};", file.package_name()));
    }
    let declared = file.file_descriptor_proto();
    for (name, at) in BTreeSet::from_iter(declared.dependency.iter().zip(0..)) {
        let public = if declared.public_dependency.contains(&at) { "public " } else { "" };
        out.line(format!("import {public}{};", quoted(name)));
    }
    out.options(&file.options());
    file.messages().for_each(|message| out.message(&message));
    file.enums().for_each(|it| out.enumeration(&it));
    file.extensions().for_each(|extension| out.extension(&extension));
    file.services().for_each(|service| out.service(&service));
    out.text
}

pub(super) fn type_name(kind: &Kind) -> String {
    match kind {
        Kind::Message(entry) if entry.is_map_entry() => {
            // Not by recursion: an entry can name itself.
            let parts = Vec::from_iter(entry.fields().map(|field| plain_name(&field.kind())));
            format!("map<{}>", parts.join(", "))
        }
        other => plain_name(other),
    }
}

fn plain_name(kind: &Kind) -> String {
    match kind {
        Kind::Message(message) => format!(".{}", message.full_name()),
        Kind::Enum(named) => format!(".{}", named.full_name()),
        scalar => format!("{scalar:?}"),
    }
}

fn quoted(text: &str) -> String {
    Value::String(text.to_string()).to_string()
}

/// The name and the value of each field that is set. The names of extensions stand in these brackets.
fn assignments(message: &DynamicMessage, [open, close]: [char; 2]) -> Vec<(String, String)> {
    let known = message.fields().map(|(field, value)| (field.name().to_string(), field.kind(), value));
    let custom = message
        .extensions()
        .map(|(field, value)| (format!("{open}{}{close}", field.full_name()), field.kind(), value));
    let each = |(name, kind, value): (String, Kind, _)| {
        literals(value, &kind).into_iter().map(move |it| (name.clone(), it))
    };
    known.chain(custom).flat_map(each).collect()
}

/// One for each member of a list or a map. The library's own text has maps in no order.
fn literals(value: &Value, kind: &Kind) -> Vec<String> {
    match (value, kind) {
        (Value::List(items), _) => items.iter().flat_map(|item| literals(item, kind)).collect(),
        (Value::Map(map), Kind::Message(entry)) => {
            let of = entry.map_entry_value_field().kind();
            let entries = map.iter().map(|(key, value)| {
                format!("{{ key: {} value: {} }}", Value::from(key.clone()), literals(value, &of).concat())
            });
            BTreeSet::from_iter(entries).into_iter().collect()
        }
        (Value::Message(message), _) => {
            let fields =
                assignments(message, ['[', ']']).into_iter().map(|(name, value)| format!("{name}: {value} "));
            vec![format!("{{ {}}}", String::from_iter(fields))]
        }
        (Value::EnumNumber(number), Kind::Enum(named)) => {
            vec![named.get_value(*number).map_or(number.to_string(), |it| it.name().to_string())]
        }
        _ => vec![value.to_string()],
    }
}

fn settings(options: &DynamicMessage) -> Vec<String> {
    assignments(options, ['(', ')']).into_iter().map(|(name, value)| format!("{name} = {value}")).collect()
}

fn bracketed(settings: &[String]) -> String {
    if settings.is_empty() { String::new() } else { format!(" [{}]", settings.join(", ")) }
}

fn usual_json_name(name: &str) -> String {
    let letters = name.chars().zip(" ".chars().chain(name.chars())).filter(|(letter, _)| *letter != '_');
    letters.map(|(letter, before)| if before == '_' { letter.to_ascii_uppercase() } else { letter }).collect()
}

/// The message that a map or a group declares along with its field.
fn implied(field: &FieldDescriptor) -> Option<String> {
    let kind = field.kind();
    kind.as_message().filter(|_| field.is_map() || field.is_group()).map(|it| it.full_name().to_string())
}

impl Printer {
    fn line(&mut self, line: String) {
        self.text.extend([&"  ".repeat(self.depth), &line, "\n"]);
    }

    fn options(&mut self, options: &DynamicMessage) {
        settings(options).into_iter().for_each(|setting| self.line(format!("option {setting};")));
    }

    fn block(&mut self, head: String, body: impl FnOnce(&mut Printer)) {
        self.line(format!("{}{head} {{", if self.depth == 0 { "\n" } else { "" }));
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.line("}".to_string());
    }

    fn range(&mut self, word: &str, first: i64, last: i64) {
        self.line(if first == last {
            format!("{word} {first};")
        } else {
            format!("{word} {first} to {last};")
        });
    }

    fn message(&mut self, message: &MessageDescriptor) {
        self.block(format!("message {}", message.name()), |out| out.members(message));
    }

    fn members(&mut self, message: &MessageDescriptor) {
        self.options(&message.options());
        let (mut nested, mut oneofs) = (message.child_messages(), BTreeSet::new());
        let all_implied = BTreeSet::from_iter(message.fields().filter_map(|field| implied(&field)));
        let is_explicit = |inner: &MessageDescriptor| !all_implied.contains(inner.full_name());
        let mut groups =
            BTreeSet::from_iter(message.child_messages().map(|inner| inner.full_name().to_string()));
        for field in message.fields() {
            if implied(&field).is_some() {
                // Records name a nested message by its place, and the implied ones count.
                nested.by_ref().take_while(is_explicit).for_each(|inner| self.message(&inner));
            }
            match field.containing_oneof().filter(|oneof| !oneof.is_synthetic()) {
                None => self.field(&field, &mut groups),
                Some(oneof) if oneofs.insert(oneof.name().to_string()) => {
                    self.block(format!("oneof {}", oneof.name()), |out| {
                        out.options(&oneof.options());
                        oneof.fields().for_each(|field| out.field(&field, &mut groups));
                    });
                }
                Some(_) => {}
            }
        }
        nested.filter(is_explicit).for_each(|inner| self.message(&inner));
        message.child_enums().for_each(|it| self.enumeration(&it));
        message.child_extensions().for_each(|extension| self.extension(&extension));
        message
            .extension_ranges()
            .for_each(|it| self.range("extensions", it.start.into(), i64::from(it.end) - 1));
        message
            .reserved_ranges()
            .for_each(|it| self.range("reserved", it.start.into(), i64::from(it.end) - 1));
        message.reserved_names().for_each(|name| self.line(format!("reserved {};", quoted(name))));
    }

    /// Each of the nested `groups` is printed once, whatever a descriptor says.
    fn field(&mut self, field: &FieldDescriptor, groups: &mut BTreeSet<String>) {
        let head = self.declaration(
            &declared_field(field.field_descriptor_proto()),
            &field.kind(),
            &field.options(),
        );
        match field.kind() {
            Kind::Message(group) if field.is_group() && groups.remove(group.full_name()) => {
                self.block(head, |out| out.members(&group));
            }
            _ => self.line(head + ";"),
        }
    }

    fn declaration(&self, field: &FieldDescriptorProto, kind: &Kind, options: &DynamicMessage) -> String {
        let label = match field.label() {
            _ if kind.as_message().is_some_and(MessageDescriptor::is_map_entry) => "",
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if field.proto3_optional() || self.is_proto2 && field.oneof_index.is_none() => {
                "optional "
            }
            Label::Optional => "",
        };
        let mut settings = settings(options);
        settings.extend(field.default_value.as_ref().map(|value| match kind {
            Kind::String => format!("default = {}", quoted(value)),
            Kind::Bytes => format!("default = \"{value}\""),
            _ => format!("default = {value}"),
        }));
        let json_name = field.json_name.as_ref().filter(|name| **name != usual_json_name(field.name()));
        settings.extend(json_name.map(|name| format!("json_name = {}", quoted(name))));
        let named = match kind {
            Kind::Message(group) if field.r#type() == Type::Group => format!("group {}", group.name()),
            _ => format!("{} {}", type_name(kind), field.name()),
        };
        format!("{label}{named} = {}{}", field.number(), bracketed(&settings))
    }

    fn extension(&mut self, field: &ExtensionDescriptor) {
        let head = self.declaration(field.field_descriptor_proto(), &field.kind(), &field.options());
        self.block(format!("extend .{}", field.containing_message().full_name()), |out| out.line(head + ";"));
    }

    fn enumeration(&mut self, named: &EnumDescriptor) {
        self.block(format!("enum {}", named.name()), |out| {
            out.options(&named.options());
            // In their own order, since the first is the default.
            for value in
                named.enum_descriptor_proto().value.iter().filter_map(|it| named.get_value_by_name(it.name()))
            {
                out.line(format!(
                    "{} = {}{};",
                    value.name(),
                    value.number(),
                    bracketed(&settings(&value.options()))
                ));
            }
            named
                .reserved_ranges()
                .for_each(|it| out.range("reserved", (*it.start()).into(), (*it.end()).into()));
            named.reserved_names().for_each(|name| out.line(format!("reserved {};", quoted(name))));
        });
    }

    fn service(&mut self, service: &ServiceDescriptor) {
        let side = |is_stream, of: MessageDescriptor| {
            format!("({}.{})", if is_stream { "stream " } else { "" }, of.full_name())
        };
        self.block(format!("service {}", service.name()), |out| {
            out.options(&service.options());
            for method in service.methods() {
                let input = side(method.is_client_streaming(), method.input());
                let output = side(method.is_server_streaming(), method.output());
                out.block(format!("rpc {}{input} returns {output}", method.name()), |out| {
                    out.options(&method.options())
                });
            }
        });
    }
}
