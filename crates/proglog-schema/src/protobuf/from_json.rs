//! JSON becomes a message. The library reads the standard mapping, and this module the base64 parts that `to_json` adds.

use base64::prelude::{BASE64_STANDARD, Engine};
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};
use serde_json::{Map, Value as Json, json};

use super::to_json::{ANY, ANY_BYTES, ANY_TYPE, UNKNOWN_FIELDS, has_own_form, is_nested_in_any, type_in_any};
use crate::walk::{Outcome, require};

pub(super) fn field_named(message: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name))
}

fn has_base64_part(json: &Json) -> bool {
    match json {
        Json::Array(items) => items.iter().any(has_base64_part),
        Json::Object(members) => members
            .iter()
            .any(|(name, member)| name == UNKNOWN_FIELDS || name == ANY_BYTES || has_base64_part(member)),
        _ => false,
    }
}

fn take_bytes(members: &mut Map<String, Json>, name: &str) -> Outcome<Option<Vec<u8>>> {
    let decode = |json: Json| json.as_str().and_then(|text| BASE64_STANDARD.decode(text).ok());
    members.remove(name).map(|json| decode(json).ok_or_else(|| format!("{name} must be base64"))).transpose()
}

/// The library takes the shortest text of the greatest float only as a string: as a double, it is slightly greater.
fn quote_greatest_floats(json: &mut Json) {
    match json {
        Json::Array(items) => items.iter_mut().for_each(quote_greatest_floats),
        Json::Object(members) => members.values_mut().for_each(quote_greatest_floats),
        _ if json.as_f64().is_some_and(|number| (number as f32).abs() == f32::MAX) => {
            *json = json.to_string().into()
        }
        _ => {}
    }
}

pub(super) fn message_from(descriptor: &MessageDescriptor, json: Json) -> Outcome<DynamicMessage> {
    let standard = |mut json: Json| {
        let message = DynamicMessage::deserialize(descriptor.clone(), &json).or_else(|_| {
            quote_greatest_floats(&mut json);
            DynamicMessage::deserialize(descriptor.clone(), json)
        });
        message.map_err(|error| error.to_string())
    };
    if has_own_form(descriptor) || !has_base64_part(&json) {
        return standard(json);
    }
    let Json::Object(mut members) = json else { return standard(json) };
    let is_any = descriptor.full_name() == ANY;
    // Beside a decoded `Any`, the unknown fields are those of its content.
    let has_own_unknown = !is_any || members.contains_key(ANY_BYTES);
    let unknown = if has_own_unknown { take_bytes(&mut members, UNKNOWN_FIELDS)? } else { None };
    let mut message = if is_any {
        any_from(descriptor, members)?
    } else {
        let (mut plain, mut nested) = (Map::new(), Vec::new());
        for (name, member) in members {
            match field_named(descriptor, &name).filter(|_| has_base64_part(&member)) {
                Some(field) => nested.push((field, member)),
                None => _ = plain.insert(name, member),
            }
        }
        let mut message = standard(plain.into())?;
        for (field, member) in nested {
            let mut rivals =
                field.containing_oneof().into_iter().flat_map(|oneof| Vec::from_iter(oneof.fields()));
            require!(!rivals.any(|rival| message.has_field(&rival)), "its oneof has several fields");
            message.set_field(&field, value_from(&field, member)?);
        }
        message
    };
    message.merge(&unknown.unwrap_or_default()[..]).map_err(|error| format!("{UNKNOWN_FIELDS}: {error}"))?;
    Ok(message)
}

fn value_from(field: &FieldDescriptor, json: Json) -> Outcome<Value> {
    let Kind::Message(inner) = field.kind() else { return Err("expected no object".to_string()) };
    match json {
        Json::Object(entries) if field.is_map() => {
            let has_boolean_keys = inner.map_entry_key_field().kind() == Kind::Bool;
            let entry_from = |(key, value): (String, Json)| {
                let key = key.parse().ok().filter(|_| has_boolean_keys).map_or(Json::String(key), Json::Bool);
                let entry = message_from(&inner, json!({"key": key, "value": value}))?;
                let [key, value] = [inner.map_entry_key_field(), inner.map_entry_value_field()]
                    .map(|part| entry.get_field(&part).into_owned());
                Ok((key.into_map_key().expect("the schema's maps have valid keys"), value))
            };
            entries.into_iter().map(entry_from).collect::<Outcome<_>>().map(Value::Map)
        }
        Json::Array(items) if field.is_list() => {
            let items = items.into_iter().map(|item| message_from(&inner, item).map(Value::Message));
            items.collect::<Outcome<_>>().map(Value::List)
        }
        _ if field.is_map() => Err("expected an object".to_string()),
        _ if field.is_list() => Err("expected an array".to_string()),
        json => message_from(&inner, json).map(Value::Message),
    }
}

fn any_from(descriptor: &MessageDescriptor, mut members: Map<String, Json>) -> Outcome<DynamicMessage> {
    let Some(Json::String(url)) = members.remove(ANY_TYPE) else {
        return Err(format!("an Any needs {ANY_TYPE}"));
    };
    let bytes = match take_bytes(&mut members, ANY_BYTES)? {
        Some(bytes) => {
            require!(members.is_empty(), "an Any with {ANY_BYTES} has no other fields");
            bytes
        }
        None => {
            let of =
                type_in_any(descriptor, &url).ok_or_else(|| format!("the schema has no type {url:.200}"))?;
            let content = match is_nested_in_any(&of) {
                true => {
                    members.remove("value").filter(|_| members.is_empty()).ok_or("expected only `value`")?
                }
                false => members.into(),
            };
            message_from(&of, content)?.encode_to_vec()
        }
    };
    let mut any = DynamicMessage::new(descriptor.clone());
    for (number, value) in [(1, Value::String(url)), (2, Value::Bytes(bytes.into()))] {
        any.try_set_field_by_number(number, value).map_err(|error| error.to_string())?;
    }
    Ok(any)
}
