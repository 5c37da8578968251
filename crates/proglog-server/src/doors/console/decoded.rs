//! Keys and values as JSON, if they begin with the id of a schema that the caller may read.

use std::sync::Arc;

use console::Shown;
use proglog_node::access::Caller;
use proglog_node::node::Node;
use proglog_schema::{Decoder, id_of};
use serde::Serialize;

use crate::doors::registry::View;
use crate::filter::Candidate;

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

    pub(super) fn of<'a>(&mut self, node: &Arc<Node>, stored: Candidate<'a>) -> Decoded<'a> {
        let parts = [stored.key, stored.value].map(|bytes| {
            let id = id_of(bytes?)?;
            if !self.decoder.knows(id)
                && let Some(schema) = View::new(node, &self.caller).load(id)
            {
                self.decoder.learn(id, schema);
            }
            Some((id, self.decoder.decode(bytes?)))
        });
        Decoded { stored, parts }
    }
}

impl Decoded<'_> {
    /// Key and value, as far as they were decoded.
    pub(super) fn json(&self) -> [Option<&str>; 2] {
        self.parts.each_ref().map(|part| part.as_ref()?.1.as_deref().ok())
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
