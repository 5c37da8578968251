//! The tree of a table's columns, with their names and field ids.

use std::collections::{BTreeMap, BTreeSet};

use proglog_schema::ColumnType;
use serde::{Deserialize, Serialize};

use crate::evidence::{Evidence, Kind};
use crate::spec::{TableSpec, ValueFormat};

/// The most leaf columns for fields.
pub const COLUMNS_MAX: usize = 1000;
/// The field of a value that has no others.
pub(crate) const VALUE: &str = "value";
/// The column of decoded keys.
pub(crate) const KEY_FIELDS: &str = "key_fields";
pub(crate) const OFFSET_ID: i32 = 2;
pub(crate) const TIMESTAMP_ID: i32 = 3;
pub(crate) const ERROR_ID: i32 = 7;
const USED_SCHEMAS_MAX: usize = 1000;
/// Those up to this one are the same in each table.
const LAST_FIXED_ID: i32 = 10;
#[rustfmt::skip]
const RESERVED: [&str; 22] = [
    "", "partition", "offset", "timestamp", "key", "headers", "raw", "error",
    // pyarrow adds these to each scan.
    "__batch_index", "__filename", "__fragment_index", "__last_in_fragment",
    // Iceberg's metadata columns.
    "_file", "_pos", "_deleted", "_spec_id", "_partition", "_row_id", "_last_updated_sequence_number",
    "_change_type", "_change_ordinal", "_commit_snapshot_id",
];

/// A list has one child, and a map has a key and a value. A JSON column has the children that it would have as a nested one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Column {
    /// 0 until it is in a file.
    #[serde(default)]
    pub(crate) id: i32,
    pub(crate) name: String,
    pub(crate) field: String,
    #[serde(rename = "type")]
    pub(crate) kind: Kind,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) children: Vec<Column>,
    /// The nested type that the children of a JSON column are for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) planned: Option<Kind>,
    #[serde(default)]
    pub(crate) evidence: Evidence,
    /// The field's other names, and its Protobuf tags.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) aliases: BTreeSet<String>,
    /// The newest schema that has the field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) schema_id: Option<i32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) role: Option<Role>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// A user has chosen its type.
    Chosen,
    /// It takes the values for which an earlier column of its field is too narrow.
    Overflow,
    /// It is never null in its parent.
    Required,
}

impl Column {
    pub(crate) fn new(name: &str, kind: Kind) -> Column {
        let (children, evidence, aliases) = Default::default();
        let (name, field) = (name.to_string(), name.to_string());
        Column {
            id: 0,
            name,
            field,
            kind,
            children,
            planned: None,
            evidence,
            aliases,
            schema_id: None,
            role: None,
        }
    }

    /// The children that files have.
    pub(crate) fn nested(&self) -> &[Column] {
        if self.kind.is_nested() { &self.children } else { &[] }
    }

    /// The type that its values call for.
    pub(crate) fn ideal_kind(&self) -> Kind {
        self.evidence.kind().filter(|_| self.role.is_none()).unwrap_or(self.kind)
    }

    /// The type that a rebuild gives it. A nested one needs its children, which only a JSON column learns.
    fn wanted_kind(&self) -> Kind {
        let ideal = self.ideal_kind();
        if ideal.is_nested() && ideal != self.kind && Some(ideal) != self.planned {
            Kind::JSON
        } else {
            ideal
        }
    }

    fn is_sound(&self) -> bool {
        let has_its_children = match self.planned.unwrap_or(self.kind) {
            Kind::Struct => !self.children.is_empty(),
            Kind::List => self.children.len() == 1,
            Kind::Map => self.children.len() == 2,
            Kind::Scalar(_) => self.children.is_empty(),
        };
        has_its_children && self.children.iter().all(Column::is_sound)
    }

    pub(crate) fn leaves(&self) -> usize {
        self.children.iter().map(Column::leaves).sum::<usize>().max(1)
    }

    fn any(&self, is_meant: &impl Fn(&Column) -> bool) -> bool {
        is_meant(self) || self.nested().iter().any(|child| child.any(is_meant))
    }

    fn retype(&mut self) {
        let wanted = self.wanted_kind();
        if wanted != self.kind {
            (self.id, self.kind) = (0, wanted);
        }
        self.planned = None;
        if !wanted.is_nested() {
            self.children.clear();
        }
        self.children.iter_mut().for_each(Column::retype);
        // No reader expects other elements in the same list.
        if self.kind != Kind::Struct && self.children.iter().any(|child| child.id == 0) {
            self.clear_ids();
        }
    }

    fn reset_counts(&mut self) {
        self.evidence.reset_counts();
        self.children.iter_mut().for_each(Column::reset_counts);
    }

    fn clear_ids(&mut self) {
        self.id = 0;
        self.children.iter_mut().for_each(Column::clear_ids);
    }

    /// Whether it can take over the field id of a column that readers know.
    fn continues(&self, old: &Column) -> bool {
        let same_elements = || self.nested().iter().zip(old.nested()).all(|(new, old)| new.continues(old));
        (&self.field, self.kind) == (&old.field, old.kind) && (self.kind == Kind::Struct || same_elements())
    }

    fn type_name(&self) -> String {
        let child = |child: &Column| match self.kind {
            Kind::Struct => format!("{}: {}", child.name, child.type_name()),
            _ => child.type_name(),
        };
        match self.kind.is_nested() && self.id > LAST_FIXED_ID {
            true => format!("{}<{}>", self.kind, Vec::from_iter(self.children.iter().map(child)).join(", ")),
            false => self.kind.to_string(),
        }
    }
}

/// Gives ids to the new columns among some siblings, and returns how many there were.
fn assign_ids(columns: &mut [Column], earlier: &[Column], last_id: &mut i32) -> usize {
    let (mut assigned, mut taken) = (0, BTreeSet::from_iter(columns.iter().map(|column| column.id)));
    for column in columns {
        if column.id == 0 {
            let old = earlier.iter().find(|old| !taken.contains(&old.id) && column.continues(old));
            *last_id += i32::from(old.is_none());
            column.id = old.map_or(*last_id, |old| old.id);
            taken.insert(column.id);
            assigned += 1;
        }
        if column.kind.is_nested() {
            let old = earlier.iter().find(|old| old.id == column.id);
            assigned += assign_ids(&mut column.children, old.map_or(&[], Column::nested), last_id);
        }
    }
    assigned
}

/// A name for the column of a field. SQL ignores the case of names, so siblings must differ in more than that.
pub(crate) fn free_name(field: &str, siblings: &[Column], is_top_level: bool, spec: &TableSpec) -> String {
    // Iceberg names the parts of a nested column with dots.
    let field = field.replace(|it: char| it.is_control() || it == '.' && spec.nests(), "_");
    let lowercase = field.to_lowercase();
    let is_reserved = RESERVED.contains(&lowercase.as_str())
        || lowercase.starts_with("headers.")
        || spec.unwraps() && lowercase == KEY_FIELDS;
    let prefix = if is_reserved && is_top_level || field.is_empty() { "value_" } else { "" };
    let wanted = format!("{prefix}{field}");
    let taken = BTreeSet::from_iter(siblings.iter().map(|column| column.name.to_lowercase()));
    let mut names = [wanted.clone()].into_iter().chain((2..).map(|number| format!("{wanted}_{number}")));
    names.find(|name| !taken.contains(&name.to_lowercase())).expect("the names have no end")
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Columns {
    #[serde(flatten)]
    pub spec: TableSpec,
    /// The types that were chosen for fields without a schema while the cluster had no setting `table.types`.
    pub chosen: BTreeMap<String, ColumnType>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) of_keys: Vec<Column>,
    pub(crate) of_fields: Vec<Column>,
    /// The schemas whose fields its readers have seen.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub used_schemas: BTreeSet<i32>,
    /// It grows with each new or renamed column.
    #[serde(default)]
    pub(crate) revision: usize,
    /// The greatest field id that the table has used.
    #[serde(default)]
    pub last_id: i32,
}

impl Default for Columns {
    fn default() -> Columns {
        Columns::new(TableSpec::default(), BTreeMap::new(), None)
    }
}

impl Columns {
    /// Those that the first record meets. If they are to replace `earlier` ones, no field id gets another meaning.
    pub fn new(spec: TableSpec, chosen: BTreeMap<String, ColumnType>, earlier: Option<&Columns>) -> Columns {
        let whole = match spec.format {
            ValueFormat::Auto | ValueFormat::Typed => None,
            ValueFormat::Text => Some(ColumnType::String),
            ValueFormat::Bytes => Some(ColumnType::Binary),
        };
        let used_schemas = earlier.map(|it| it.used_schemas.clone()).unwrap_or_default();
        let of_fields = Vec::from_iter(whole.map(|of| Column::new(VALUE, Kind::Scalar(of))));
        let mut columns = Columns {
            spec,
            chosen,
            of_keys: Vec::new(),
            of_fields,
            used_schemas,
            revision: 0,
            last_id: LAST_FIXED_ID,
        };
        columns.assign_ids(earlier);
        columns
    }

    pub(crate) fn assign_ids(&mut self, earlier: Option<&Columns>) {
        let (of_keys, of_fields) = earlier.map_or((&[][..], &[][..]), |it| (&it.of_keys, &it.of_fields));
        self.last_id = self.last_id.max(earlier.map_or(LAST_FIXED_ID, |it| it.last_id));
        self.revision += assign_ids(&mut self.of_keys, of_keys, &mut self.last_id)
            + assign_ids(&mut self.of_fields, of_fields, &mut self.last_id);
    }

    fn any(&self, is_meant: impl Fn(&Column) -> bool) -> bool {
        self.of_keys.iter().chain(&self.of_fields).any(|column| column.any(&is_meant))
    }

    pub(crate) fn is_sound(&self) -> bool {
        (self.spec.has_fields() || self.of_keys.is_empty() && self.of_fields.len() == 1)
            && self.of_keys.iter().chain(&self.of_fields).all(Column::is_sound)
    }

    pub(crate) fn note_schemas(&mut self, ids: impl Iterator<Item = i32>) {
        self.used_schemas.extend(ids);
        while self.used_schemas.len() > USED_SCHEMAS_MAX {
            self.used_schemas.pop_first();
        }
    }

    /// Whether the records so far call for other types than the files have.
    pub fn is_outgrown(&self) -> bool {
        self.any(|column| column.wanted_kind() != column.kind)
    }

    /// The same columns with those types, ready to count all records again and to replace `earlier` ones.
    pub fn retyped(&self, earlier: &Columns) -> Columns {
        let mut columns = self.clone();
        columns.of_keys.iter_mut().chain(&mut columns.of_fields).for_each(Column::retype);
        columns = columns.recounted();
        columns.assign_ids(Some(earlier));
        columns
    }

    /// The same columns, ready to count all records again.
    pub fn recounted(&self) -> Columns {
        let mut columns = self.clone();
        columns.of_keys.iter_mut().chain(&mut columns.of_fields).for_each(Column::reset_counts);
        columns
    }

    /// Whether a field has got a second column since the table had these field ids.
    pub fn has_split_since(&self, last_id: i32) -> bool {
        self.any(|column| column.role == Some(Role::Overflow) && column.id > last_id)
    }

    /// The top-level columns of a file.
    pub(crate) fn all(&self) -> Vec<Column> {
        let fixed = |id, name, of| Column { id, ..Column::new(name, Kind::Scalar(of)) };
        let header = Column {
            id: 8,
            children: vec![fixed(9, "key", ColumnType::String), fixed(10, "value", ColumnType::Binary)],
            role: Some(Role::Required),
            ..Column::new("element", Kind::Struct)
        };
        let first = [
            fixed(1, "partition", ColumnType::Long),
            fixed(OFFSET_ID, "offset", ColumnType::Long),
            fixed(TIMESTAMP_ID, "timestamp", ColumnType::Timestamptz),
            fixed(4, "key", ColumnType::Binary),
            Column { id: 5, children: vec![header], ..Column::new("headers", Kind::List) },
        ];
        let last = [fixed(6, "raw", ColumnType::Binary), fixed(ERROR_ID, "error", ColumnType::String)];
        first.into_iter().chain(self.of_keys.iter().chain(&self.of_fields).cloned()).chain(last).collect()
    }

    /// The name, the type and the field of each top-level column.
    pub fn listed(&self) -> impl Iterator<Item = (String, String, Option<String>)> + use<> {
        let of_fields = BTreeSet::from_iter(self.of_fields.iter().map(|column| column.id));
        self.all().into_iter().map(move |column| {
            let type_name = column.type_name();
            (column.name, type_name, of_fields.contains(&column.id).then_some(column.field))
        })
    }

    /// Completes columns of version 1, whose field ids count their positions. What their `rows` have shown is not known.
    pub(crate) fn complete_legacy(&mut self, rows: u64) {
        let mut fields = BTreeSet::new();
        for (id, column) in (LAST_FIXED_ID + 1..).zip(&mut self.of_fields) {
            let is_first = fields.insert(column.field.clone());
            if column.id == 0 {
                column.evidence = Evidence::of_declared(column.kind, rows);
                let is_chosen =
                    self.chosen.get(&column.field).is_some_and(|of| Kind::Scalar(*of) == column.kind);
                column.role = if is_first { is_chosen.then_some(Role::Chosen) } else { Some(Role::Overflow) };
            }
            column.id = id;
        }
        (self.revision, self.last_id) = (self.of_fields.len(), LAST_FIXED_ID + self.of_fields.len() as i32);
    }
}
