//! The columns of a table, and their names.

use std::collections::{BTreeMap, BTreeSet};

use proglog_schema::ColumnType;
use serde::{Deserialize, Serialize};

/// The most columns for fields.
pub const COLUMNS_MAX: usize = 1000;
/// The field of a value that has no others.
pub(crate) const VALUE: &str = "value";
/// The field ids of a header, of its key and of its value.
pub(crate) const HEADER_IDS: [i32; 3] = [8, 9, 10];
/// pyarrow adds columns with these names to each scan.
const UNUSABLE: [&str; 5] = ["", "__batch_index", "__filename", "__fragment_index", "__last_in_fragment"];
const FIRST_FIELD_ID: i32 = 11;

/// A column as files and metadata describe it.
#[derive(Clone, Copy)]
pub(crate) struct Described<'a> {
    pub(crate) id: i32,
    pub(crate) name: &'a str,
    /// `None` for the list of headers.
    pub(crate) of: Option<ColumnType>,
}

pub(crate) const OFFSET: Described = Described { id: 2, name: "offset", of: Some(ColumnType::Long) };
pub(crate) const TIMESTAMP: Described =
    Described { id: 3, name: "timestamp", of: Some(ColumnType::Timestamptz) };
const FIRST: [Described; 5] = [
    Described { id: 1, name: "partition", of: Some(ColumnType::Long) },
    OFFSET,
    TIMESTAMP,
    Described { id: 4, name: "key", of: Some(ColumnType::Binary) },
    Described { id: 5, name: "headers", of: None },
];
pub(crate) const LAST: [Described; 2] = [
    Described { id: 6, name: "raw", of: Some(ColumnType::Binary) },
    Described { id: 7, name: "error", of: Some(ColumnType::String) },
];

/// The setting `table.format`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ValueFormat {
    #[default]
    Auto,
    Text,
    Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Column {
    name: String,
    pub(crate) field: String,
    #[serde(rename = "type")]
    pub(crate) of: ColumnType,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Columns {
    pub format: ValueFormat,
    /// The types that a user has chosen for fields without a schema.
    pub chosen: BTreeMap<String, ColumnType>,
    /// It only grows at its end.
    pub(crate) of_fields: Vec<Column>,
}

impl Columns {
    pub fn new(format: ValueFormat, chosen: BTreeMap<String, ColumnType>) -> Columns {
        let mut columns = Columns { format, chosen, of_fields: Vec::new() };
        columns.extend(match format {
            ValueFormat::Auto => None,
            ValueFormat::Text => Some((VALUE, ColumnType::String)),
            ValueFormat::Bytes => Some((VALUE, ColumnType::Binary)),
        });
        columns
    }

    /// Adds columns. SQL ignores the case of names, so they must differ in more than that.
    pub(crate) fn extend<'a>(&mut self, fields: impl IntoIterator<Item = (&'a str, ColumnType)>) {
        let mut taken = BTreeSet::from_iter(self.all().map(|column| column.name.to_lowercase()));
        for (field, of) in fields {
            // Iceberg names the parts of a header in that way.
            let is_reserved = UNUSABLE.contains(&field)
                || field.to_lowercase().starts_with("headers.")
                || FIRST.iter().chain(&LAST).any(|own| own.name.eq_ignore_ascii_case(field));
            let wanted = if is_reserved { format!("{VALUE}_{field}") } else { field.to_string() }
                .replace(char::is_control, "_");
            let mut names =
                [wanted.clone()].into_iter().chain((2..).map(|number| format!("{wanted}_{number}")));
            let name = names.find(|name| taken.insert(name.to_lowercase())).expect("the names have no end");
            self.of_fields.push(Column { name, field: field.to_string(), of });
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Described<'_>> {
        let of_fields = (FIRST_FIELD_ID..).zip(&self.of_fields).map(|(id, it)| Described {
            id,
            name: &it.name,
            of: Some(it.of),
        });
        FIRST.into_iter().chain(of_fields).chain(LAST)
    }

    pub(crate) fn last_id(&self) -> i32 {
        FIRST_FIELD_ID + self.of_fields.len() as i32 - 1
    }

    /// The name, the type and the field of each column.
    pub fn listed(&self) -> impl Iterator<Item = (&str, String, Option<&str>)> {
        let field = |id: i32| Some(self.of_fields[usize::try_from(id - FIRST_FIELD_ID).ok()?].field.as_str());
        self.all().map(move |column| {
            (column.name, column.of.map_or("list".to_string(), String::from), field(column.id))
        })
    }
}
