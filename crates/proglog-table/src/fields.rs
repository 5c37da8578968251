//! Finds the column for each member of some JSON objects, and adds the missing ones.

use std::collections::{BTreeMap, BTreeSet};

use proglog_schema::{FieldShape, Shape};

use crate::columns::{COLUMNS_MAX, Column, Columns, Role, free_name};
use crate::evidence::Kind;
use crate::members::split_object;
use crate::spec::Evolution;

const NAME_BYTES_MAX: usize = 255;
/// Objects without a schema that have more different keys are JSON text.
const STRUCT_KEYS_MAX: usize = 100;
/// A field that most of so many objects have gets room for all, since growing would copy its values.
const SAMPLE_OBJECTS: usize = 256;
const MEMBER_BYTES_MIN: usize = r#""a":1,"#.len();

/// A JSON value that is not null.
#[derive(Clone, Copy)]
pub(crate) struct Occurrence<'a> {
    /// The number of its entry among those of its parent.
    pub(crate) entry: u32,
    pub(crate) json: &'a str,
    pub(crate) shape: Option<&'a Shape>,
}

/// What a row group has for one column.
#[derive(Default)]
pub(crate) struct Found<'a> {
    pub(crate) values: Vec<Occurrence<'a>>,
    /// What the schemas of its records declare, also those without a value, each with the schema's id.
    pub(crate) shapes: Vec<(&'a Shape, Option<i32>)>,
}

/// The fields of one schema in their order, each with its column, and their positions by name.
#[derive(Default)]
struct Binding<'a> {
    fields: Vec<(&'a FieldShape, Result<usize, String>)>,
    positions: BTreeMap<&'a str, usize>,
}

/// Whether a column is that of a field, from the surest sign to the weakest.
const MATCHES: [fn(&Column, &FieldShape) -> bool; 4] = [
    |column, field| {
        column.field == field.name && field.tag.as_ref().is_none_or(|tag| column.aliases.contains(tag))
    },
    |column, field| field.tag.as_ref().is_some_and(|tag| column.aliases.contains(tag)),
    |column, field| column.field == field.name,
    |column, field| {
        field.tag.is_none() && column.aliases.contains(&field.name) || field.aliases.contains(&column.field)
    },
];

/// The path of a field, as `table.types` and errors name it.
pub(crate) fn path_of(parent: Option<&str>, field: &str) -> String {
    parent.map_or_else(|| field.to_string(), |parent| format!("{parent}.{field}"))
}

pub(crate) struct FieldMatcher<'a, 'b> {
    /// For its settings.
    pub(crate) table: &'b Columns,
    pub(crate) evolution: Evolution,
    /// The path of the struct. `None` at the top level.
    pub(crate) parent: Option<&'b str>,
    pub(crate) is_of_keys: bool,
    /// A new one has no type yet, unless a user has chosen it.
    pub(crate) columns: &'b mut Vec<Column>,
    /// How many leaves the table has.
    pub(crate) leaves: &'b mut usize,
    pub(crate) matched: Matched<'a>,
}

#[derive(Default)]
pub(crate) struct Matched<'a> {
    /// For each column.
    pub(crate) found: Vec<Found<'a>>,
    /// By entry.
    pub(crate) errors: Vec<(u32, String)>,
    /// Whether the objects are more than a struct can hold.
    pub(crate) is_wide: bool,
    pub(crate) renames: usize,
}

impl<'a> FieldMatcher<'a, '_> {
    pub(crate) fn run(mut self, objects: &Found<'a>) -> Matched<'a> {
        self.matched.found.resize_with(self.columns.len(), Found::default);
        let mut bindings = BTreeMap::new();
        for (shape, schema_id) in &objects.shapes {
            if let Shape::Struct(fields) = shape {
                bindings.insert(std::ptr::from_ref(*shape), self.bind(fields, *schema_id));
            }
        }
        let first_columns =
            || self.columns.iter().enumerate().filter(|(_, it)| it.role != Some(Role::Overflow)).rev();
        let aliases =
            first_columns().flat_map(|(at, it)| it.aliases.iter().map(move |alias| (alias.clone(), at)));
        let mut by_field =
            BTreeMap::from_iter(aliases.chain(first_columns().map(|(at, it)| (it.field.clone(), at))));
        // The column of the last member at each position. Most objects have their members in the same order.
        let (mut by_position, mut members) = (vec![usize::MAX; COLUMNS_MAX], Vec::new());
        for (at, &Occurrence { entry, json, shape }) in objects.values.iter().enumerate() {
            if at == SAMPLE_OBJECTS {
                self.reserve(&objects.values[at..]);
            }
            if let Err(error) = split_object(json, COLUMNS_MAX, &mut members) {
                self.matched.is_wide |= self.parent.is_some();
                self.fail(entry, error);
                continue;
            }
            let binding = shape.and_then(|shape| bindings.get(&std::ptr::from_ref(shape)));
            for (position, (name, json)) in
                members.iter().enumerate().filter(|(_, (_, json))| *json != "null")
            {
                let noted = match binding.and_then(|binding| binding.field(position, name)) {
                    Some((field, column)) => column.clone().map(|column| (column, Some(&field.shape))),
                    None => {
                        self.undeclared(name, &mut by_position[position], &mut by_field).map(|it| (it, None))
                    }
                };
                // A member that finds no column does not hold up the others.
                if let Err(error) =
                    noted.and_then(|(column, shape)| self.note(column, Occurrence { entry, json, shape }))
                {
                    self.fail(entry, error);
                }
            }
        }
        self.matched
    }

    fn reserve(&mut self, objects: &[Occurrence<'_>]) {
        let mut room = objects.iter().map(|object| object.json.len()).sum::<usize>() / MEMBER_BYTES_MIN;
        for found in self.matched.found.iter_mut().filter(|found| found.values.len() > SAMPLE_OBJECTS / 2) {
            found.values.reserve_exact(objects.len().min(room));
            room = room.saturating_sub(objects.len());
        }
    }

    fn fail(&mut self, entry: u32, error: String) {
        if self.matched.errors.last().is_none_or(|(last, _)| *last != entry) {
            self.matched.errors.push((entry, error));
        }
    }

    #[inline]
    fn note(&mut self, column: usize, value: Occurrence<'a>) -> Result<(), String> {
        let values = &mut self.matched.found[column].values;
        if values.last().is_some_and(|last| last.entry == value.entry) {
            let path = path_of(self.parent, &self.columns[column].field);
            return Err(format!("{path:.80}: the value has this field twice"));
        }
        values.push(value);
        Ok(())
    }

    fn undeclared(
        &mut self,
        field: &str,
        guess: &mut usize,
        by_field: &mut BTreeMap<String, usize>,
    ) -> Result<usize, String> {
        if self.columns.get(*guess).is_some_and(|column| column.field == field) {
            return Ok(*guess);
        }
        if let Some(known) = by_field.get(field) {
            *guess = *known;
            return Ok(*known);
        }
        if let Some(parent) = self.parent {
            let is_undeclared = |(column, found): &(&Column, &Found<'_>)| {
                column.evidence.declared.is_none() && found.shapes.is_empty()
            };
            let keys = || self.columns.iter().zip(&self.matched.found).filter(is_undeclared).count();
            if self.matched.is_wide || field.len() > NAME_BYTES_MAX || keys() >= STRUCT_KEYS_MAX {
                self.matched.is_wide = true;
                return Err(format!(
                    "{parent:.80}: a struct has at most {STRUCT_KEYS_MAX} short keys without a schema"
                ));
            }
        }
        *guess = self.add(field, false)?;
        by_field.insert(field.to_string(), *guess);
        Ok(*guess)
    }

    /// A field whose type a user has chosen always gets a column.
    fn add(&mut self, field: &str, is_declared: bool) -> Result<usize, String> {
        let path = path_of(self.parent, field);
        let legacy = self.table.chosen.get(field).filter(|_| !is_declared && self.parent.is_none());
        let chosen = self.table.spec.types.get(&path).or(legacy);
        if field.len() > NAME_BYTES_MAX {
            return Err(format!("{path:.80}: the name of a column has at most {NAME_BYTES_MAX} bytes"));
        }
        if *self.leaves >= COLUMNS_MAX && chosen.is_none() {
            return Err(format!("{path:.80}: the table has its {COLUMNS_MAX} columns already"));
        }
        *self.leaves += 1;
        let column = Column::new(field, chosen.map_or(Kind::JSON, |of| Kind::Scalar(*of)));
        self.columns.push(Column {
            name: self.free_name(field),
            role: chosen.map(|_| Role::Chosen),
            ..column
        });
        self.matched.found.push(Found::default());
        Ok(self.columns.len() - 1)
    }

    fn free_name(&self, field: &str) -> String {
        free_name(field, self.columns, self.parent.is_none() && !self.is_of_keys, &self.table.spec)
    }

    fn bind(&mut self, fields: &'a [FieldShape], schema_id: Option<i32>) -> Binding<'a> {
        let mut binding = Binding::default();
        for field in fields.iter().filter(|field| field.shape != Shape::Open).take(2 * COLUMNS_MAX) {
            binding.positions.entry(&field.name).or_insert_with(|| {
                binding.fields.push((field, Err(String::new())));
                binding.fields.len() - 1
            });
        }
        let mut free = BTreeSet::from_iter(
            (0..self.columns.len()).filter(|at| self.columns[*at].role != Some(Role::Overflow)),
        );
        for is_match in MATCHES {
            for (field, column) in binding.fields.iter_mut().filter(|(_, column)| column.is_err()) {
                if let Some(at) = free.iter().copied().find(|at| is_match(&self.columns[*at], field)) {
                    free.remove(&at);
                    *column = Ok(at);
                }
            }
        }
        // Renames come first, since they may free the name of a new field.
        for (field, column) in &binding.fields {
            column.iter().for_each(|at| self.identify(*at, field, schema_id));
        }
        for (field, column) in &mut binding.fields {
            if column.is_err() {
                *column = self.add(&field.name, true).inspect(|at| self.identify(*at, field, schema_id));
            }
        }
        binding
    }

    /// Notes a field's declaration and its other names. The column takes the name that the newest schema has.
    fn identify(&mut self, at: usize, field: &'a FieldShape, schema_id: Option<i32>) {
        self.matched.found[at].shapes.push((&field.shape, schema_id));
        let column = &mut self.columns[at];
        column.aliases.extend(field.tag.iter().chain(&field.aliases).cloned());
        let message_of = |tag: &'_ String| tag.rsplit_once('#').map(|(message, _)| message.to_string());
        let is_newest = schema_id > column.schema_id;
        column.schema_id = column.schema_id.max(schema_id);
        if column.field == field.name {
            return;
        }
        // Another message may still have the old name.
        let is_shared = BTreeSet::from_iter(column.aliases.iter().filter_map(message_of)).len() > 1;
        if !is_newest
            || is_shared
            || self.evolution == Evolution::Deferred
            || field.name.len() > NAME_BYTES_MAX
        {
            column.aliases.insert(field.name.clone());
            return;
        }
        let former = std::mem::replace(&mut column.field, field.name.clone());
        column.name.clear();
        column.aliases.insert(former.clone());
        self.columns[at].name = self.free_name(&field.name);
        let overflows =
            self.columns.iter_mut().filter(|it| it.role == Some(Role::Overflow) && it.field == former);
        overflows.for_each(|overflow| overflow.field.clone_from(&field.name));
        self.matched.renames += 1;
    }
}

impl<'a> Binding<'a> {
    fn field(&self, position: usize, name: &str) -> Option<&(&'a FieldShape, Result<usize, String>)> {
        let guess = self.fields.get(position).filter(|(field, _)| field.name == name);
        guess.or_else(|| Some(&self.fields[*self.positions.get(name)?]))
    }
}
