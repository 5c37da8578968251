//! Decodes keys and values that name their schema: by an id before their bytes, or by a GUID or an id in a header of their record.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use crate::guid::Guid;
use crate::schema::Schema;
use crate::shape::Shape;
use crate::source::Format;
use crate::walk::Outcome;

/// All schemas are forgotten when their texts have more.
const KEPT_BYTES_MAX: usize = 8 << 20;
const ENTRY_BYTES: usize = 2 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SchemaId {
    Id(i32),
    Guid(Guid),
}

impl fmt::Display for SchemaId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SchemaId::Id(id) => id.fmt(out),
            SchemaId::Guid(guid) => guid.fmt(out),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordPart {
    Key,
    Value,
}

impl RecordPart {
    pub fn name(self) -> &'static str {
        match self {
            RecordPart::Key => "key",
            RecordPart::Value => "value",
        }
    }

    /// The subject of this part by the clients' convention. It tells in which context an id is meant.
    pub fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", self.name())
    }

    /// The header that can name its schema. A writer that puts the id before the bytes must drop it.
    pub fn header(self) -> &'static [u8] {
        match self {
            RecordPart::Key => b"__key_schema_id",
            RecordPart::Value => b"__value_schema_id",
        }
    }
}

/// A key or value with the schema that it names.
pub struct Framed<'a> {
    pub schema: SchemaId,
    /// For Protobuf, it begins with the indexes of its message.
    payload: Cow<'a, [u8]>,
}

fn split_id(bytes: &[u8]) -> Option<(SchemaId, &[u8])> {
    let (id, rest) = bytes.strip_prefix(&[0])?.split_first_chunk()?;
    Some(i32::from_be_bytes(*id)).filter(|id| *id > 0).map(|id| (SchemaId::Id(id), rest))
}

fn split_guid(bytes: &[u8]) -> Option<(SchemaId, &[u8])> {
    let (guid, rest) = bytes.strip_prefix(&[1])?.split_first_chunk()?;
    Some((SchemaId::Guid(Guid(u128::from_be_bytes(*guid))), rest))
}

impl<'a> Framed<'a> {
    /// `None` if nothing names a schema. As in Confluent's deserializers, the last header comes first.
    pub fn of<'h>(
        part: RecordPart,
        bytes: &'a [u8],
        headers: impl IntoIterator<Item = (&'h [u8], Option<&'h [u8]>)>,
    ) -> Option<Framed<'a>> {
        let header = headers
            .into_iter()
            .filter(|(name, _)| *name == part.header())
            .last()
            .and_then(|(_, value)| value);
        Some(match header.and_then(|header| split_guid(header).or_else(|| split_id(header))) {
            Some((schema, [])) => Framed { schema, payload: bytes.into() },
            Some((schema, indexes)) => Framed { schema, payload: [indexes, bytes].concat().into() },
            None => split_id(bytes).map(|(schema, payload)| Framed { schema, payload: payload.into() })?,
        })
    }
}

/// Keeps the schemas that it has met. An id can mean another schema in each context, so it serves one part of one topic.
#[derive(Default)]
pub struct Decoder {
    /// Each with its numeric id.
    schemas: BTreeMap<SchemaId, Outcome<(i32, Schema)>>,
    bytes: usize,
}

impl Decoder {
    pub fn knows(&self, id: SchemaId) -> bool {
        self.schemas.contains_key(&id)
    }

    /// Keeps a schema with its numeric id, or why it cannot be had.
    pub fn learn(&mut self, id: SchemaId, schema: Outcome<(i32, Schema)>) {
        if self.bytes > KEPT_BYTES_MAX {
            *self = Decoder::default();
        }
        self.bytes += ENTRY_BYTES + schema.as_ref().map_or(0, |(_, schema)| schema.bytes);
        self.schemas.insert(id, schema);
    }

    /// `None` for a GUID whose schema is not known.
    pub fn numeric_id(&self, id: SchemaId) -> Option<i32> {
        match id {
            SchemaId::Id(id) => Some(id),
            SchemaId::Guid(_) => self.schemas.get(&id)?.as_ref().ok().map(|(id, _)| *id),
        }
    }

    /// A key or value as JSON.
    pub fn decode(&self, framed: &Framed<'_>) -> Outcome<String> {
        self.with_schema(framed, Schema::decode)
    }

    /// What the schema declares about that JSON. Unless `is_typed`, nested values are JSON text.
    pub fn shape(&self, framed: &Framed<'_>, is_typed: bool) -> Outcome<Shape> {
        self.with_schema(framed, |schema, payload| schema.shape(payload, is_typed))
    }

    /// Bytes that name no schema, as a record of this one. For Protobuf they are its first message.
    pub fn frame<'a>(&self, schema: SchemaId, bytes: &'a [u8]) -> Framed<'a> {
        let is_protobuf = matches!(self.schemas.get(&schema), Some(Ok((_, found))) if found.source.format == Format::Protobuf);
        Framed { schema, payload: if is_protobuf { [&[0], bytes].concat().into() } else { bytes.into() } }
    }

    /// The indexes of a Protobuf message. With the schema, they decide the shape.
    pub fn message_indexes<'a>(&self, framed: &'a Framed<'_>) -> Outcome<&'a [u8]> {
        Ok(&framed.payload[..self.with_schema(framed, Schema::index_bytes)?])
    }

    fn with_schema<T>(
        &self,
        framed: &Framed<'_>,
        look: impl FnOnce(&Schema, &[u8]) -> Outcome<T>,
    ) -> Outcome<T> {
        let id = framed.schema;
        match self.schemas.get(&id) {
            Some(Ok((_, schema))) => look(schema, &framed.payload)
                .map_err(|reason| format!("it does not fit schema {id}: {reason}")),
            Some(Err(reason)) => Err(format!("schema {id} cannot be used: {reason}")),
            None => Err(format!("the registry has no schema {id}")),
        }
    }
}
