//! The top-level fields of a schema, in the types that a table has for its columns.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The most digits of a decimal column.
pub const PRECISION_MAX: u8 = 38;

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

/// How times and bytes appear in the JSON of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spelling {
    Json,
    /// Times count days or microseconds, and each character is one byte.
    Avro,
    AvroMillis,
    /// Times are text, and bytes are base64.
    Protobuf,
}

pub enum Shape {
    /// A record may have further fields, whose types the schema leaves open.
    Fields(Vec<(String, (ColumnType, Spelling))>),
    Single((ColumnType, Spelling)),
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
