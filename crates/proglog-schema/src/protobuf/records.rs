//! Records to and from Protobuf's JSON mapping. Each begins with the path of indexes that leads to its message.

use std::collections::BTreeMap;
use std::io::{self, Write};

use base64::prelude::{BASE64_STANDARD, Engine};
use prost::Message;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, ReflectMessage,
};
use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};
use serde_json::value::RawValue;

use super::from_json::{field_named, message_from};
use super::to_json::{JsonMessage, children};
use crate::cell::{boolean_of, bytea_of, is_null_marker, non_finite_of, of_cell, utc_of};
use crate::document::{DECODED_BYTES_MAX, Object, read, read_exactly};
use crate::varint::{self, CUT_SHORT};
use crate::walk::{Outcome, require, within};
use crate::warnings::{Warnings, rounding};

/// A record becomes a tree of values, which takes many times its size.
const RECORD_BYTES_MAX: usize = 2 << 20;
const DEPTH_MAX: usize = 64;
const AMBIGUOUS: &str =
    "its message is nested after a map, and clients differ on the index of such a message";

/// The message with this name, or the first. Appends its indexes to `head`.
pub(crate) fn choose(
    file: &FileDescriptor,
    name: Option<&str>,
    head: &mut Vec<u8>,
) -> Outcome<MessageDescriptor> {
    let named =
        |name: &str| file.parent_pool().get_message_by_name(name).filter(|it| it.parent_file() == *file);
    let message = match name {
        Some(name) => named(name).or_else(|| named(&format!("{}.{name}", file.package_name()))),
        None => file.messages().next(),
    };
    let message = message.ok_or_else(|| format!("the schema has no message {}", name.unwrap_or("at all")))?;
    // In a path, the numbers of fields alternate with the indexes.
    let indexes = if let [_, 0] = message.path() { &[] } else { message.path() };
    let begin = head.len();
    varint::put(indexes.len() as i64 / 2, head);
    indexes.chunks(2).for_each(|step| varint::put(step[1].into(), head));
    let is_clear = take_indexes(file, &head[begin..], false).is_some_and(|(found, _)| found == message);
    require!(is_clear, "{AMBIGUOUS}");
    Ok(message)
}

/// In a descriptor the entries of maps count as nested messages, and in the text that Java's client reads they do not.
fn take_indexes<'a>(
    file: &FileDescriptor,
    mut rest: &'a [u8],
    counts_maps: bool,
) -> Option<(MessageDescriptor, &'a [u8])> {
    let mut next = || usize::try_from(varint::take(&mut rest).ok()?).ok();
    let count = next()?;
    let first = file.messages().nth(if count == 0 { 0 } else { next()? })?;
    let message = (1..count).try_fold(first, |outer, _| {
        outer.child_messages().filter(|it| counts_maps || !it.is_map_entry()).nth(next()?)
    })?;
    (!message.is_map_entry()).then_some((message, rest))
}

/// The message that a payload names, and the rest of it.
pub(crate) fn message_of<'a>(
    file: &FileDescriptor,
    payload: &'a [u8],
) -> Outcome<(MessageDescriptor, &'a [u8])> {
    require!(!payload.is_empty(), "{CUT_SHORT}");
    require!(payload.len() <= RECORD_BYTES_MAX, "Protobuf is decoded up to {RECORD_BYTES_MAX} bytes");
    // KafkaJS writes no indexes. The tag of a field is at least 8, which would be a path of four.
    let without_indexes = || file.messages().next().filter(|_| payload[0] >= 8).zip(Some(payload));
    let [one, other] = [true, false].map(|counts_maps| take_indexes(file, payload, counts_maps));
    require!(one.iter().zip(&other).all(|(one, other)| one.0 == other.0), "{AMBIGUOUS}");
    Ok(one.or(other).or_else(without_indexes).ok_or("its indexes name no message")?)
}

pub(crate) fn decode(file: &FileDescriptor, payload: &[u8]) -> Outcome<String> {
    let (descriptor, bytes) = message_of(file, payload)?;
    let message = DynamicMessage::decode(descriptor, bytes).map_err(|error| error.to_string())?;
    let mut json = Serializer::with_formatter(Bounded(Vec::new()), Nesting(0));
    JsonMessage(&message).serialize(&mut json).map_err(|error| error.to_string())?;
    Ok(String::from_utf8(json.into_inner().0).expect("JSON is text"))
}

pub(crate) fn encode(
    descriptor: &MessageDescriptor,
    json: &str,
    is_row: bool,
    warnings: &mut Warnings,
) -> Outcome<Vec<u8>> {
    let value = if is_row { typed_row(descriptor, json)? } else { read_exactly(json)? };
    let convert = |value: &serde_json::Value| {
        let mut quoted = value.clone();
        let checked =
            if quote_inexact(&mut quoted) { message_from(descriptor, quoted).map(drop) } else { Ok(()) };
        checked.and_then(|()| message_from(descriptor, value.clone())).map_err(|reason| {
            format!("{:.200}", reason.replace("invalid digit found in string", "expected a whole number"))
        })
    };
    let message = convert(&value).map_err(|reason| {
        // The library does not say which field is wrong.
        let alone =
            |(name, field): (&String, _)| convert(&serde_json::json!({name: field})).err().map(within(name));
        value.as_object().and_then(|fields| fields.iter().find_map(alone)).unwrap_or(reason)
    })?;
    check_required(&message)?;
    check_losses(descriptor, json, warnings);
    Ok(message.encode_to_vec())
}

/// Warns of repeated fields, and of floats and doubles that lose digits. The JSON has been accepted, so its depth is bounded.
fn check_losses(descriptor: &MessageDescriptor, json: &str, warnings: &mut Warnings) {
    let may_round = |kind: Kind| matches!(kind, Kind::Float | Kind::Double | Kind::Message(_));
    for (name, value) in read::<Object<'_>>(json).unwrap_or_default().into_fields(warnings) {
        let Some(field) = field_named(descriptor, &name).filter(|field| may_round(field.kind())) else {
            continue;
        };
        let (kind, values) = match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                let values =
                    read::<Object<'_>>(value.get()).unwrap_or_default().into_fields(warnings).into_values();
                (entry.map_entry_value_field().kind(), values.collect())
            }
            kind if field.is_list() => (kind, read::<Vec<&RawValue>>(value.get()).unwrap_or_default()),
            kind => (kind, vec![value]),
        };
        for json in values.into_iter().map(RawValue::get) {
            let text = json.trim_matches(['"', ' ']);
            match &kind {
                Kind::Message(inner) => check_losses(inner, json, warnings),
                Kind::Float => {
                    warnings.check(&name, || rounding(text, text.parse::<f32>().ok()?, f32::DIGITS as usize))
                }
                Kind::Double => {
                    warnings.check(&name, || rounding(text, text.parse::<f64>().ok()?, f64::DIGITS as usize))
                }
                _ => {}
            }
        }
    }
}

/// Makes strings of large numbers that were rounded, and returns whether there are any. An integer field refuses only those.
fn quote_inexact(value: &mut serde_json::Value) -> bool {
    match value {
        serde_json::Value::Array(items) => items.iter_mut().map(quote_inexact).max() == Some(true),
        serde_json::Value::Object(fields) => fields.values_mut().map(quote_inexact).max() == Some(true),
        _ if value.is_f64() && value.as_f64().map(f64::abs) >= Some(2f64.powi(53)) => {
            *value = value.to_string().into();
            true
        }
        _ => false,
    }
}

fn typed_row(descriptor: &MessageDescriptor, json: &str) -> Outcome<serde_json::Value> {
    let typed = |(name, cell): (String, String)| {
        let value = typed_cell(field_named(descriptor, &name).filter(|field| !field.is_list()), cell)?;
        Ok((name, value))
    };
    read::<BTreeMap<String, String>>(json)?.into_iter().map(typed).collect()
}

fn typed_cell(field: Option<FieldDescriptor>, cell: String) -> Outcome<serde_json::Value> {
    let is_nullable = field.as_ref().is_some_and(FieldDescriptor::supports_presence);
    let kind = field.map(|field| field.kind());
    let well_known =
        kind.as_ref().and_then(|kind| kind.as_message()?.full_name().strip_prefix("google.protobuf."));
    let converted = match (&kind, well_known) {
        _ if cell.is_empty() => None,
        (Some(Kind::Bytes), _) => {
            return Ok(bytea_of(&cell).map_or(cell, |bytes| BASE64_STANDARD.encode(bytes)).into());
        }
        (Some(Kind::String), _) | (_, Some("StringValue")) => return Ok(cell.into()),
        (Some(Kind::Enum(named)), _) if named.get_value_by_name(&cell).is_some() => return Ok(cell.into()),
        (_, Some("Value" | "BytesValue")) => None,
        _ if is_nullable && is_null_marker(&cell) => Some("null".to_string()),
        (Some(Kind::Bool), _) | (_, Some("BoolValue")) => boolean_of(&cell).map(|truth| truth.to_string()),
        (Some(Kind::Float | Kind::Double), _) | (_, Some("FloatValue" | "DoubleValue")) => {
            non_finite_of(&cell).map(str::to_string)
        }
        (_, Some("Timestamp")) => utc_of(cell.trim()).map(|time| format!("\"{time}Z\"")),
        _ => None,
    };
    read_exactly(&converted.unwrap_or_else(|| of_cell(&cell)))
}

/// Other readers refuse a record without a required field.
fn check_required(message: &DynamicMessage) -> Outcome {
    match message.descriptor().fields().find(|it| it.is_required() && !message.has_field(it)) {
        Some(field) => Err(format!("the required field {} is missing", field.name())),
        None => children(message).try_for_each(check_required),
    }
}

struct Bounded(Vec<u8>);

impl Write for Bounded {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.len() + bytes.len() <= DECODED_BYTES_MAX {
            true => self.0.write(bytes),
            false => Err(io::Error::other(format!("its JSON has more than {DECODED_BYTES_MAX} bytes"))),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Counts levels. The library's own limit begins again in each `Any`.
struct Nesting(usize);

impl Formatter for Nesting {
    fn begin_object<W: Write + ?Sized>(&mut self, out: &mut W) -> io::Result<()> {
        self.0 += 1;
        match self.0 <= DEPTH_MAX {
            true => out.write_all(b"{"),
            false => Err(io::Error::other(format!("it nests more than {DEPTH_MAX} levels"))),
        }
    }

    fn end_object<W: Write + ?Sized>(&mut self, out: &mut W) -> io::Result<()> {
        self.0 -= 1;
        out.write_all(b"}")
    }
}
