//! Keys and values as JSON, if they name a schema that the caller may read.

use std::sync::Arc;

use console::Shown;
use proglog_node::access::Caller;
use proglog_node::node::Node;
use proglog_schema::{Decoder, Framed, RecordPart};
use serde::Serialize;

use crate::doors::registry::View;
use crate::filter::{Candidate, binary_integer};

/// The schemas that one request has met.
pub(super) struct Decoding {
    caller: Arc<Caller>,
    topic: String,
    /// For keys and for values.
    decoders: [Decoder; 2],
}

/// The id of a schema, unless that is an unknown GUID, and the JSON.
type Part = Option<(Option<i32>, Result<String, String>)>;

/// A record with its key and value as JSON, or why they are not.
pub(super) struct Decoded<'a> {
    pub(super) stored: Candidate<'a>,
    parts: [Part; 2],
}

#[derive(Debug, Serialize)]
pub(super) struct BySchema {
    schema_id: Option<i32>,
    json: Option<Shown>,
    error: Option<String>,
}

impl Decoding {
    pub(super) fn new(caller: &Arc<Caller>, topic: &str) -> Decoding {
        Decoding { caller: Arc::clone(caller), topic: topic.to_string(), decoders: Default::default() }
    }

    /// Decodes the key. The value is decoded by [`Decoding::add_value`], which a search for a key can often skip.
    pub(super) fn with_key<'a>(&mut self, node: &Arc<Node>, stored: Candidate<'a>) -> Decoded<'a> {
        Decoded { parts: [self.decode(node, RecordPart::Key, &stored), None], stored }
    }

    pub(super) fn add_value(&mut self, node: &Arc<Node>, record: &mut Decoded<'_>) {
        record.parts[1] = self.decode(node, RecordPart::Value, &record.stored);
    }

    fn decode(&mut self, node: &Arc<Node>, part: RecordPart, record: &Candidate<'_>) -> Part {
        let (bytes, decoder) =
            ([record.key, record.value][part as usize]?, &mut self.decoders[part as usize]);
        let framed = Framed::of(part, bytes, record.headers.iter().copied())?;
        if !decoder.knows(framed.schema)
            && let Some(schema) =
                View::new(node, &self.caller).load(framed.schema, &part.subject(&self.topic))
        {
            decoder.learn(framed.schema, schema);
        }
        Some((decoder.numeric_id(framed.schema), decoder.decode(&framed)))
    }
}

impl Decoded<'_> {
    /// Key and value, as far as they were decoded.
    pub(super) fn json(&self) -> [Option<&str>; 2] {
        self.parts.each_ref().map(|part| part.as_ref()?.1.as_deref().ok())
    }

    /// The same, each with the id of its schema.
    pub(super) fn with_schema_ids(&self) -> [Option<(i32, &str)>; 2] {
        self.parts.each_ref().map(|part| part.as_ref().and_then(|(id, json)| id.zip(json.as_deref().ok())))
    }

    /// The part that names a schema and could not be decoded, and why.
    pub(super) fn failure(&self) -> Option<(&'static str, &str)> {
        match &self.parts {
            [_, Some((_, Err(reason)))] => Some(("value", reason)),
            // A 64-bit integer often begins like a schema's id.
            [Some((_, Err(reason))), _] if self.stored.key.and_then(binary_integer).is_none() => {
                Some(("key", reason))
            }
            _ => None,
        }
    }

    /// Key and value, each with at most so many bytes.
    pub(super) fn shown(&self, most_bytes: [usize; 2]) -> [Option<BySchema>; 2] {
        [0, 1].map(|at| {
            self.parts[at].as_ref().map(|(schema_id, json)| BySchema {
                schema_id: *schema_id,
                json: json.as_ref().ok().map(|json| Shown::of(json.as_bytes(), most_bytes[at])),
                error: json.as_ref().err().cloned(),
            })
        })
    }
}
