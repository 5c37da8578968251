//! The types of a schema. They name each other by their place in one list, so they can be recursive.

use super::logical::Logical;

pub(crate) struct Avro {
    pub(super) types: Vec<Type>,
    pub(super) root: usize,
}

impl Avro {
    pub(crate) fn takes_arrays(&self) -> bool {
        let root = std::slice::from_ref(&self.root);
        let branches = if let Kind::Union(branches) = &self.types[self.root].kind { branches } else { root };
        branches.iter().any(|of| matches!(self.types[*of].kind, Kind::Array(_)))
    }

    /// For the schema `"bytes"`, Confluent's serializers write no length.
    pub(super) fn is_bare(&self) -> bool {
        matches!(self.types[self.root], Type { kind: Kind::Bytes, logical: None, .. })
    }
}

pub(super) struct Type {
    /// The full name of a record, enum or fixed, and else the word for its kind.
    pub(super) name: String,
    pub(super) aliases: Vec<String>,
    pub(super) kind: Kind,
    pub(super) logical: Option<Logical>,
    /// The logical name that Kafka Connect's converter has noted.
    pub(super) connect_name: Option<String>,
}

pub(super) enum Kind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(usize),
    Map(usize),
    Union(Vec<usize>),
    Record(Vec<Field>),
    Enum { symbols: Vec<String>, has_default: bool },
    Fixed(usize),
}

pub(super) struct Field {
    pub(super) name: String,
    pub(super) aliases: Vec<String>,
    pub(super) of: usize,
    /// As JSON.
    pub(super) default: Option<String>,
}

/// The namespace and the rest of a full name.
pub(super) fn split(name: &str) -> (&str, &str) {
    name.rsplit_once('.').unwrap_or(("", name))
}
