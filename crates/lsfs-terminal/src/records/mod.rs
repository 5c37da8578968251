//! Reads records from files and pipes: lines, tables and JSON. docs/input.md has the formats.
//!
//! A parser does no I/O. It is given what was read, takes the whole records from it, and gets the rest again with what follows.

mod args;
mod columns;
mod export;
mod fields;
mod header;
mod json;
mod lines;
mod out;
mod rejects;
mod rows;
mod sources;
mod table;
#[cfg(test)]
mod tests;

use std::io::{self, Read};

use anyhow::ensure;

use crate::input::{Input, is_no_input_yet};
use crate::summary::counted;

pub use args::{Format, InputArgs};
use out::Out;
pub use sources::Sources;

const READ_BYTES: usize = 256 << 10;

/// The name of a header, and its value.
pub type Header = (String, Option<Vec<u8>>);

/// A record of the input.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Record<'a> {
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// `None` removes the key.
    pub value: Option<&'a [u8]>,
    /// Milliseconds since 1970.
    pub timestamp: Option<i64>,
    /// Where it was exported from.
    pub partition: Option<usize>,
    /// Its headers.
    pub headers: &'a [Header],
}

/// Where records go.
pub trait Target {
    /// Takes the next record. A [`BadInput`] gets its line added.
    fn take(&mut self, record: Record<'_>) -> anyhow::Result<()>;
    /// Takes the place of [`Target::take`] in a dry run: fails as that would, and stores nothing.
    fn check(&mut self, _record: Record<'_>) -> anyhow::Result<()> {
        Ok(())
    }
    /// The JSON fields of an exported record that this target has no use for, such as `headers`.
    fn unsupported_fields(&self) -> &'static [&'static str] {
        &[]
    }
    /// Comes before each read, and returns whether to go on.
    fn before_read(&mut self, input: &Input) -> anyhow::Result<bool>;
    /// Tells the user of something doubtful.
    fn warn(&mut self, text: &str);
}

/// What is wrong with the input.
#[derive(Debug)]
#[non_exhaustive]
pub struct BadInput(String);

impl std::fmt::Display for BadInput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for BadInput {}

/// A [`BadInput`].
pub fn bad(reason: impl ToString) -> anyhow::Error {
    BadInput(reason.to_string()).into()
}

/// Says how far a command has come, and how to resume.
pub fn way_on(skipped: u64, stored: u64) -> String {
    let (records, next) = (counted(stored, "record"), skipped + stored);
    match (skipped, stored) {
        (_, 0) => "nothing was stored".to_string(),
        (0, 1) => "stored the first record; --skip 1 resumes from there".to_string(),
        (0, _) => format!("stored the first {records}; --skip {next} resumes from there"),
        _ => format!("stored {records} after the skipped ones; --skip {next} resumes from there"),
    }
}

/// Whether more input follows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    Running,
    Paused,
    /// What is left ends with a line feed.
    Ended,
}

trait Parser {
    /// Returns how many bytes it is done with.
    fn parse(&mut self, held: &[u8], flow: Flow, out: &mut Out<'_>) -> anyhow::Result<usize>;

    /// Whether it holds whole records back until more come, or the input pauses.
    fn looks_ahead(&self) -> bool {
        false
    }
}

/// One input on its way through a parser.
struct Parsing<'a> {
    parser: Box<dyn Parser + 'a>,
    buffer: Vec<u8>,
    held: usize,
}

impl Parsing<'_> {
    fn new(args: &InputArgs, format: Format) -> Parsing<'_> {
        let parser: Box<dyn Parser> = match format {
            Format::Lines | Format::Text => Box::new(lines::Lines::new(args, format)),
            Format::Csv | Format::Tsv => Box::new(table::Table::new(args, format)),
            Format::Json | Format::Jsonl | Format::JsonArray => Box::new(json::Json::new(args, format)),
        };
        Parsing { parser, buffer: vec![0; READ_BYTES], held: 0 }
    }

    /// Reads once. Returns the number of bytes, or `None` at the end.
    fn read(&mut self, input: &mut impl Read, out: &mut Out<'_>) -> anyhow::Result<Option<usize>> {
        grow(&mut self.buffer, self.held + READ_BYTES / 2, out.limit.0.saturating_add(READ_BYTES as u64));
        match input.read(&mut self.buffer[self.held..]) {
            Ok(0) => {
                self.buffer[self.held] = b'\n';
                self.held += usize::from(self.held > 0);
                self.parse(Flow::Ended, out).map(|()| None)
            }
            Ok(count) => {
                self.held += count;
                self.parse(Flow::Running, out).map(|()| Some(count))
            }
            Err(error) if is_no_input_yet(&error) => Ok(Some(0)),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                self.parse(Flow::Paused, out).and(Err(bad(error)))
            }
            Err(error) => Err(anyhow::Error::new(error).context("could not read the input")),
        }
    }

    fn parse(&mut self, flow: Flow, out: &mut Out<'_>) -> anyhow::Result<()> {
        let done = self.parser.parse(&self.buffer[..self.held], flow, out)?;
        if done > 0 {
            self.buffer.copy_within(done..self.held, 0);
            self.held -= done;
        }
        ensure!(
            self.held as u64 <= out.limit.0,
            bad(format!(
                "it is over the record limit of {}, or lacks a line end or a closing quote",
                out.limit
            ))
        );
        Ok(())
    }
}

/// Makes a buffer at least this long. Its capacity grows in few steps, since the allocator may keep the address space of each,
/// and not beyond `length_max`.
fn grow(buffer: &mut Vec<u8>, length: usize, length_max: u64) {
    // So that one step, of 160 MiB, lies just above the limit of a row in `kvs`.
    let mut capacity = 160 << 10;
    while capacity < length {
        capacity *= 4;
    }
    let capacity = length_max.min(capacity as u64) as usize;
    buffer.reserve_exact(capacity.saturating_sub(buffer.len()));
    buffer.resize(length.max(buffer.len()), 0);
}

/// Names for a message, which the input has chosen.
fn listed<'a>(names: impl Iterator<Item = &'a String>) -> String {
    Vec::from_iter(names.take(30).map(|name| format!("{:?}", format!("{name:.60}")))).join(", ")
}
