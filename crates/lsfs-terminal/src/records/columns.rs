//! Names the columns of a table, and turns each row into a record.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;

use super::header::is_same_name;
use super::out::Warning;
use super::rows::Row;
use super::{InputArgs, Out, Record, bad, listed};
use crate::summary::counted;
use crate::text::MARK;

/// Hands out column names, each once.
#[derive(Default)]
struct UniqueNames {
    used: BTreeSet<String>,
    /// The last suffix that each repeated name got.
    suffixes: BTreeMap<String, u32>,
}

impl UniqueNames {
    /// The name itself if it is free, or else `name_2`, `name_3` and so on.
    fn claim(&mut self, name: &str) -> String {
        let mut candidate = name.to_string();
        while !self.used.insert(candidate.clone()) {
            let suffix = self.suffixes.entry(name.to_string()).or_insert(1);
            *suffix += 1;
            candidate = format!("{name}_{suffix}");
        }
        candidate
    }
}

pub(super) struct Columns<'a> {
    args: &'a InputArgs,
    unique: UniqueNames,
    names: Vec<String>,
    /// What comes before each cell in JSON.
    labels: Vec<String>,
    /// Columns after these have no name, and are left out where they are empty.
    named: usize,
    /// The number of cells in the header.
    pub(super) width: usize,
    /// Where the names are from, and all of them as they were written.
    origin: String,
    written: String,
    /// The header has a space after each delimiter, as people type it.
    is_padded: bool,
    /// That is also so in a title with a comma, which only the next row can tell.
    may_be_title: bool,
    key: Option<usize>,
    value: Option<usize>,
    object: Vec<u8>,
}

fn has_repeats(cells: &[String]) -> bool {
    let mut seen = BTreeSet::new();
    cells.iter().map(|cell| cell.trim()).any(|name| !name.is_empty() && !seen.insert(name))
}

impl<'a> Columns<'a> {
    pub(super) fn of_header(
        args: &'a InputArgs,
        row: &Row<'_>,
        has_title: bool,
        out: &mut Out<'_>,
    ) -> anyhow::Result<Columns<'a>> {
        let cells = Vec::from_iter(row.cells().map(|cell| String::from_utf8_lossy(cell).into_owned()));
        let is_number =
            |cell: &String| cell.contains(char::is_numeric) && !cell.contains(char::is_alphabetic);
        let is_unsplit = cells.len() == 1 && cells[0].contains([',', ';', '\t', '{']);
        if (is_unsplit || cells.iter().any(is_number)) && args.guesses_header() {
            let doubt = format!(
                "the header {} looks like data: give --no-header or --columns if it is, and else --header-line or --delimiter",
                listed(cells.iter())
            );
            let is_all_numbers =
                cells.iter().all(|cell| is_number(cell) || cell.trim().parse::<f64>().is_ok());
            // One guess must not rest on another.
            ensure!(!(has_title || is_all_numbers && has_repeats(&cells)), bad(doubt));
            out.warn(&doubt);
        }
        let columns = Columns::new(args, &cells, format!("the header in line {}", out.line))?;
        if has_repeats(&cells) {
            let renamed = columns
                .names
                .iter()
                .zip(&cells)
                .filter(|(name, cell)| !cell.trim().is_empty() && name.as_str() != cell.trim());
            out.warn(&format!(
                "repeated column names become {}; --columns with --header-line {} gives other names",
                listed(renamed.map(|(name, _)| name)),
                out.line
            ));
        }
        Ok(columns)
    }

    pub(super) fn of_flag(args: &'a InputArgs) -> anyhow::Result<Columns<'a>> {
        ensure!(!has_repeats(&args.columns), bad("--columns has a name twice"));
        Columns::new(args, &args.columns, "--columns".to_string())
    }

    /// For a table without a header, whose first row has this many cells.
    pub(super) fn numbered(args: &'a InputArgs, width: usize) -> anyhow::Result<Columns<'a>> {
        let names = Vec::from_iter((1..=width).map(|number| format!("column{number}")));
        Columns::new(args, &names, "the first row".to_string())
    }

    fn new(args: &'a InputArgs, cells: &[String], origin: String) -> anyhow::Result<Columns<'a>> {
        let named = cells.iter().rposition(|cell| !cell.trim().is_empty()).map_or(1, |last| last + 1);
        let is_padded = named > 1 && cells[1..named].iter().all(|cell| cell.starts_with(' '));
        // Written names are claimed first, so that no generated name displaces one.
        let mut unique = UniqueNames::default();
        let is_first = Vec::from_iter(cells.iter().map(|cell| unique.used.insert(cell.trim().to_string())));
        let names = Vec::from_iter(cells.iter().enumerate().map(|(at, cell)| match cell.trim() {
            "" => unique.claim(&format!("column{}", at + 1)),
            name if is_first[at] => name.to_string(),
            name => unique.claim(name),
        }));
        let find = |wanted: &String| {
            names
                .iter()
                .position(|name| name == wanted)
                .or_else(|| names.iter().position(|name| is_same_name(name, wanted)))
                .ok_or_else(|| bad(format!("there is no column {wanted:?}, but {}", listed(names.iter()))))
        };
        Ok(Columns {
            args,
            key: args.key_field.as_ref().map(find).transpose()?,
            value: args.value_field.as_ref().map(find).transpose()?,
            labels: names.iter().enumerate().map(|(at, name)| label(at, name)).collect(),
            names,
            unique,
            named,
            width: cells.len(),
            origin,
            written: cells.concat(),
            is_padded,
            may_be_title: is_padded && args.guesses_header(),
            object: Vec::new(),
        })
    }

    /// The number of the row's cells that become fields. Adds columns if `--ragged-rows` allows it.
    fn fit(&mut self, row: &Row<'_>, out: &mut Out<'_>) -> anyhow::Result<usize> {
        let filled = (self.named..row.width())
            .rfind(|number| !row.cell(*number).trim_ascii().is_empty())
            .map_or(self.named.min(row.width()), |last| last + 1);
        if filled < self.named || filled > self.width {
            ensure!(self.args.ragged_rows, bad(self.mismatch(row)));
        }
        for at in self.names.len()..filled {
            let name = self.unique.claim(&format!("column{}", at + 1));
            self.labels.push(label(at, &name));
            self.names.push(name);
        }
        if filled > self.width {
            out.warn_once(Warning::ExtraCells, || {
                format!(
                    "cells beyond the last column are stored from {:?} on; if an earlier column lacks its name, \
                     give --columns with --header-line",
                    self.names[self.width]
                )
            });
        } else if filled > self.named && self.args.guesses_header() {
            // A title has empty cells above the last columns, too.
            out.warn_once(Warning::UnnamedColumn, || {
                format!(
                    "a column without a name is stored as {:?}; if {} is a title, give --header-line",
                    self.names[filled - 1],
                    self.origin
                )
            });
        }
        Ok(filled)
    }

    fn mismatch(&self, row: &Row<'_>) -> String {
        let advice = if row.cells().any(|cell| cell.starts_with(b" \"")) {
            "remove the space before its quote"
        } else if row.width() == self.width + 1 {
            // R writes no name above its row names.
            "--ragged-rows loads such rows; if the first column lacks its name, give --columns with --header-line"
        } else {
            "--ragged-rows loads such rows; if all rows differ, check --delimiter and --header-line"
        };
        let (cells, columns) = (counted(row.width() as u64, "cell"), counted(self.named as u64, "column"));
        format!("it has {cells}, but {} has {columns}: {advice}", self.origin)
    }

    pub(super) fn give(&mut self, row: &Row<'_>, out: &mut Out<'_>) -> anyhow::Result<()> {
        let width = self.fit(row, out)?;
        if std::mem::take(&mut self.may_be_title) && width > 1 && !row.cell(1).starts_with(b" ") {
            out.warn(&format!("{} may be a title; if so, give --header-line {}", self.origin, out.line));
        }
        if row.text.strip_prefix(MARK).unwrap_or(row.text) == self.written.as_bytes() {
            self.written.clear();
            out.warn("it repeats the header, and is stored as a row; give several files as arguments");
        }
        let is_padded = self.is_padded;
        if is_padded && row.cells().any(|cell| cell.trim_ascii() != cell.strip_prefix(b" ").unwrap_or(cell)) {
            out.warn_once(Warning::TrimmedCell, || {
                "spaces around cells are removed, since the header has a space after each delimiter; \
                 --columns with --header-line keeps them"
                    .to_string()
            });
        }
        let cell = |number| if is_padded { row.cell(number).trim_ascii() } else { row.cell(number) };
        let chosen = |column: Option<usize>, flag: &str| match column {
            Some(number) if number >= row.width() => Err(bad(format!("it has no cell for {flag}"))),
            column => Ok(column.map(cell)),
        };
        let key = chosen(self.key, "--key-field")?;
        ensure!(key.is_none_or(|key| !key.is_empty()), bad("its cell for --key-field is empty"));
        if let value @ Some(_) = chosen(self.value, "--value-field")? {
            return out.give(Record { key, value, ..Record::default() });
        }
        // Without a branch, this looks at many bytes at once.
        let needs_escapes = row
            .text
            .iter()
            .fold(false, |found, byte| found | (*byte < b' ') | (*byte == b'"') | (*byte == b'\\'));
        self.object.clear();
        for (number, label) in self.labels[..width].iter().enumerate() {
            self.object.extend_from_slice(label.as_bytes());
            if needs_escapes {
                serde_json::to_writer(&mut self.object, str::from_utf8(cell(number))?)?;
            } else {
                self.object.push(b'"');
                self.object.extend_from_slice(cell(number));
                self.object.push(b'"');
            }
        }
        self.object.push(b'}');
        out.give(Record { key, value: Some(&self.object), ..Record::default() })
    }
}

/// What comes before the cell of a column in JSON.
fn label(at: usize, name: &str) -> String {
    format!("{}{}:", if at == 0 { '{' } else { ',' }, serde_json::Value::from(name))
}
