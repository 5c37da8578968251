//! The fields of a schema, in the types that a table has for its columns.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The most digits of a decimal column.
pub const PRECISION_MAX: u8 = 38;
/// A value inside more structs, lists and maps than this is JSON text.
pub const NESTING_MAX: usize = 8;
const NESTED_FIELDS_MAX: usize = 4000;

/// They have Iceberg's names, except for `json`, which is a string with JSON text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum ColumnType {
    Boolean,
    Long,
    Double,
    /// Precision and scale.
    Decimal(u8, u8),
    String,
    Json,
    Binary,
    Date,
    Time,
    Timestamp,
    Timestamptz,
}

/// How a value appears in the JSON of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spelling {
    /// As its JSON type says. Times are ISO 8601 text.
    Json,
    /// The same, but a number may be quoted, as NaN is.
    Quoted,
    /// Each character is one byte.
    Latin1,
    Base64,
    /// A time that counts this unit.
    Days,
    Millis,
    Micros,
    /// Kafka Connect's decimal of this scale: a number, or its unscaled big-endian bytes in base64.
    Unscaled(i16),
    /// Debezium's object of a `scale` and such bytes as `value`. In Avro they are Latin-1.
    VariableScale {
        is_latin1: bool,
    },
}

/// What a schema declares about a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shape {
    /// The schema leaves the type open.
    Open,
    Scalar(ColumnType, Spelling),
    /// A value may have further fields, whose types are open.
    Struct(Vec<FieldShape>),
    List(Box<Shape>),
    /// Its keys are strings.
    Map(Box<Shape>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldShape {
    pub name: String,
    /// Avro's former names.
    pub aliases: Vec<String>,
    /// What identifies a Protobuf field across renames: its message and its number.
    pub tag: Option<String>,
    pub shape: Shape,
}

impl FieldShape {
    pub fn new(name: &str, shape: Shape) -> FieldShape {
        FieldShape { name: name.to_string(), aliases: Vec::new(), tag: None, shape }
    }
}

impl Shape {
    pub(crate) const JSON: Shape = Shape::Scalar(ColumnType::Json, Spelling::Quoted);

    pub fn field(&self, name: &str) -> Option<&Shape> {
        let Shape::Struct(fields) = self else { return None };
        fields.iter().find(|field| field.name == name).map(|field| &field.shape)
    }
}

/// Bounds the shape of a schema, whose types may be recursive or used many times.
pub(crate) struct Nesting {
    /// Whether nested values and the logical names of Kafka Connect count.
    pub(crate) is_typed: bool,
    /// The types around the current one.
    open: Vec<usize>,
    fields_left: usize,
}

impl Nesting {
    pub(crate) fn new(is_typed: bool) -> Nesting {
        Nesting { is_typed, open: Vec::new(), fields_left: NESTED_FIELDS_MAX }
    }

    /// The shape of a nested type with this many fields, or JSON text if it is beyond a bound. `key` tells types apart.
    pub(crate) fn enter(
        &mut self,
        key: usize,
        fields: usize,
        shape: impl FnOnce(&mut Nesting) -> Shape,
    ) -> Shape {
        if !self.open.is_empty() {
            let fits = (1..=self.fields_left).contains(&fields) && self.open.len() <= NESTING_MAX;
            if !self.is_typed || !fits || self.open.contains(&key) {
                return Shape::JSON;
            }
            self.fields_left -= fields;
        }
        self.open.push(key);
        let shape = shape(self);
        self.open.pop();
        shape
    }
}

const NAMES: [(&str, ColumnType); 10] = [
    ("boolean", ColumnType::Boolean),
    ("long", ColumnType::Long),
    ("double", ColumnType::Double),
    ("string", ColumnType::String),
    ("json", ColumnType::Json),
    ("binary", ColumnType::Binary),
    ("date", ColumnType::Date),
    ("time", ColumnType::Time),
    ("timestamp", ColumnType::Timestamp),
    ("timestamptz", ColumnType::Timestamptz),
];

impl ColumnType {
    pub(crate) fn decimal(precision: usize, scale: usize) -> Option<ColumnType> {
        (scale.max(1)..=PRECISION_MAX.into())
            .contains(&precision)
            .then_some(ColumnType::Decimal(precision as u8, scale as u8))
    }
}

impl fmt::Display for ColumnType {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ColumnType::Decimal(precision, scale) => write!(out, "decimal({precision}, {scale})"),
            _ => out
                .write_str(NAMES.iter().find(|(_, named)| named == self).expect("all others have a name").0),
        }
    }
}

impl FromStr for ColumnType {
    type Err = String;

    fn from_str(text: &str) -> Result<ColumnType, String> {
        let text = text.to_lowercase().replace(' ', "");
        let decimal = || {
            let (precision, scale) = text.strip_prefix("decimal(")?.strip_suffix(')')?.split_once(',')?;
            ColumnType::decimal(precision.parse().ok()?, scale.parse().ok()?)
        };
        NAMES.iter().find(|(name, _)| *name == text).map(|(_, named)| *named).or_else(decimal).ok_or_else(
            || {
                let names = NAMES.map(|(name, _)| name).join(", ");
                format!("a type is one of {names}, or decimal(P,S) with at most {PRECISION_MAX} digits")
            },
        )
    }
}

impl TryFrom<String> for ColumnType {
    type Error = String;

    fn try_from(text: String) -> Result<ColumnType, String> {
        text.parse()
    }
}

impl From<ColumnType> for String {
    fn from(of: ColumnType) -> String {
        of.to_string()
    }
}
