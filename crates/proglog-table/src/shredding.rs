//! Splits JSON values into leaf columns with Parquet's levels of definition and repetition, one column after the other.
//!
//! A column counts its values before it converts them, so a new one gets the type that they all call for.

use std::borrow::Cow;
use std::collections::BTreeSet;

use proglog_schema::{ColumnType, NESTING_MAX, Shape, Spelling};

use crate::cells::Cell;
use crate::columns::{COLUMNS_MAX, Column, Columns, Role, free_name};
use crate::error::FormatError;
use crate::evidence::{Class, Evidence, Kind, Tally};
use crate::fields::{FieldMatcher, Found, Occurrence, path_of};
use crate::members::split;
use crate::parquet_file::{Chunk, Levels, Values};
use crate::rows::Row;
use crate::spec::Evolution;

/// Of one column in one record.
const ELEMENTS_MAX: usize = 1_000_000;

type Outcome = Result<(), FormatError>;

/// A position in which a column can have a value: a row, or an element of a list.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    pub(crate) row: u32,
    pub(crate) definition: u8,
    pub(crate) repetition: u8,
}

/// The parent of some columns.
#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    pub(crate) entries: &'a [Entry],
    /// The level of an entry in which the parent is there.
    pub(crate) definition: u8,
    pub(crate) repetition: u8,
    pub(crate) depth: usize,
}

impl Scope<'_> {
    fn levels(&self, max_definition: u8) -> Levels {
        let repetitions = self.entries.iter().take_while(|_| self.repetition > 0).map(|it| it.repetition);
        let definitions = self.entries.iter().map(|it| it.definition).collect();
        Levels {
            definitions,
            max_definition,
            repetitions: repetitions.collect(),
            max_repetition: self.repetition,
        }
    }
}

pub(crate) struct Shredder<'a> {
    /// For its settings.
    pub(crate) table: &'a Columns,
    pub(crate) evolution: Evolution,
    pub(crate) rows: &'a [Row],
    /// The first reason of each row that has one.
    pub(crate) errors: Vec<(u32, String)>,
    pub(crate) has_error: Vec<bool>,
    /// In the order of the leaves.
    pub(crate) chunks: Vec<Chunk>,
    pub(crate) leaves: usize,
    pub(crate) renames: usize,
    pub(crate) is_of_keys: bool,
}

impl Shredder<'_> {
    fn fail(&mut self, row: u32, reason: impl FnOnce() -> String) {
        if !std::mem::replace(&mut self.has_error[row as usize], true) {
            self.errors.push((row, reason()));
        }
    }

    fn mismatch(&mut self, row: u32, path: &str, kind: Kind, json: &str) {
        let hint = match kind {
            Kind::Scalar(ColumnType::Timestamp) => " without a zone",
            Kind::Scalar(ColumnType::Timestamptz) => " with a zone",
            _ => "",
        };
        self.fail(row, || format!("{path:.80}: expected {kind}{hint}, found {json:.40}"));
    }

    fn nests(&self, scope: Scope<'_>) -> bool {
        self.table.spec.nests() && scope.depth < NESTING_MAX
    }

    /// Converts the members of objects. Returns whether they are more than a struct can hold.
    pub(crate) fn fields(
        &mut self,
        columns: &mut Vec<Column>,
        objects: &Found<'_>,
        scope: Scope<'_>,
        parent: Option<&str>,
    ) -> Result<bool, FormatError> {
        let (known, table, evolution, is_of_keys) =
            (columns.len(), self.table, self.evolution, self.is_of_keys);
        let (leaves, matched) = (&mut self.leaves, Default::default());
        let mut matched =
            FieldMatcher { table, evolution, parent, is_of_keys, columns, leaves, matched }.run(objects);
        self.renames += matched.renames;
        for (entry, error) in matched.errors {
            self.fail(scope.entries[entry as usize].row, || error);
        }
        if evolution == Evolution::Split && self.leaves < COLUMNS_MAX {
            (0..known).for_each(|at| self.add_overflow(columns, &mut matched.found, at, scope, parent));
        }
        self.route(columns, &mut matched.found, scope);
        for (at, (column, found)) in columns.iter_mut().zip(matched.found).enumerate() {
            self.column(column, at >= known, &found, scope, &path_of(parent, &column.field))?;
        }
        Ok(matched.is_wide)
    }

    /// Gives a field a further column, if it has outgrown those that it has.
    fn add_overflow(
        &mut self,
        columns: &mut Vec<Column>,
        found: &mut Vec<Found<'_>>,
        at: usize,
        scope: Scope<'_>,
        parent: Option<&str>,
    ) {
        let (Column { field, role, .. }, mut evidence) = (&columns[at], columns[at].evidence.clone());
        self.count(&mut evidence, &found[at], scope);
        let is_for =
            |it: &Column, kind| it.kind == kind || it.role.is_some() && it.evidence.declared == Some(kind);
        let is_missing = |kind: &Kind| !columns.iter().any(|it| it.field == *field && is_for(it, *kind));
        // Text would get none of the objects that a struct has no room for.
        let kind = evidence.kind().filter(|kind| *kind != Kind::JSON || !evidence.is_wide);
        if let Some(kind) = kind.filter(|kind| role.is_none() && is_missing(kind)) {
            let name = free_name(field, columns, parent.is_none() && !self.is_of_keys, &self.table.spec);
            let evidence = Evidence::of_declared(kind, 0);
            columns.push(Column { name, evidence, role: Some(Role::Overflow), ..Column::new(field, kind) });
            found.push(Found::default());
            self.leaves += 1;
        }
    }

    /// Where a field has several columns, moves each value to the one of its declared type, or else to the first that holds it.
    fn route(&self, columns: &[Column], found: &mut [Found<'_>], scope: Scope<'_>) {
        let nests = self.nests(scope);
        let split = BTreeSet::from_iter(
            columns.iter().filter(|it| it.role == Some(Role::Overflow)).map(|it| &it.field),
        );
        for field in split {
            let own = Vec::from_iter((0..columns.len()).filter(|at| columns[*at].field == *field));
            let first = |fits: &dyn Fn(Kind) -> bool| own.iter().copied().find(|at| fits(columns[*at].kind));
            let holding = |kind: Kind| first(&|of| of.join(kind) == of).unwrap_or(own[0]);
            let declaring = |shape: &Shape| {
                Kind::of(shape, nests).map(|kind| first(&|of| of == kind).unwrap_or_else(|| holding(kind)))
            };
            let Found { values, shapes } = std::mem::take(&mut found[own[0]]);
            for declared in shapes {
                found[declaring(declared.0).unwrap_or(own[0])].shapes.push(declared);
            }
            for value in values {
                let undeclared = || {
                    let kind = Class::of(value.json, nests).kind();
                    // A JSON column holds any value, but an object belongs into a struct.
                    first(&|of| of == kind && kind.is_nested()).unwrap_or_else(|| holding(kind))
                };
                found[value.shape.and_then(declaring).unwrap_or_else(undeclared)].values.push(value);
            }
        }
    }

    fn count(&self, evidence: &mut Evidence, found: &Found<'_>, scope: Scope<'_>) {
        let nests = self.nests(scope);
        found
            .shapes
            .iter()
            .filter_map(|(shape, _)| Kind::of(shape, nests))
            .for_each(|kind| evidence.declare(kind));
        let mut run: Option<(Class, Tally)> = None;
        for value in &found.values {
            let row = &self.rows[scope.entries[value.entry as usize].row as usize];
            if let Some(shape) = value.shape {
                evidence.declared_values += u64::from(row.is_new);
                // Large ids vote against the fraction of a record without a schema.
                if !matches!(shape, Shape::Scalar(ColumnType::Long, _))
                    || Class::of(value.json, false) != Class::Inexact
                {
                    continue;
                }
            }
            let (class, tally) =
                (Class::of(value.json, nests), Tally(row.is_new.into(), (row.offset, row.partition)));
            match &mut run {
                Some((last, sum)) if *last == class => *sum = sum.plus(tally),
                _ => run
                    .replace((class, tally))
                    .into_iter()
                    .for_each(|(class, sum)| evidence.count(class, sum)),
            }
        }
        run.into_iter().for_each(|(class, sum)| evidence.count(class, sum));
    }

    fn column(
        &mut self,
        column: &mut Column,
        is_new: bool,
        found: &Found<'_>,
        scope: Scope<'_>,
        path: &str,
    ) -> Outcome {
        self.count(&mut column.evidence, found, scope);
        let wanted = column.ideal_kind();
        if column.kind.is_nested() && !is_new {
            return self.nested(column, column.kind, found, scope, path);
        }
        // A JSON column that is to become a nested one learns its children here, and so its next files have them from the first row on.
        if column.planned.take_if(|planned| *planned != wanted).is_some() {
            column.children.clear();
        }
        if wanted.is_nested() {
            let (chunks, errors, leaves) = (self.chunks.len(), self.errors.len(), self.leaves);
            self.nested(column, wanted, found, scope, path)?;
            let can_nest = !column.children.is_empty() && column.ideal_kind() == wanted;
            if is_new && can_nest {
                column.kind = wanted;
                return Ok(());
            }
            self.chunks.truncate(chunks);
            self.errors.drain(errors..).for_each(|(row, _)| self.has_error[row as usize] = false);
            column.planned = can_nest.then_some(wanted);
            if !can_nest {
                column.children.clear();
                self.leaves = leaves;
            }
        }
        if is_new {
            column.kind = if wanted.is_nested() { Kind::JSON } else { wanted };
        }
        let Kind::Scalar(of) = column.kind else { unreachable!("nested columns have returned") };
        self.scalar(of, column.role == Some(Role::Chosen), &found.values, scope, path)
    }

    fn nested(
        &mut self,
        column: &mut Column,
        kind: Kind,
        found: &Found<'_>,
        scope: Scope<'_>,
        path: &str,
    ) -> Outcome {
        let opening = if kind == Kind::List { '[' } else { '{' };
        let mut fitting =
            Found { values: Vec::with_capacity(found.values.len()), shapes: found.shapes.clone() };
        for value in &found.values {
            match value.json.starts_with(opening) {
                true => fitting.values.push(*value),
                false => self.mismatch(scope.entries[value.entry as usize].row, path, kind, value.json),
            }
        }
        if kind != Kind::Struct {
            return self.repeated(column, kind, &fitting, scope, path);
        }
        let mut entries = scope.entries.to_vec();
        fitting.values.iter().for_each(|value| entries[value.entry as usize].definition += 1);
        let inner =
            Scope { entries: &entries, definition: scope.definition + 1, depth: scope.depth + 1, ..scope };
        // Its first child is a leaf in its place.
        self.leaves -= usize::from(column.children.is_empty());
        column.evidence.is_wide |= self.fields(&mut column.children, &fitting, inner, Some(path))?;
        Ok(())
    }

    /// Converts lists or maps.
    fn repeated(
        &mut self,
        column: &mut Column,
        kind: Kind,
        found: &Found<'_>,
        scope: Scope<'_>,
        path: &str,
    ) -> Outcome {
        let (definition, repetition) = (scope.definition + 2, scope.repetition + 1);
        let shapes = found.shapes.iter().filter_map(|(shape, id)| Some((element_of(shape)?, *id)));
        let mut elements = Found { values: Vec::new(), shapes: shapes.collect() };
        let (mut entries, mut keys, mut members) =
            (Vec::with_capacity(scope.entries.len()), Vec::new(), Vec::new());
        let (mut values, mut row_start) = (found.values.iter().peekable(), 0);
        for (at, entry) in (0..).zip(scope.entries) {
            row_start = if entry.repetition == 0 { entries.len() } else { row_start };
            let Some(value) = values.next_if(|value| value.entry == at) else {
                entries.push(*entry);
                continue;
            };
            let most = ELEMENTS_MAX.saturating_sub(entries.len() - row_start);
            let has_key_twice = |members: &[(Cow<'_, str>, &str)]| {
                kind == Kind::Map
                    && BTreeSet::from_iter(members.iter().map(|(key, _)| key)).len() < members.len()
            };
            let twice = || "the map has a key twice".to_string();
            let error =
                split(value.json, most, &mut members).err().or_else(|| has_key_twice(&members).then(twice));
            if let Some(error) = error {
                self.fail(entry.row, || format!("{path:.80}: {error}"));
                entries.push(*entry);
            } else if members.is_empty() {
                entries.push(Entry { definition: definition - 1, ..*entry });
            } else {
                for (position, (key, json)) in members.drain(..).enumerate() {
                    let element = Occurrence {
                        entry: entries.len() as u32,
                        json,
                        shape: value.shape.and_then(element_of),
                    };
                    elements.values.extend((json != "null").then_some(element));
                    keys.extend((kind == Kind::Map).then(|| Cow::Owned(key.into_owned().into_bytes())));
                    let repetition = if position == 0 { entry.repetition } else { repetition };
                    entries.push(Entry { row: entry.row, definition, repetition });
                }
            }
        }
        let (inner, is_new) = (
            Scope { entries: &entries, definition, repetition, depth: scope.depth + 1 },
            column.children.is_empty(),
        );
        if is_new {
            column.children = self.children_of(kind, path);
        }
        if kind == Kind::Map {
            self.chunks.push(Chunk::encode(
                ColumnType::String,
                &inner.levels(definition),
                Values::Bytes(keys),
            )?);
        }
        let element = column.children.last_mut().expect("it has just got its children");
        self.column(element, is_new, &elements, inner, &path_of(Some(path), &element.field))
    }

    fn children_of(&mut self, kind: Kind, path: &str) -> Vec<Column> {
        let field = if kind == Kind::Map { "value" } else { "element" };
        let element = match self.table.spec.types.get(&path_of(Some(path), field)) {
            Some(of) => Column { role: Some(Role::Chosen), ..Column::new(field, Kind::Scalar(*of)) },
            None => Column::new(field, Kind::JSON),
        };
        let key =
            Column { role: Some(Role::Required), ..Column::new("key", Kind::Scalar(ColumnType::String)) };
        self.leaves += usize::from(kind == Kind::Map);
        (kind == Kind::Map).then_some(key).into_iter().chain([element]).collect()
    }

    fn scalar(
        &mut self,
        of: ColumnType,
        is_chosen: bool,
        values: &[Occurrence<'_>],
        scope: Scope<'_>,
        path: &str,
    ) -> Outcome {
        let mut levels = scope.levels(scope.definition + 1);
        let mut leaf = Leaf { values, is_chosen, definitions: &mut levels.definitions, misfits: Vec::new() };
        let converted = match of {
            ColumnType::Json => Values::Bytes(leaf.fill(|cell| Some(cell.json.as_bytes().into()))),
            ColumnType::String => Values::Bytes(leaf.fill(Cell::string)),
            ColumnType::Binary => Values::Bytes(leaf.fill(Cell::binary)),
            ColumnType::Boolean => Values::Booleans(leaf.fill(Cell::boolean)),
            ColumnType::Long => Values::Integers(leaf.fill(Cell::long)),
            ColumnType::Double => Values::Doubles(leaf.fill(Cell::double)),
            ColumnType::Date => Values::Integers(leaf.fill(|cell| cell.date().map(i64::from))),
            ColumnType::Time | ColumnType::Timestamp | ColumnType::Timestamptz => {
                Values::Integers(leaf.fill(|cell| cell.micros(of)))
            }
            ColumnType::Decimal(precision, scale) => {
                Values::Decimals(leaf.fill(|cell| cell.decimal(precision, scale)))
            }
        };
        for misfit in leaf.misfits {
            self.mismatch(scope.entries[misfit.entry as usize].row, path, Kind::Scalar(of), misfit.json);
        }
        self.chunks.push(Chunk::encode(of, &levels, converted)?);
        Ok(())
    }
}

fn element_of(shape: &Shape) -> Option<&Shape> {
    let (Shape::List(element) | Shape::Map(element)) = shape else { return None };
    Some(element.as_ref()).filter(|element| **element != Shape::Open)
}

/// Fills one leaf column.
struct Leaf<'a, 'b> {
    values: &'b [Occurrence<'a>],
    is_chosen: bool,
    definitions: &'b mut [u8],
    misfits: Vec<Occurrence<'a>>,
}

impl<'a> Leaf<'a, '_> {
    fn fill<T>(&mut self, convert: impl Fn(Cell<'a>) -> Option<T>) -> Vec<T> {
        let mut converted = Vec::with_capacity(self.values.len());
        for value in self.values {
            let spelling =
                if let Some(Shape::Scalar(_, spelling)) = value.shape { *spelling } else { Spelling::Json };
            let cell =
                Cell { json: value.json, spelling, is_loose: self.is_chosen || spelling != Spelling::Json };
            match convert(cell) {
                Some(cell) => {
                    self.definitions[value.entry as usize] += 1;
                    converted.push(cell);
                }
                None if cell.is_blank() => {}
                None => self.misfits.push(*value),
            }
        }
        converted
    }
}
