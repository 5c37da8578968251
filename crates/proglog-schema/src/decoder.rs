//! Decodes keys and values that begin with a zero byte and the id of their schema.

use std::collections::BTreeMap;

use crate::schema::Schema;
use crate::shape::Shape;
use crate::walk::Outcome;

const HEAD_BYTES: usize = 5;
/// All schemas are forgotten when their texts have more.
const KEPT_BYTES_MAX: usize = 8 << 20;
const ENTRY_BYTES: usize = 2 << 10;

/// The id of the schema, if these bytes can have one.
pub fn id_of(bytes: &[u8]) -> Option<i32> {
    let [0, id @ ..] = *bytes.first_chunk::<HEAD_BYTES>()? else { return None };
    Some(i32::from_be_bytes(id)).filter(|id| *id > 0)
}

/// Keeps the schemas that it has met.
#[derive(Default)]
pub struct Decoder {
    schemas: BTreeMap<i32, Outcome<Schema>>,
    bytes: usize,
}

impl Decoder {
    pub fn knows(&self, id: i32) -> bool {
        self.schemas.contains_key(&id)
    }

    /// Keeps a schema, or why it cannot be had.
    pub fn learn(&mut self, id: i32, schema: Outcome<Schema>) {
        if self.bytes > KEPT_BYTES_MAX {
            *self = Decoder::default();
        }
        self.bytes += ENTRY_BYTES + schema.as_ref().map_or(0, |schema| schema.bytes);
        self.schemas.insert(id, schema);
    }

    /// A key or value as JSON.
    pub fn decode(&self, bytes: &[u8]) -> Outcome<String> {
        self.with_schema(bytes, Schema::decode)
    }

    /// The fields of that JSON.
    pub fn shape(&self, bytes: &[u8]) -> Outcome<Shape> {
        self.with_schema(bytes, Schema::shape)
    }

    /// The first bytes, which decide the shape.
    pub fn head<'a>(&self, bytes: &'a [u8]) -> Outcome<&'a [u8]> {
        Ok(&bytes[..HEAD_BYTES + self.with_schema(bytes, Schema::index_bytes)?])
    }

    fn with_schema<T>(&self, bytes: &[u8], look: fn(&Schema, &[u8]) -> Outcome<T>) -> Outcome<T> {
        let id = id_of(bytes).ok_or("it does not begin with the id of a schema")?;
        match self.schemas.get(&id) {
            Some(Ok(schema)) => look(schema, &bytes[HEAD_BYTES..])
                .map_err(|reason| format!("it does not fit schema {id}: {reason}")),
            Some(Err(reason)) => Err(format!("schema {id} cannot be used: {reason}")),
            None => Err(format!("the registry has no schema {id}")),
        }
    }
}
