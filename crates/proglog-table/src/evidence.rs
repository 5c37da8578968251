//! The type that a field should have.
//!
//! **Invariant.** It depends only on which records were seen, and not on their order or on how they were cut into updates.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use proglog_schema::{ColumnType, PRECISION_MAX, Shape};
use serde::{Deserialize, Serialize};

use crate::cells::{Cell, EXACT_DIGITS, is_integer};
use crate::members::has_content;

/// The type of a column, without those of its children.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Struct,
    List,
    Map,
    #[serde(untagged)]
    Scalar(ColumnType),
}

impl fmt::Display for Kind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Kind::Struct => out.write_str("struct"),
            Kind::List => out.write_str("list"),
            Kind::Map => out.write_str("map"),
            Kind::Scalar(of) => of.fmt(out),
        }
    }
}

impl Kind {
    pub(crate) const JSON: Kind = Kind::Scalar(ColumnType::Json);

    pub(crate) fn of(shape: &Shape, nests: bool) -> Option<Kind> {
        Some(match shape {
            Shape::Open => return None,
            Shape::Scalar(of, _) => Kind::Scalar(*of),
            _ if !nests => Kind::JSON,
            Shape::Struct(_) => Kind::Struct,
            Shape::List(_) => Kind::List,
            Shape::Map(_) => Kind::Map,
        })
    }

    pub(crate) fn is_nested(self) -> bool {
        !matches!(self, Kind::Scalar(_))
    }

    /// The narrowest type that holds the values of both.
    pub(crate) fn join(self, other: Kind) -> Kind {
        match (self, other) {
            _ if self == other => self,
            (Kind::Scalar(one), Kind::Scalar(other)) => Kind::Scalar(join_scalars(one, other)),
            (Kind::Scalar(of), _) | (_, Kind::Scalar(of)) => Kind::Scalar(join_scalars(of, ColumnType::Json)),
            _ => Kind::JSON,
        }
    }
}

/// A time beside a number is the count that its record holds.
fn join_scalars(one: ColumnType, other: ColumnType) -> ColumnType {
    use ColumnType::*;
    let rank = |of| match of {
        Boolean => 0,
        Time => 1,
        Date => 2,
        Timestamp => 3,
        Timestamptz => 4,
        Long => 5,
        Decimal(..) => 6,
        Double => 7,
        Json => 8,
        String => 9,
        Binary => 10,
    };
    match if rank(one) < rank(other) { (one, other) } else { (other, one) } {
        _ if one == other => one,
        (Decimal(_, one), Decimal(_, other)) => Decimal(PRECISION_MAX, one.max(other)),
        (Boolean | Time, Time | Date | Timestamp | Timestamptz) => Long,
        (_, wider) => wider,
    }
}

/// What a JSON value without a schema says about its type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Class {
    Integer,
    /// A long that a double would round.
    Inexact,
    /// An integer beyond a long.
    Huge,
    Fraction,
    Boolean,
    String,
    /// An object or an array that is not looked into.
    Json,
    Object,
    Array,
    /// These have nothing but nulls, so they say nothing about their children.
    EmptyObject,
    EmptyArray,
}

/// The classes that can share a column without becoming text.
const FAMILIES: [&[Class]; 6] = [
    &[Class::Integer, Class::Inexact, Class::Huge, Class::Fraction],
    &[Class::Boolean],
    &[Class::String],
    &[Class::Json],
    &[Class::Object, Class::EmptyObject],
    &[Class::Array, Class::EmptyArray],
];

impl Class {
    pub(crate) fn of(json: &str, nests: bool) -> Class {
        match json.as_bytes()[0] {
            b'"' => Class::String,
            b't' | b'f' => Class::Boolean,
            b'{' | b'[' if !nests => Class::Json,
            b'{' if has_content(json) => Class::Object,
            b'[' if has_content(json) => Class::Array,
            b'{' => Class::EmptyObject,
            b'[' => Class::EmptyArray,
            _ if !is_integer(json) => Class::Fraction,
            _ if json.len() <= EXACT_DIGITS => Class::Integer,
            _ => match Cell::plain(json).long() {
                Some(number) if number as f64 as i128 == i128::from(number) => Class::Integer,
                Some(_) => Class::Inexact,
                None => Class::Huge,
            },
        }
    }

    /// The type for such a value alone.
    pub(crate) fn kind(self) -> Kind {
        Kind::Scalar(match self {
            Class::Integer | Class::Inexact => ColumnType::Long,
            Class::Huge => ColumnType::Decimal(PRECISION_MAX, 0),
            Class::Fraction => ColumnType::Double,
            Class::Boolean => ColumnType::Boolean,
            Class::String => ColumnType::String,
            Class::Json | Class::EmptyObject | Class::EmptyArray => ColumnType::Json,
            Class::Object => return Kind::Struct,
            Class::Array => return Kind::List,
        })
    }
}

/// The offset and the partition of a record. The least one breaks a tie.
pub(crate) type Position = (i64, u32);

/// How many values of a class there are, and the first record with one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally(pub(crate) u64, pub(crate) Position);

impl Tally {
    pub(crate) fn plus(self, other: Tally) -> Tally {
        Tally(self.0.saturating_add(other.0), self.1.min(other.1))
    }

    fn strength(self) -> (u64, Reverse<Position>) {
        (self.0, Reverse(self.1))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Evidence {
    /// The join of what schemas declare.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) declared: Option<Kind>,
    pub(crate) declared_values: u64,
    /// Of the values without a schema.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tallies: BTreeMap<Class, Tally>,
    /// Whether its objects have more different keys than a struct may have.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_wide: bool,
}

impl Evidence {
    pub(crate) fn of_declared(kind: Kind, values: u64) -> Evidence {
        Evidence { declared: Some(kind), declared_values: values, ..Evidence::default() }
    }

    pub(crate) fn declare(&mut self, kind: Kind) {
        self.declared = Some(self.declared.map_or(kind, |known| known.join(kind)));
    }

    pub(crate) fn count(&mut self, class: Class, tally: Tally) {
        self.tallies.entry(class).and_modify(|known| *known = known.plus(tally)).or_insert(tally);
    }

    /// Prepares for counting all records again. The classes stay, so a number never gets a narrower type.
    pub(crate) fn reset_counts(&mut self) {
        self.declared_values = 0;
        self.tallies.values_mut().for_each(|tally| tally.0 = 0);
    }

    /// `None` without any evidence.
    pub(crate) fn kind(&self) -> Option<Kind> {
        use ColumnType::{Decimal, Double, Long};
        let kind = match (self.declared, self.voted()) {
            (Some(Kind::Scalar(Long)), Some((wider @ Kind::Scalar(Decimal(..) | Double), _))) => wider,
            (Some(declared), Some((voted, values))) if values > self.declared_values => declared.join(voted),
            (Some(declared), _) => declared,
            (None, voted) => voted?.0,
        };
        Some(if self.is_wide && kind.is_nested() && self.declared.is_none() { Kind::JSON } else { kind })
    }

    fn tally(&self, classes: &[Class]) -> Option<Tally> {
        classes.iter().filter_map(|class| self.tallies.get(class).copied()).reduce(Tally::plus)
    }

    /// The type of most values without a schema, and their number.
    fn voted(&self) -> Option<(Kind, u64)> {
        let present = || FAMILIES.into_iter().filter_map(|family| Some((family, self.tally(family)?)));
        let (family, tally) = present().max_by_key(|(_, tally)| tally.strength())?;
        let strength = |classes: &[Class]| self.tally(classes).map(Tally::strength);
        let class = match family[0] {
            Class::Integer if strength(&[Class::Fraction]) > strength(&[Class::Inexact, Class::Huge]) => {
                Class::Fraction
            }
            Class::Integer if self.tallies.contains_key(&Class::Huge) => Class::Huge,
            nested @ (Class::Object | Class::Array)
                if present().count() > 1 || !self.tallies.contains_key(&nested) =>
            {
                Class::Json
            }
            class => class,
        };
        Some((class.kind(), tally.0))
    }
}
