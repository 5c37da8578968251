//! The changes to a message that keep its records readable, by Protobuf's language guide and Confluent's documents.

use std::collections::BTreeSet;

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, OneofDescriptor};

use super::print::type_name;
use crate::walk::{Outcome, require, within};

/// Pairs of the reader's and the writer's messages that are still to be compared.
type Pending = Vec<(MessageDescriptor, MessageDescriptor)>;

pub(crate) fn reads(reader: &FileDescriptor, writer: &FileDescriptor) -> Outcome {
    let (read, written) = (reader.package_name(), writer.package_name());
    require!(read == written, "the reader's package is {read:?}, and the writer's {written:?}");
    let (mut pending, mut seen) = (Pending::new(), BTreeSet::new());
    for written in
        writer.parent_pool().all_messages().filter(|it| it.parent_file() == *writer && !it.is_map_entry())
    {
        let read = reader.parent_pool().get_message_by_name(written.full_name());
        pending.push((
            read.ok_or_else(|| format!("the reader lacks the message {}", written.full_name()))?,
            written,
        ));
    }
    while let Some((read, written)) = pending.pop() {
        if seen.insert([&read, &written].map(|it| it.full_name().to_string())) {
            check_message(&read, &written, &mut pending).map_err(within(read.name()))?;
        }
    }
    Ok(())
}

fn oneof_of(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field.containing_oneof().filter(|oneof| !oneof.is_synthetic())
}

fn check_message(reader: &MessageDescriptor, writer: &MessageDescriptor, pending: &mut Pending) -> Outcome {
    for written in writer.fields() {
        match reader.get_field(written.number()) {
            Some(read) => check_field(&read, &written, pending).map_err(within(read.name()))?,
            None => {
                require!(!written.is_required(), "the reader lacks the required field {}", written.name())
            }
        }
    }
    for read in reader.fields().filter(FieldDescriptor::is_required) {
        let is_there = writer.get_field(read.number()).is_some_and(|written| written.is_required());
        require!(is_there, "the reader requires the field {}, and the writer does not", read.name());
    }
    let names = BTreeSet::from_iter(reader.oneofs().map(|oneof| oneof.name().to_string()));
    for oneof in writer.oneofs().filter(|oneof| !oneof.is_synthetic()) {
        // The reader could not tell a lost field from an empty oneof.
        let (kept, lost): (Vec<_>, Vec<_>) =
            oneof.fields().partition(|it| reader.get_field(it.number()).is_some());
        if let Some(field) = lost.first().filter(|_| !kept.is_empty() || names.contains(oneof.name())) {
            return Err(format!("the reader lacks the field {} of the oneof {}", field.name(), oneof.name()));
        }
    }
    for oneof in reader.oneofs() {
        let mut written = oneof.fields().filter_map(|field| writer.get_field(field.number()));
        let Some(first) = written.next() else { continue };
        if let Some(other) =
            written.find(|other| oneof_of(other).is_none() || oneof_of(other) != oneof_of(&first))
        {
            return Err(format!(
                "the writer can set both {} and {}, which are in the reader's oneof {}",
                first.name(),
                other.name(),
                oneof.name()
            ));
        }
    }
    Ok(())
}

/// One of the scalar types that are encoded alike.
fn encoding_of(kind: Kind) -> Kind {
    match kind {
        Kind::Int32 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => Kind::Int64,
        Kind::Sint32 => Kind::Sint64,
        Kind::Sfixed32 => Kind::Fixed32,
        Kind::Sfixed64 => Kind::Fixed64,
        Kind::String => Kind::Bytes,
        other => other,
    }
}

fn name_in_package(message: &MessageDescriptor) -> Option<&str> {
    (!message.is_map_entry())
        .then(|| message.full_name()[message.package_name().len()..].trim_start_matches('.'))
}

fn check_field(reader: &FieldDescriptor, writer: &FieldDescriptor, pending: &mut Pending) -> Outcome {
    match (encoding_of(reader.kind()), encoding_of(writer.kind())) {
        (Kind::Message(read), Kind::Message(written))
            if name_in_package(&read) == name_in_package(&written)
                && reader.is_group() == writer.is_group() =>
        {
            pending.push((read, written));
        }
        (Kind::Bytes, Kind::Bytes) => {}
        (read, written) if read == written => {
            require!(reader.is_list() == writer.is_list(), "a number is repeated in only one of the schemas");
        }
        _ => {
            return Err(format!(
                "{} cannot be read as {}",
                type_name(&writer.kind()),
                type_name(&reader.kind())
            ));
        }
    }
    Ok(())
}
