//! A state that is encoded except for its schema registry.
//!
//! The registry can be far larger than the rest, and a revision of it is free to keep. So its bytes are written later, without the
//! lock for which offset commits wait.

use std::sync::Arc;

use super::schemas::{Layout, Schemas};

#[derive(Debug)]
pub(crate) struct CapturedState {
    pub(super) head: Vec<u8>,
    /// `None` in the layouts from before the registry.
    pub(super) schemas: Option<(Arc<Schemas>, Layout)>,
    pub(super) tail: Vec<u8>,
}

impl CapturedState {
    pub(super) fn bytes_without_schemas(&self) -> usize {
        self.head.len() + self.tail.len()
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        self.pieces().concat()
    }

    /// The same bytes for the object store. Those of a large registry are in several parts, most of which seldom change.
    pub(crate) fn to_parts(&self) -> Vec<Vec<u8>> {
        let pieces = self.pieces();
        match (&pieces[..], &self.schemas) {
            ([head, counts, schemas @ .., versions, tail], Some((_, Layout::Level12)))
                if schemas.len() > 1 =>
            {
                [&[[&head[..], counts].concat()], schemas, &[[&versions[..], tail].concat()]].concat()
            }
            _ => vec![pieces.concat()],
        }
    }

    fn pieces(&self) -> Vec<Vec<u8>> {
        let schemas = self.schemas.iter().flat_map(|(schemas, layout)| schemas.encode(*layout));
        [self.head.clone()].into_iter().chain(schemas).chain([self.tail.clone()]).collect()
    }
}
