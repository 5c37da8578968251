//! Rewrites files that Confluent's parser takes and `protox` does not.

use std::collections::BTreeMap;
use std::fmt::Write;

use prost::Message;
use prost_reflect::prost_types::{FieldDescriptorProto, FileDescriptorProto, UninterpretedOption};
use prost_reflect::{DynamicMessage, ReflectMessage, Value};

use crate::walk::Outcome;

const CONFLUENT_META: &str = "confluent/meta.proto";
/// The compiler refuses `userid` beside `user_id`. So such a field is compiled under its name, number and JSON name with this
/// between them, and its name becomes its JSON name.
const SEPARATOR: char = ' ';

/// Each step includes those before it.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Leniency {
    Strict,
    /// Confluent's options need no import, and names may differ only in case and underscores.
    Names,
    /// All other custom options, and unknown ones, stay in the text only, and an import need not have the name of its reference.
    Options,
}

/// The name that a field has in the schema.
pub(super) fn declared_name(name: &str) -> &str {
    name.split(SEPARATOR).next().unwrap_or(name)
}

/// A field as the schema declares it.
pub(super) fn declared_field(field: &FieldDescriptorProto) -> FieldDescriptorProto {
    let mut declared = field.clone();
    if let [name, _number, json_name] = field.name().splitn(3, SEPARATOR).collect::<Vec<_>>()[..] {
        declared.name = Some(name.to_string());
        declared.json_name = (!json_name.is_empty()).then(|| json_name.to_string());
    }
    declared
}

/// Undoes the renaming in the descriptor of a file.
pub(super) fn restore_names(file: &mut DynamicMessage) {
    visit(file, &mut |part| {
        if part.descriptor().name() == "FieldDescriptorProto"
            && text(part, "name").contains(SEPARATOR)
            && let Ok(field) = part.transcode_to::<FieldDescriptorProto>()
        {
            let FieldDescriptorProto { name, json_name, .. } = declared_field(&field);
            part.clear_field_by_name("json_name");
            for (attribute, value) in [("name", name), ("json_name", json_name)] {
                value.into_iter().for_each(|value| part.set_field_by_name(attribute, Value::String(value)));
            }
        }
    });
}

/// Rewrites the descriptor of a file. The options that it drops are appended to `dropped`, so that they count for the digest.
pub(super) fn relax(descriptor: &[u8], leniency: Leniency, dropped: &mut String) -> Outcome<Vec<u8>> {
    // The typed descriptor would drop custom options.
    let file = DynamicMessage::decode(FileDescriptorProto::default().descriptor(), descriptor);
    let mut file = file.map_err(|error| error.to_string())?;
    // The count of the parts before an option tells to which declaration it belongs.
    let (mut uses_meta, mut owner) = (false, 0);
    visit(&mut file, &mut |part| {
        let descriptor = part.descriptor();
        if descriptor.name() == "DescriptorProto" {
            rename_similar_fields(list(part, "field"));
        }
        if !descriptor.name().ends_with("Options") {
            owner += 1;
            return;
        }
        let Some(Value::List(options)) = part.get_field_by_name_mut("uninterpreted_option") else { return };
        options.retain(|option| {
            let option =
                option.as_message().and_then(|option| option.transcode_to::<UninterpretedOption>().ok());
            let Some((first, option)) =
                option.as_ref().and_then(|option| option.name.first().zip(Some(option)))
            else {
                return true;
            };
            let is_meta =
                first.is_extension && first.name_part.trim_start_matches('.').starts_with("confluent.");
            uses_meta |= is_meta;
            let is_known =
                is_meta || !first.is_extension && descriptor.get_field_by_name(&first.name_part).is_some();
            let stays = is_known || leniency != Leniency::Options;
            if !stays {
                writeln!(dropped, "{owner}: {:x?}", option.encode_to_vec()).expect("memory can be written");
            }
            stays
        });
    });
    let (imports, meta) = (list(&mut file, "dependency"), Value::String(CONFLUENT_META.to_string()));
    if uses_meta && !imports.contains(&meta) {
        imports.push(meta);
    }
    Ok(file.encode_to_vec())
}

fn rename_similar_fields(fields: &mut [Value]) {
    let mut similar = BTreeMap::<String, Vec<&mut DynamicMessage>>::new();
    for field in fields.iter_mut().filter_map(Value::as_message_mut) {
        similar.entry(text(field, "name").replace('_', "").to_lowercase()).or_default().push(field);
    }
    for field in similar.into_values().filter(|group| group.len() > 1).flatten() {
        let (name, json_name) = (text(field, "name"), text(field, "json_name"));
        let number = field.get_field_by_name("number").and_then(|number| number.as_i32()).unwrap_or_default();
        field.set_field_by_name(
            "name",
            Value::String(format!("{name}{SEPARATOR}{number}{SEPARATOR}{json_name}")),
        );
        field.set_field_by_name("json_name", Value::String(name));
    }
}

/// Calls `change` for a message, and then for each message in it.
fn visit(message: &mut DynamicMessage, change: &mut impl FnMut(&mut DynamicMessage)) {
    change(message);
    for (_, value) in message.fields_mut() {
        let values =
            if let Value::List(items) = value { &mut items[..] } else { std::slice::from_mut(value) };
        values.iter_mut().filter_map(Value::as_message_mut).for_each(|inner| visit(inner, change));
    }
}

fn text(message: &DynamicMessage, field: &str) -> String {
    message.get_field_by_name(field).and_then(|value| value.as_str().map(str::to_string)).unwrap_or_default()
}

fn list<'a>(message: &'a mut DynamicMessage, field: &str) -> &'a mut Vec<Value> {
    message.get_field_by_name_mut(field).and_then(Value::as_list_mut).expect("descriptor.proto has this list")
}
