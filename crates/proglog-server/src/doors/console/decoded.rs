//! Keys and values as JSON, if they begin with the id of a schema that the caller may read.

use std::sync::Arc;

use console::Shown;
use proglog_node::access::Caller;
use proglog_node::node::Node;
use proglog_schema::{Decoder, id_of};
use serde::Serialize;

use crate::doors::registry::View;
use crate::filter::{Candidate, binary_integer};

/// The schemas that one request has met.
pub(super) struct Decoding {
    caller: Arc<Caller>,
    decoder: Decoder,
}

/// A record with its key and value as JSON, or why they are not.
pub(super) struct Decoded<'a> {
    pub(super) stored: Candidate<'a>,
    parts: [Option<(i32, Result<String, String>)>; 2],
}

#[derive(Debug, Serialize)]
pub(super) struct BySchema {
    schema_id: i32,
    json: Option<Shown>,
    error: Option<String>,
}

impl Decoding {
    pub(super) fn new(caller: &Arc<Caller>) -> Decoding {
        Decoding { caller: Arc::clone(caller), decoder: Decoder::default() }
    }

    /// Decodes the key. The value is decoded by [`Decoding::add_value`], which a search for a key can often skip.
    pub(super) fn with_key<'a>(&mut self, node: &Arc<Node>, stored: Candidate<'a>) -> Decoded<'a> {
        Decoded { parts: [self.decode(node, stored.key), None], stored }
    }

    pub(super) fn add_value(&mut self, node: &Arc<Node>, record: &mut Decoded<'_>) {
        record.parts[1] = self.decode(node, record.stored.value);
    }

    fn decode(&mut self, node: &Arc<Node>, bytes: Option<&[u8]>) -> Option<(i32, Result<String, String>)> {
        let id = id_of(bytes?)?;
        if !self.decoder.knows(id)
            && let Some(schema) = View::new(node, &self.caller).load(id)
        {
            self.decoder.learn(id, schema);
        }
        Some((id, self.decoder.decode(bytes?)))
    }
}

impl Decoded<'_> {
    /// Key and value, as far as they were decoded.
    pub(super) fn json(&self) -> [Option<&str>; 2] {
        self.parts.each_ref().map(|part| part.as_ref()?.1.as_deref().ok())
    }

    /// The same, each with the id of its schema.
    pub(super) fn with_schema_ids(&self) -> [Option<(i32, &str)>; 2] {
        self.parts
            .each_ref()
            .map(|part| part.as_ref().and_then(|(id, json)| Some((*id, json.as_deref().ok()?))))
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
