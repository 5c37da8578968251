//! Turns a key or a value into a JSON object, and finds what its schema or its envelope declares about that.

use std::collections::BTreeMap;

use proglog_schema::{Decoder, FieldShape, Framed, RecordPart, Schema, SchemaId, Shape, connect_shape};
use proglog_wire::batch::Record;

use crate::columns::{KEY_FIELDS, VALUE};
use crate::members::{Member, split_object};
use crate::spec::TableSpec;

/// An object with more members is no envelope of Debezium.
const ENVELOPE_MEMBERS_MAX: usize = 16;
/// Nor is one that has other members than these, and no `source`.
const ENVELOPE_MEMBERS: [&str; 7] = ["op", "before", "after", "transaction", "ts_ms", "ts_us", "ts_ns"];
const FIELD_BYTES: usize = 256;

/// Finds the schema that a record names, and its numeric id.
pub type SchemaSource = Box<dyn Fn(RecordPart, SchemaId) -> Option<Result<(i32, Schema), String>> + Send>;

pub(crate) struct Document {
    /// `None` for the value as it is, which may be no JSON object.
    pub(crate) json: Option<String>,
    /// Its number in [`Decoding::declarations`].
    pub(crate) declaration: Option<u32>,
}

pub(crate) enum Value {
    Null,
    Document(Document),
    /// A change event that deletes its key.
    Deletion,
}

pub(crate) struct Declaration {
    pub(crate) shape: Shape,
    /// `None` for the schema in an envelope.
    pub(crate) schema_id: Option<i32>,
}

/// Where a declaration comes from.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    /// With the indexes of a Protobuf message.
    Registry(RecordPart, SchemaId, Vec<u8>),
    Envelope(String),
    /// A field of another declaration.
    Member(&'static str, u32),
    /// An object whose one field has another declaration.
    Wrapped(&'static str, u32),
}

pub(crate) struct Decoding {
    spec: TableSpec,
    schemas: SchemaSource,
    /// For keys and for values.
    decoders: [Decoder; 2],
    /// Those of the current row group.
    pub(crate) declarations: Vec<Declaration>,
    numbers: BTreeMap<Origin, Option<u32>>,
    pub(crate) memory_bytes: usize,
}

impl Decoding {
    pub(crate) fn new(spec: TableSpec, schemas: SchemaSource) -> Decoding {
        let (decoders, declarations, numbers) = Default::default();
        Decoding { spec, schemas, decoders, declarations, numbers, memory_bytes: 0 }
    }

    pub(crate) fn clear(&mut self) {
        (self.declarations, self.numbers, self.memory_bytes) = Default::default();
    }

    /// A key that does not decode is no misfit: a 64-bit integer often begins like a schema's id, and the row has the bytes.
    pub(crate) fn key(&mut self, record: &Record<'_>) -> Option<Document> {
        let key = record.key.filter(|_| self.spec.unwraps())?;
        let (json, declaration) = match framed(RecordPart::Key, key, record) {
            Some(framed) => self.decode(RecordPart::Key, &framed).ok()?,
            None => self.open_envelope(key).filter(|(_, declaration)| declaration.is_some())?,
        };
        Some(self.wrap(KEY_FIELDS, &json, declaration))
    }

    pub(crate) fn value(&mut self, record: &Record<'_>) -> Result<Value, String> {
        let Some(bytes) = record.value.filter(|_| self.spec.has_fields()) else { return Ok(Value::Null) };
        let decoded = self.decode_value(bytes, record).transpose()?.or_else(|| self.open_envelope(bytes));
        let (json, declaration) = decoded.unzip();
        let mut document = Document { json, declaration: declaration.flatten() };
        if self.spec.is_upsert {
            match change_event(
                document.json.as_deref().or_else(|| str::from_utf8(bytes).ok()).unwrap_or_default(),
            ) {
                Some(Some(after)) => {
                    let declaration = document.declaration.and_then(|of| self.member("after", of));
                    let declaration = declaration.filter(|of| self.is_struct(*of));
                    document = Document { json: Some(after.to_string()), declaration };
                }
                Some(None) => return Ok(Value::Deletion),
                None => {}
            }
        }
        let Some(json) = &document.json else { return Ok(Value::Document(document)) };
        Ok(match document.declaration.filter(|of| self.is_struct(*of)) {
            _ if json == "null" => Value::Null,
            fields if json.starts_with('{') && fields == document.declaration => Value::Document(document),
            // A wrapper of Protobuf is written as its one field.
            Some(fields) => {
                let declaration = self.member(VALUE, fields);
                Value::Document(self.wrap(VALUE, json, declaration))
            }
            None => Value::Document(self.wrap(VALUE, json, document.declaration)),
        })
    }

    fn is_struct(&self, declaration: u32) -> bool {
        matches!(self.declarations[declaration as usize].shape, Shape::Struct(_))
    }

    /// By the schema that the value names, else by the newest one of `table.schema` that it fits. `None` if there is neither.
    fn decode_value(
        &mut self,
        bytes: &[u8],
        record: &Record<'_>,
    ) -> Option<Result<(String, Option<u32>), String>> {
        let part = RecordPart::Value;
        let mut outcome = framed(part, bytes, record).map(|framed| self.decode(part, &framed));
        for at in 0..self.spec.schema_ids.len() {
            if matches!(outcome, Some(Ok(_))) {
                break;
            }
            let id = SchemaId::Id(self.spec.schema_ids[at]);
            self.learn(part, id);
            let decoded = self.decode(part, &self.decoders[part as usize].frame(id, bytes));
            outcome = if decoded.is_ok() { Some(decoded) } else { outcome.or(Some(decoded)) };
        }
        outcome
    }

    fn learn(&mut self, part: RecordPart, id: SchemaId) {
        let decoder = &mut self.decoders[part as usize];
        if !decoder.knows(id)
            && let Some(schema) = (self.schemas)(part, id)
        {
            decoder.learn(id, schema);
        }
    }

    fn decode(&mut self, part: RecordPart, framed: &Framed<'_>) -> Result<(String, Option<u32>), String> {
        self.learn(part, framed.schema);
        let decoder = &self.decoders[part as usize];
        let json = decoder.decode(framed)?;
        let origin = Origin::Registry(part, framed.schema, decoder.message_indexes(framed)?.to_vec());
        let declaration = self.declare(origin, |it| {
            let decoder = &it.decoders[part as usize];
            let shape = decoder.shape(framed, it.spec.unwraps()).ok()?;
            Some(Declaration { shape, schema_id: decoder.numeric_id(framed.schema) })
        });
        Ok((json, declaration))
    }

    /// The payload, if the bytes are an object of just a Connect `schema` and a `payload`.
    fn open_envelope(&mut self, bytes: &[u8]) -> Option<(String, Option<u32>)> {
        let first =
            bytes.trim_ascii_start().strip_prefix(b"{").filter(|_| self.spec.unwraps())?.trim_ascii_start();
        if !first.starts_with(b"\"schema\"") && !first.starts_with(b"\"payload\"") {
            return None;
        }
        let mut members = Vec::new();
        split_object(str::from_utf8(bytes).ok()?, 2, &mut members).ok()?;
        let (schema, payload) = (member(&members, "schema")?, member(&members, "payload")?);
        let number = self.declare(Origin::Envelope(schema.to_string()), |_| {
            Some(Declaration { shape: connect_shape(schema)?, schema_id: None })
        })?;
        Some((
            payload.to_string(),
            Some(number).filter(|it| self.declarations[*it as usize].shape != Shape::Open),
        ))
    }

    fn member(&mut self, field: &'static str, of: u32) -> Option<u32> {
        self.declare(Origin::Member(field, of), |it| {
            let Declaration { shape, schema_id } = &it.declarations[of as usize];
            Some(Declaration { shape: shape.field(field)?.clone(), schema_id: *schema_id })
        })
    }

    /// An object with this one field.
    fn wrap(&mut self, field: &'static str, json: &str, declaration: Option<u32>) -> Document {
        let declaration = declaration.and_then(|of| {
            self.declare(Origin::Wrapped(field, of), |it| {
                let Declaration { shape, schema_id } = &it.declarations[of as usize];
                let is_empty = matches!(shape, Shape::Struct(fields) if fields.is_empty());
                let field = FieldShape::new(field, if is_empty { Shape::Open } else { shape.clone() });
                Some(Declaration { shape: Shape::Struct(vec![field]), schema_id: *schema_id })
            })
        });
        Document { json: Some(format!("{{\"{field}\":{json}}}")), declaration }
    }

    fn declare(
        &mut self,
        origin: Origin,
        find: impl FnOnce(&Decoding) -> Option<Declaration>,
    ) -> Option<u32> {
        if let Some(known) = self.numbers.get(&origin) {
            return *known;
        }
        let number = find(self).map(|declaration| {
            self.memory_bytes += memory_of(&declaration.shape);
            self.declarations.push(declaration);
            self.declarations.len() as u32 - 1
        });
        self.memory_bytes += FIELD_BYTES + if let Origin::Envelope(text) = &origin { text.len() } else { 0 };
        self.numbers.insert(origin, number);
        number
    }
}

fn memory_of(shape: &Shape) -> usize {
    FIELD_BYTES
        + match shape {
            Shape::Open | Shape::Scalar(..) => 0,
            Shape::Struct(fields) => {
                fields.iter().map(|field| field.name.len() + memory_of(&field.shape)).sum()
            }
            Shape::List(inner) | Shape::Map(inner) => memory_of(inner),
        }
}

fn framed<'a>(part: RecordPart, bytes: &'a [u8], record: &Record<'_>) -> Option<Framed<'a>> {
    Framed::of(part, bytes, record.headers.clone().map(|it| (it.key, it.value)))
}

fn member<'a>(members: &[Member<'a>], name: &str) -> Option<&'a str> {
    members.iter().find(|(found, _)| found == name).map(|(_, value)| *value)
}

/// For a change event of Debezium, the row after it, or `None` within if it deletes the row.
fn change_event(json: &str) -> Option<Option<&str>> {
    let mut members = Vec::new();
    json.contains("\"op\"").then(|| split_object(json, ENVELOPE_MEMBERS_MAX, &mut members))?.ok()?;
    let is_of_envelope = |(name, _): &Member<'_>| ENVELOPE_MEMBERS.contains(&name.as_ref());
    if member(&members, "source").is_none() && !members.iter().all(is_of_envelope) {
        return None;
    }
    let (before, after) = (member(&members, "before"), member(&members, "after"));
    match member(&members, "op")? {
        "\"d\"" => before.or(after).map(|_| None),
        "\"c\"" | "\"r\"" | "\"u\"" => after.filter(|after| after.starts_with('{')).map(Some),
        _ => None,
    }
}
