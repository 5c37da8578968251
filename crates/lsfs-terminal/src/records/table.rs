//! A record in each row of CSV or TSV.

use std::collections::BTreeSet;

use anyhow::ensure;

use super::header::{self, SAMPLE_LINES, is_same_name};
use super::rows::{Row, Rows, line_ends};
use super::{Flow, Format, InputArgs, Out, Parser, Record, bad, listed};
use crate::summary::counted;
use crate::text::{MARK, NOT_UTF8};

/// Long rows are looked at in smaller numbers.
const SAMPLE_BYTES: usize = 1 << 20;

pub(super) struct Table<'a> {
    args: &'a InputArgs,
    delimiters: &'a [u8],
    /// What lines are counted by.
    line_end: u8,
    has_title: bool,
    rows: Option<Rows>,
    columns: Option<Columns>,
}

impl Table<'_> {
    pub(super) fn new(args: &InputArgs, format: Format) -> Table<'_> {
        let usual: &[u8] = if format == Format::Tsv { b"\t" } else { b"|,;\t" };
        let delimiters = args.delimiter.as_ref().map_or(usual, std::slice::from_ref);
        Table { args, delimiters, line_end: b'\n', has_title: false, rows: None, columns: None }
    }

    /// Passes what is above the header, and sets `rows` once there is enough to tell.
    fn begin(&mut self, held: &[u8], flow: Flow, out: &mut Out<'_>) -> anyhow::Result<usize> {
        self.line_end = match memchr::memchr2(b'\n', b'\r', held).map(|at| &held[at..]) {
            Some([b'\r']) | None if held.len() <= SAMPLE_BYTES => return Ok(0),
            Some([b'\r', ..])
                if !held[..held.len() - usize::from(flow == Flow::Ended)]
                    .windows(2)
                    .any(|pair| pair == b"\r\n") =>
            {
                b'\r'
            }
            _ => b'\n',
        };
        let (mut ends, mut done) = (memchr::memchr_iter(self.line_end, held), 0);
        while Some(out.line) < self.args.header_line {
            let Some(end) = ends.next() else { return Ok(done) };
            (done, out.line) = (end + 1, out.line + 1);
        }
        let has_two = ends.nth(1).is_some();
        let sample = match ends.nth(SAMPLE_LINES - 3) {
            Some(end) => &held[done..=end],
            None if flow == Flow::Ended || has_two && flow == Flow::Paused || held.len() > SAMPLE_BYTES => {
                &held[done..]
            }
            None => return Ok(done),
        };
        let (delimiter, title, rival) =
            header::find(&sample[..sample.len().min(SAMPLE_BYTES)], self.delimiters, self.args);
        out.count_lines(self.line_end, &sample[..title]);
        if let Some(rival) = rival {
            out.target.warn(&format!(
                "cells are split at {:?}, though {:?} fits too; --delimiter decides",
                delimiter as char, rival as char
            ));
        }
        self.has_title = title > 0;
        if self.has_title {
            out.target.warn(&format!("line {} is taken for the header, and the title above it is left out; --header-line names another", out.line));
        }
        self.rows = Some(Rows::new(delimiter));
        if !self.args.columns.is_empty() {
            self.columns = Some(Columns::new(self.args, &self.args.columns, "--columns".to_string())?);
        }
        Ok(done + title)
    }
}

impl Parser for Table<'_> {
    fn looks_ahead(&self) -> bool {
        self.rows.is_none()
    }

    fn parse(&mut self, held: &[u8], flow: Flow, out: &mut Out<'_>) -> anyhow::Result<usize> {
        let mut done = if self.rows.is_none() { self.begin(held, flow, out)? } else { 0 };
        while let Some(rows) = &mut self.rows {
            let empty = line_ends(&held[done..]);
            out.count_lines(self.line_end, &held[done..done + empty]);
            done += empty;
            let Some(row) = rows.next(&held[done..])? else { break };
            let raw = &held[done..done + row.length];
            ensure!(str::from_utf8(raw).is_ok(), bad(NOT_UTF8));
            ensure!(
                row.is_well_quoted,
                bad(
                    "a quoted cell goes on after its closing quote: close it, or double the quotes inside it"
                )
            );
            match &mut self.columns {
                _ if row.text.trim_ascii().is_empty() => {}
                Some(columns) => columns.give(&row, out)?,
                None => self.columns = Some(Columns::of_header(self.args, &row, self.has_title, out)?),
            }
            out.count_lines(self.line_end, raw);
            done += row.length;
        }
        if flow == Flow::Ended {
            ensure!(
                self.columns.is_some() || self.args.header_line.is_none(),
                bad("the input ends before --header-line")
            );
            ensure!(done == held.len(), bad("a quote is never closed"));
        }
        Ok(done)
    }
}

struct Columns {
    /// What comes before each cell in JSON.
    labels: Vec<String>,
    /// Columns after these have no name, and are left out where they are empty.
    named: usize,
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

impl Columns {
    fn of_header(
        args: &InputArgs,
        row: &Row<'_>,
        has_title: bool,
        out: &mut Out<'_>,
    ) -> anyhow::Result<Columns> {
        let cells = Vec::from_iter(row.cells().map(|cell| String::from_utf8_lossy(cell).into_owned()));
        let is_number =
            |cell: &String| cell.contains(char::is_numeric) && !cell.contains(char::is_alphabetic);
        let is_unsplit = cells.len() == 1 && cells[0].contains([',', ';', '\t', '{']);
        if (is_unsplit || cells.iter().any(is_number)) && args.guesses_header() {
            let doubt = format!(
                "the header {} looks like data: give --header-line, --columns or --delimiter",
                listed(cells.iter())
            );
            // One guess must not rest on another.
            ensure!(!has_title, bad(doubt));
            out.target.warn(&doubt);
        }
        Columns::new(args, &cells, format!("the header in line {}", out.line))
    }

    fn new(args: &InputArgs, cells: &[String], origin: String) -> anyhow::Result<Columns> {
        let width = cells.iter().rposition(|cell| !cell.trim().is_empty()).map_or(1, |last| last + 1);
        // A title has empty cells above the last columns, too.
        let usable = if args.guesses_header() { width } else { cells.len() };
        let is_padded = width > 1 && cells[1..width].iter().all(|cell| cell.starts_with(' '));
        let name = |(number, cell): (usize, &String)| match cell.trim() {
            "" => format!("column{number}"),
            name => name.to_string(),
        };
        let (names, mut seen) = (Vec::from_iter((1..).zip(&cells[..usable]).map(name)), BTreeSet::new());
        if let Some(name) = names.iter().find(|name| !seen.insert(*name)) {
            return Err(bad(format!("two columns are named {}: rename one", listed([name].into_iter()))));
        }
        let find = |wanted: &String| {
            let found = names
                .iter()
                .position(|name| name == wanted)
                .or_else(|| names.iter().position(|name| is_same_name(name, wanted)));
            found
                .filter(|at| *at < width)
                .ok_or_else(|| bad(format!("there is no column {wanted:?}, but {}", listed(names.iter()))))
        };
        let label = |(at, name): (usize, &String)| {
            format!("{}{}:", if at == 0 { '{' } else { ',' }, serde_json::Value::from(name.as_str()))
        };
        Ok(Columns {
            labels: names.iter().enumerate().map(label).collect(),
            origin,
            written: cells.concat(),
            is_padded,
            may_be_title: is_padded && args.guesses_header(),
            named: width,
            key: args.key_field.as_ref().map(find).transpose()?,
            value: args.value_field.as_ref().map(find).transpose()?,
            object: Vec::new(),
        })
    }

    fn give(&mut self, row: &Row<'_>, out: &mut Out<'_>) -> anyhow::Result<()> {
        let width = (self.named..row.width())
            .rfind(|number| !row.cell(*number).trim_ascii().is_empty())
            .map_or(self.named, |last| last + 1);
        if row.width() < width || width > self.labels.len() {
            let advice = match row.cells().any(|cell| cell.starts_with(b" \"")) {
                true => "remove the space before its quote",
                false => "correct the row, or give --delimiter or --header-line",
            };
            let (cells, columns) =
                (counted(row.width() as u64, "cell"), counted(self.named as u64, "column"));
            return Err(bad(format!("it has {cells}, but {} names {columns}: {advice}", self.origin)));
        }
        if std::mem::take(&mut self.may_be_title) && !row.cell(1).starts_with(b" ") {
            out.target
                .warn(&format!("{} may be a title; if so, give --header-line {}", self.origin, out.line));
        }
        if row.text.strip_prefix(MARK).unwrap_or(row.text) == self.written.as_bytes() {
            self.written.clear();
            out.target.warn(&format!(
                "line {} repeats the header, and is stored as a row; give several files as arguments",
                out.line
            ));
        }
        let cell = |number| if self.is_padded { row.cell(number).trim_ascii() } else { row.cell(number) };
        let key = self.key.map(cell);
        ensure!(key.is_none_or(|key| !key.is_empty()), bad("its cell for --key-field is empty"));
        if let Some(number) = self.value {
            return out.give(Record { key, value: Some(cell(number)), ..Record::default() });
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
