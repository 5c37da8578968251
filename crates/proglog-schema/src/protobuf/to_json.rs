//! Messages in Protobuf's JSON mapping. What the schema does not describe is kept as base64, under names that no field can have.

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::{
    DynamicMessage, Kind, MapKey, MessageDescriptor, ReflectMessage, SerializeOptions, Value,
};
use serde::ser::{Error, Serialize, SerializeMap, Serializer};

use super::lenient::declared_name;

/// The unknown fields of a message.
pub(super) const UNKNOWN_FIELDS: &str = "@unknown";
pub(super) const ANY_TYPE: &str = "@type";
/// The content of an `Any` that cannot be decoded.
pub(super) const ANY_BYTES: &str = "@value";
pub(super) const ANY: &str = "google.protobuf.Any";

const NUMBERS_AS_NUMBERS: SerializeOptions = SerializeOptions::new().stringify_64_bit_integers(false);

/// Whether the mapping writes a well-known type as something other than its fields.
pub(super) fn has_own_form(message: &MessageDescriptor) -> bool {
    const WRAPPED: [&str; 11] =
        ["", "List", "Bool", "Bytes", "Double", "Float", "Int32", "Int64", "String", "UInt32", "UInt64"];
    message.full_name().strip_prefix("google.protobuf.").is_some_and(|name| {
        matches!(name, "Duration" | "FieldMask" | "Struct" | "Timestamp")
            || name.strip_suffix("Value").is_some_and(|wrapped| WRAPPED.contains(&wrapped))
    })
}

/// Whether an `Any` has such a message under the name `value`, and not beside its type.
pub(super) fn is_nested_in_any(message: &MessageDescriptor) -> bool {
    has_own_form(message) || matches!(message.full_name(), ANY | "google.protobuf.Empty")
}

/// The type that the URL of an `Any` names, if the schema has it.
pub(super) fn type_in_any(any: &MessageDescriptor, url: &str) -> Option<MessageDescriptor> {
    any.parent_pool().get_message_by_name(url.rsplit_once('/')?.1)
}

/// The messages directly inside one.
pub(super) fn children(message: &DynamicMessage) -> impl Iterator<Item = &DynamicMessage> {
    message.fields().flat_map(|(_, value)| {
        let in_map = value.as_map().into_iter().flat_map(|map| map.values());
        value
            .as_list()
            .unwrap_or(std::slice::from_ref(value))
            .iter()
            .chain(in_map)
            .filter_map(Value::as_message)
    })
}

fn has_unknown_fields(message: &DynamicMessage) -> bool {
    message.unknown_fields().next().is_some() || children(message).any(has_unknown_fields)
}

/// A filter should see each field by its name in the schema, also one with its default, and numbers as numbers.
pub(super) struct JsonMessage<'a>(pub(super) &'a DynamicMessage);

struct JsonValue<'a>(&'a Value, &'a Kind);

impl Serialize for JsonMessage<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let (message, descriptor) = (self.0, self.0.descriptor());
        if has_own_form(&descriptor) {
            // Its form has no place for them, and these types never get new fields.
            return match has_unknown_fields(message) {
                true => Err(S::Error::custom(format!("a {} has an unknown field", descriptor.name()))),
                false => message.serialize_with_options(out, &NUMBERS_AS_NUMBERS),
            };
        }
        let mut object = out.serialize_map(None)?;
        match descriptor.full_name() {
            ANY => write_any(message, &mut object)?,
            _ => write_fields(message, &mut object)?,
        }
        object.end()
    }
}

fn write_fields<M: SerializeMap>(message: &DynamicMessage, object: &mut M) -> Result<(), M::Error> {
    for field in message.descriptor().fields().filter(|it| !it.supports_presence() || message.has_field(it)) {
        object.serialize_entry(
            declared_name(field.name()),
            &JsonValue(&message.get_field(&field), &field.kind()),
        )?;
    }
    for (extension, value) in message.extensions() {
        object.serialize_entry(extension.json_name(), &JsonValue(value, &extension.kind()))?;
    }
    write_unknown_fields(message, object)
}

fn write_unknown_fields<M: SerializeMap>(message: &DynamicMessage, object: &mut M) -> Result<(), M::Error> {
    let mut bytes = Vec::new();
    message.unknown_fields().for_each(|field| field.encode(&mut bytes));
    if bytes.is_empty() {
        Ok(())
    } else {
        object.serialize_entry(UNKNOWN_FIELDS, &BASE64_STANDARD.encode(bytes))
    }
}

fn write_any<M: SerializeMap>(any: &DynamicMessage, object: &mut M) -> Result<(), M::Error> {
    let [url, bytes] = [1, 2].map(|number| any.get_field_by_number(number));
    let url = url.as_deref().and_then(Value::as_str).unwrap_or_default();
    let bytes = bytes.as_deref().and_then(Value::as_bytes).cloned().unwrap_or_default();
    object.serialize_entry(ANY_TYPE, url)?;
    let content_type = type_in_any(&any.descriptor(), url).filter(|_| any.unknown_fields().next().is_none());
    match content_type.and_then(|of| DynamicMessage::decode(of, bytes.clone()).ok()) {
        Some(content) if is_nested_in_any(&content.descriptor()) => {
            object.serialize_entry("value", &JsonMessage(&content))
        }
        Some(content) => write_fields(&content, object),
        None => {
            object.serialize_entry(ANY_BYTES, &BASE64_STANDARD.encode(bytes))?;
            write_unknown_fields(any, object)
        }
    }
}

fn key_text(key: &MapKey) -> String {
    key.as_str().map_or_else(|| Value::from(key.clone()).to_string(), str::to_string)
}

impl Serialize for JsonValue<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let JsonValue(value, kind) = *self;
        match value {
            Value::Bool(truth) => truth.serialize(out),
            Value::I32(number) => number.serialize(out),
            Value::I64(number) => number.serialize(out),
            Value::U32(number) => number.serialize(out),
            Value::U64(number) => number.serialize(out),
            Value::F32(number) if number.is_finite() => number.serialize(out),
            Value::F64(number) if number.is_finite() => number.serialize(out),
            Value::F32(number) => JsonValue(&Value::F64((*number).into()), kind).serialize(out),
            Value::F64(number) if number.is_nan() => "NaN".serialize(out),
            Value::F64(number) => if *number > 0.0 { "Infinity" } else { "-Infinity" }.serialize(out),
            Value::String(text) => text.serialize(out),
            Value::Bytes(bytes) => BASE64_STANDARD.encode(bytes).serialize(out),
            Value::EnumNumber(number) => match kind.as_enum() {
                Some(named) if named.full_name() == "google.protobuf.NullValue" => out.serialize_none(),
                named => match named.and_then(|named| named.get_value(*number)) {
                    Some(symbol) => symbol.name().serialize(out),
                    None => number.serialize(out),
                },
            },
            Value::Message(message) => JsonMessage(message).serialize(out),
            Value::List(items) => out.collect_seq(items.iter().map(|item| JsonValue(item, kind))),
            Value::Map(entries) => {
                let of = kind.as_message().expect("a map has entries").map_entry_value_field().kind();
                let mut entries = Vec::from_iter(entries);
                entries.sort_by_key(|(key, _)| *key);
                out.collect_map(
                    entries.into_iter().map(|(key, value)| (key_text(key), JsonValue(value, &of))),
                )
            }
        }
    }
}
