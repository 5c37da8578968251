//! Records to and from Protobuf's JSON mapping. Each begins with the path of indexes that leads to its message.

use std::collections::BTreeMap;
use std::io::{self, Write};

use prost::Message;
use prost_reflect::{
    DynamicMessage, FileDescriptor, Kind, MessageDescriptor, ReflectMessage, SerializeOptions, Value,
};
use serde_json::ser::{Formatter, Serializer};
use serde_json::value::RawValue;

use crate::document::{DECODED_BYTES_MAX, Object, of_cell, read, read_exactly};
use crate::varint::{self, CUT_SHORT};
use crate::walk::{Outcome, require, within};
use crate::warnings::{Warnings, rounding};

/// A record becomes a tree of values, which takes many times its size.
const RECORD_BYTES_MAX: usize = 2 << 20;
const DEPTH_MAX: usize = 64;
const AMBIGUOUS: &str =
    "its message is nested after a map, and clients differ on the index of such a message";
/// A filter should see each field by the name in the schema, and numbers as numbers.
const AS_DECLARED: SerializeOptions = SerializeOptions::new()
    .use_proto_field_name(true)
    .skip_default_fields(false)
    .stringify_64_bit_integers(false);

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
    message.serialize_with_options(&mut json, &AS_DECLARED).map_err(|error| error.to_string())?;
    check_whole(&message, false)?;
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
        let (mut quoted, convert) =
            (value.clone(), |value| DynamicMessage::deserialize(descriptor.clone(), value));
        let checked = if quote_inexact(&mut quoted) { convert(&quoted).map(drop) } else { Ok(()) };
        checked.and_then(|()| convert(value)).map_err(|error| {
            format!(
                "{:.200}",
                error.to_string().replace("invalid digit found in string", "expected a whole number")
            )
        })
    };
    let message = convert(&value).map_err(|reason| {
        // The library does not say which field is wrong.
        let alone =
            |(name, field): (&String, _)| convert(&serde_json::json!({name: field})).err().map(within(name));
        value.as_object().and_then(|fields| fields.iter().find_map(alone)).unwrap_or(reason)
    })?;
    check_whole(&message, true)?;
    check_losses(descriptor, json, warnings);
    Ok(message.encode_to_vec())
}

/// Warns of repeated fields, and of floats and doubles that lose digits. The JSON has been accepted, so its depth is bounded.
fn check_losses(descriptor: &MessageDescriptor, json: &str, warnings: &mut Warnings) {
    let may_round = |kind: Kind| matches!(kind, Kind::Float | Kind::Double | Kind::Message(_));
    for (name, value) in read::<Object<'_>>(json).unwrap_or_default().into_fields(warnings) {
        let field = descriptor.get_field_by_name(&name).or_else(|| descriptor.get_field_by_json_name(&name));
        let Some(field) = field.filter(|field| may_round(field.kind())) else { continue };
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
        let field = descriptor.get_field_by_name(&name).or_else(|| descriptor.get_field_by_json_name(&name));
        let is_text = field.filter(|field| !field.is_list()).is_some_and(|field| match field.kind() {
            Kind::Message(wrapper) => wrapper.full_name() == "google.protobuf.StringValue",
            kind => matches!(kind, Kind::String | Kind::Bytes),
        });
        Ok((name, if is_text && !cell.is_empty() { cell.into() } else { read_exactly(&of_cell(&cell))? }))
    };
    read::<BTreeMap<String, String>>(json)?.into_iter().map(typed).collect()
}

/// JSON would leave an unknown field out in silence, and other readers refuse a record without a required one.
fn check_whole(message: &DynamicMessage, checks_required: bool) -> Outcome {
    let descriptor = message.descriptor();
    if let Some(unknown) = message.unknown_fields().next() {
        return Err(format!("{} has no field {}", descriptor.name(), unknown.number()));
    }
    if checks_required
        && let Some(field) = descriptor.fields().find(|it| it.is_required() && !message.has_field(it))
    {
        return Err(format!("the required field {} is missing", field.name()));
    }
    message.fields().try_for_each(|(_, value)| {
        let in_map = value.as_map().into_iter().flat_map(|map| map.values());
        let values = value.as_list().unwrap_or(std::slice::from_ref(value)).iter().chain(in_map);
        values.filter_map(Value::as_message).try_for_each(|inner| check_whole(inner, checks_required))
    })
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
