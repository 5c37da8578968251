//! A parsed schema of any format.

use prost_reflect::MessageDescriptor;
use sha2::{Digest, Sha256};

use crate::avro::{self, Avro};
use crate::cell::of_cell;
use crate::document::{compact, read, without_comments};
use crate::json::{self, JsonSchema};
use crate::protobuf;
use crate::shape::Shape;
use crate::source::{Format, Imports, Reference, Source};
use crate::walk::{Outcome, require};
use crate::warnings::Warnings;

pub struct Schema {
    /// What a registry keeps: JSON without white space, or the text of a `.proto` file.
    pub source: Source,
    /// Equal for texts that differ only in their layout, and in how they spell names.
    pub digest: String,
    /// Also equal for Avro schemas that Java's library prints alike. It covers the types that they refer to.
    pub resolved_digest: String,
    /// The resolved form of an Avro schema that has references.
    resolved: Option<Outcome<String>>,
    /// Of its text and those that it refers to.
    pub(crate) bytes: usize,
    parsed: Parsed,
}

enum Parsed {
    Avro(Avro),
    Protobuf(prost_reflect::FileDescriptor),
    Json(JsonSchema),
}

impl Schema {
    /// Parses a schema with those that it refers to, which come from `find`.
    pub fn parse(source: &Source, find: &dyn Fn(&Reference) -> Outcome<Source>) -> Outcome<Schema> {
        let (mut imports, text) = (Imports::default(), source.text.trim_start_matches('\u{FEFF}'));
        imports.gather(source, find, 0)?;
        require!(!text.trim().is_empty(), "the schema is empty");
        let mut resolved = None;
        let (parsed, normal, text) = match source.format {
            Format::Avro => {
                let text = without_comments(text);
                let (schema, normal, resolved_form) = avro::parse(&text, &imports.texts)?;
                resolved = Some(resolved_form);
                (Parsed::Avro(schema), normal, compact(&text))
            }
            Format::Protobuf => {
                let (file, normal, text) = protobuf::parse(text, &imports.texts)?;
                (Parsed::Protobuf(file), normal, text)
            }
            Format::Json => {
                let (schema, normal) = json::parse(text, &imports.texts)?;
                (Parsed::Json(schema), normal, compact(text))
            }
        };
        let digest = digest_of(&normal);
        Ok(Schema {
            resolved_digest: match &resolved {
                Some(Ok(resolved)) if *resolved != normal => digest_of(resolved),
                _ => digest.clone(),
            },
            digest,
            resolved: resolved.filter(|_| !source.references.is_empty()),
            bytes: text.len() + imports.bytes,
            source: Source { format: source.format, references: source.references.clone(), text },
            parsed,
        })
    }

    /// The digest for a schema that another registry holds and [`Schema::parse`] refuses.
    pub fn unparsed_digest(source: &Source) -> String {
        let text = source.text.trim_start_matches('\u{FEFF}');
        match source.format {
            Format::Protobuf => digest_of(text),
            Format::Avro | Format::Json => digest_of(&compact(&without_comments(text))),
        }
    }

    /// Whether Avro names are valid, and defaults fit their types. Old registries hold schemas in which they do not.
    pub fn check_defaults(&self) -> Outcome {
        let Parsed::Avro(schema) = &self.parsed else { return Ok(()) };
        avro::check_names(schema).and_then(|()| avro::check_defaults(schema))
    }

    /// An Avro schema with the types that it refers to, and any other one as it is.
    pub fn resolved(&self) -> Outcome<String> {
        self.resolved.clone().unwrap_or_else(|| Ok(self.source.text.clone()))
    }

    /// Whether its record, or one of its top-level messages, has a field of this name.
    pub fn has_field(&self, name: &str) -> bool {
        let shapes = match &self.parsed {
            Parsed::Avro(schema) => vec![avro::shape(schema, false)],
            Parsed::Protobuf(file) => {
                file.messages().map(|message| protobuf::shape(&message, false)).collect()
            }
            Parsed::Json(schema) => return json::has_property(schema, name),
        };
        shapes.iter().any(|shape| shape.field(name).is_some())
    }

    /// Whether a program with this schema reads all records of another one. The error is the first reason against it.
    pub fn reads(&self, writer: &Schema) -> Outcome {
        match (&self.parsed, &writer.parsed) {
            (Parsed::Avro(reader), Parsed::Avro(writer)) => avro::reads(reader, writer),
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => protobuf::reads(reader, writer),
            (Parsed::Json(reader), Parsed::Json(writer)) => json::reads(reader, writer),
            _ => Err(format!("{} cannot be read as {}", writer.source.format, self.source.format)),
        }
    }

    /// A Protobuf schema as a descriptor in base64, and any other one as it is.
    pub fn serialized(&self) -> Outcome<String> {
        match &self.parsed {
            Parsed::Protobuf(file) => protobuf::serialized(file),
            _ => Ok(self.source.text.clone()),
        }
    }

    /// What follows the id in a record, as one line of JSON.
    pub fn decode(&self, payload: &[u8]) -> Outcome<String> {
        match &self.parsed {
            Parsed::Avro(schema) => avro::decode(schema, payload),
            Parsed::Protobuf(file) => protobuf::decode(file, payload),
            Parsed::Json(_) => {
                read::<&serde_json::value::RawValue>(text_of(payload)?).map(|json| compact(json.get()))
            }
        }
    }

    /// How many bytes at the start of a payload name its message.
    pub(crate) fn index_bytes(&self, payload: &[u8]) -> Outcome<usize> {
        let Parsed::Protobuf(file) = &self.parsed else { return Ok(0) };
        Ok(payload.len() - protobuf::message_of(file, payload)?.1.len())
    }

    pub(crate) fn shape(&self, payload: &[u8], is_typed: bool) -> Outcome<Shape> {
        Ok(match &self.parsed {
            Parsed::Avro(schema) => avro::shape(schema, is_typed),
            Parsed::Protobuf(file) => protobuf::shape(&protobuf::message_of(file, payload)?.0, is_typed),
            Parsed::Json(schema) => json::shape(schema, is_typed),
        })
    }

    /// Writes records with this id. `message` chooses one of a Protobuf schema instead of its first.
    pub fn into_encoder(self, id: i32, message: Option<&str>) -> Outcome<Encoder> {
        let mut head = [&[0][..], &id.to_be_bytes()].concat();
        let target = match self.parsed {
            Parsed::Protobuf(file) => Target::Protobuf(protobuf::choose(&file, message, &mut head)?),
            _ if message.is_some() => return Err("only a Protobuf schema has messages".to_string()),
            Parsed::Avro(schema) => Target::Avro(schema),
            Parsed::Json(schema) => Target::Json(schema),
        };
        Ok(Encoder { head, target })
    }
}

/// Turns JSON into records.
pub struct Encoder {
    head: Vec<u8>,
    target: Target,
}

enum Target {
    Avro(Avro),
    Protobuf(MessageDescriptor),
    Json(JsonSchema),
}

impl Encoder {
    /// For files that have their schema in them.
    pub fn without_id(self) -> Encoder {
        Encoder { head: Vec::new(), ..self }
    }

    /// Whether its schema names an array as the type of a record.
    pub fn takes_arrays(&self) -> bool {
        match &self.target {
            Target::Avro(schema) => schema.takes_arrays(),
            Target::Protobuf(_) => false,
            Target::Json(schema) => schema.takes_arrays(),
        }
    }

    /// A key is a string without quotes where that fits, and else JSON.
    pub fn encode_key(&self, key: &[u8]) -> Outcome<Vec<u8>> {
        self.encode_key_with(key, &mut Warnings::default())
    }

    /// Like [`Encoder::encode_key`], and reports values that are rounded or ambiguous.
    pub fn encode_key_with(&self, key: &[u8], warnings: &mut Warnings) -> Outcome<Vec<u8>> {
        let quoted = serde_json::Value::from(text_of(key)?).to_string();
        self.encode_with(quoted.as_bytes(), false, warnings)
            .or_else(|_| self.encode_with(of_cell(text_of(key)?).as_bytes(), false, warnings))
    }

    /// A row is an object of strings, which get the types of their fields.
    pub fn encode(&self, json: &[u8], is_row: bool) -> Outcome<Vec<u8>> {
        self.encode_with(json, is_row, &mut Warnings::default())
    }

    /// Like [`Encoder::encode`], and reports values that are rounded or ambiguous.
    pub fn encode_with(&self, json: &[u8], is_row: bool, warnings: &mut Warnings) -> Outcome<Vec<u8>> {
        let (text, mut out) = (text_of(json)?, self.head.clone());
        match &self.target {
            Target::Avro(schema) => avro::encode(schema, text, is_row, &mut out, warnings)?,
            Target::Protobuf(message) => out.extend(protobuf::encode(message, text, is_row, warnings)?),
            Target::Json(schema) => out.extend(json::encode(schema, text, is_row)?.as_bytes()),
        }
        Ok(out)
    }
}

fn digest_of(normal: &str) -> String {
    Sha256::digest(normal).iter().map(|byte| format!("{byte:02x}")).collect()
}

fn text_of(json: &[u8]) -> Outcome<&str> {
    std::str::from_utf8(json).map_err(|error| format!("invalid JSON: {error}"))
}
