//! A record in each row of CSV or TSV.

use anyhow::ensure;

use super::columns::Columns;
use super::header::{self, SAMPLE_LINES};
use super::out::Warning;
use super::rows::{Row, Rows, are_separate_rows, line_ends};
use super::{Flow, Format, InputArgs, Out, Parser, bad};
use crate::text::NEEDS_ENCODING;

/// Long rows are looked at in smaller numbers.
const SAMPLE_BYTES: usize = 1 << 20;

pub(super) struct Table<'a> {
    args: &'a InputArgs,
    delimiters: &'a [u8],
    /// What lines are counted by.
    line_end: u8,
    has_title: bool,
    delimiter: u8,
    /// The line in which the previous row ended.
    last_line: u64,
    rows: Option<Rows>,
    body: Option<Body<'a>>,
}

/// The rows below the header.
struct Body<'a> {
    columns: Columns<'a>,
    delimiter: u8,
    /// Neither `--quoting` nor a quoted header says whether quotes enclose cells.
    is_quoting_unknown: bool,
}

impl Table<'_> {
    pub(super) fn new(args: &InputArgs, format: Format) -> Table<'_> {
        let usual: &[u8] = if format == Format::Tsv { b"\t" } else { b"|,;\t" };
        let delimiters = args.delimiter.as_ref().map_or(usual, std::slice::from_ref);
        Table {
            args,
            delimiters,
            line_end: b'\n',
            has_title: false,
            delimiter: b',',
            last_line: 0,
            rows: None,
            body: None,
        }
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
        (self.delimiter, self.rows) = (delimiter, Some(Rows::new(delimiter, self.args.quoting)));
        Ok(done + title)
    }
}

impl Parser for Table<'_> {
    fn looks_ahead(&self) -> bool {
        self.rows.is_none()
    }

    fn parse(&mut self, held: &[u8], flow: Flow, out: &mut Out<'_>) -> anyhow::Result<usize> {
        let mut done = if self.rows.is_none() { self.begin(held, flow, out)? } else { 0 };
        let args = self.args;
        while let Some(rows) = &mut self.rows {
            let empty = line_ends(&held[done..]);
            out.count_lines(self.line_end, &held[done..done + empty]);
            done += empty;
            rows.header_width =
                self.body.as_ref().filter(|body| body.is_quoting_unknown).map(|body| body.columns.width);
            let Some(row) = rows.next(&held[done..], flow == Flow::Ended)? else { break };
            let raw = &held[done..done + row.length];
            let (text, line_end) = raw.split_at(raw.len() - 1);
            let is_empty = row.is_well_quoted && row.text.trim_ascii().is_empty();
            let is_header = self.body.is_none()
                && !is_empty
                && (args.header_line.is_some() || !args.no_header && args.columns.is_empty());
            if self.body.is_none() && !is_empty {
                if is_header {
                    check_syntax(&row, text)?;
                }
                let columns = match args.columns.is_empty() {
                    true if is_header => Columns::of_header(args, &row, self.has_title, out)?,
                    true => Columns::numbered(args, row.width())?,
                    false => Columns::of_flag(args)?,
                };
                let is_quoting_unknown = args.quoting.is_none() && !(is_header && row.was_quoted());
                self.body = Some(Body { columns, delimiter: self.delimiter, is_quoting_unknown });
                self.last_line = out.line;
            }
            if let Some(body) = self.body.as_mut().filter(|_| !is_header) {
                // With one column, an empty line between rows may be a missing value.
                if is_empty && (row.width() > 1 || row.was_quoted() || body.columns.width == 1)
                    || body.columns.width == 1 && out.line > self.last_line + 1
                {
                    out.warn_once(Warning::EmptyRow, || "rows whose cells are all empty are skipped".into());
                }
                if !is_empty {
                    body.give(&row, raw, out).or_else(|error| out.reject(text, error))?;
                }
            }
            out.count_lines(self.line_end, text);
            self.last_line = out.line;
            out.count_lines(self.line_end, line_end);
            done += row.length;
        }
        if flow == Flow::Ended {
            ensure!(
                self.body.is_some() || args.header_line.is_none(),
                bad("the input ends before --header-line")
            );
            ensure!(done == held.len(), bad("a quote is never closed: close it, or give --quoting none"));
        }
        Ok(done)
    }
}

fn check_syntax(row: &Row<'_>, raw: &[u8]) -> anyhow::Result<()> {
    ensure!(str::from_utf8(raw).is_ok(), bad(NEEDS_ENCODING));
    ensure!(
        row.is_well_quoted,
        bad(
            "a quoted cell continues after its closing quote: double the quotes inside it, check --delimiter, or give --quoting none"
        )
    );
    Ok(())
}

impl Body<'_> {
    fn give(&mut self, row: &Row<'_>, raw: &[u8], out: &mut Out<'_>) -> anyhow::Result<()> {
        check_syntax(row, raw)?;
        if row.has_stray_quote {
            out.warn_once(Warning::StrayQuote, || {
                "an unclosed quote is kept as a character, since the line has all its cells; \
                 --quoting none keeps all quotes, and --quoting csv joins the lines"
                    .into()
            });
        } else if self.is_quoting_unknown && row.was_quoted() {
            self.warn_about_quotes(row, raw, out);
        }
        self.columns.give(row, out)
    }

    /// Warns if a row whose quotes were removed is as plausible with them.
    fn warn_about_quotes(&self, row: &Row<'_>, raw: &[u8], out: &mut Out<'_>) {
        if are_separate_rows(raw, self.delimiter, self.columns.width, false) {
            out.warn_once(Warning::JoinedRows, || {
                "a quote joins lines that each have all their cells into one row; --quoting none keeps them apart"
                    .into()
            });
        } else if self.delimiter == b'\t' && memchr::memchr2(b'"', b'\t', row.text).is_none() {
            // A doubled quote or a quoted tab shows that the writer quotes cells.
            out.warn_once(Warning::AmbiguousQuotes, || {
                "quotes around cells are removed; --quoting none keeps them, and --quoting csv confirms this"
                    .into()
            });
        }
    }
}
