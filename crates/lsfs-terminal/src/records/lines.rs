//! A record in each line.

use memchr::memmem::Finder;

use super::{Flow, Format, InputArgs, Out, Parser, Record, bad};
use crate::text::{bare_line, doubt_about};

/// A pipe may never end, so a key delimiter is missed after so many lines.
const MISSED_AFTER: u64 = 1000;

pub(super) struct Lines<'a> {
    is_text: bool,
    delimiter: Option<Finder<'a>>,
    tombstones: bool,
    /// The delimiter, until a line has it or the user is told.
    unseen: Option<&'a str>,
    /// So many of the held bytes have no line feed.
    searched: usize,
}

impl Lines<'_> {
    pub(super) fn new(args: &InputArgs, format: Format) -> Lines<'_> {
        let unseen = args.key_delimiter.as_deref();
        Lines {
            is_text: format == Format::Text,
            delimiter: unseen.map(Finder::new),
            tombstones: args.tombstones,
            unseen,
            searched: 0,
        }
    }

    fn give(&mut self, mut line: &[u8], out: &mut Out<'_>) -> anyhow::Result<()> {
        if self.is_text {
            line = bare_line(line).map_err(bad)?;
        } else if !out.has_doubted
            && let Some(doubt) = doubt_about(line, out.line == 1)
        {
            out.has_doubted = true;
            out.target.warn(&doubt);
        }
        let mut record = Record { value: Some(line), ..Record::default() };
        if let Some(delimiter) = &self.delimiter
            && let Some(at) = delimiter.find(line)
        {
            let value = &line[at + delimiter.needle().len()..];
            (record.key, record.value) =
                (Some(&line[..at]), (!self.tombstones || !value.is_empty()).then_some(value));
            self.unseen = None;
        }
        out.give(record)
    }
}

impl Parser for Lines<'_> {
    fn parse(&mut self, held: &[u8], flow: Flow, out: &mut Out<'_>) -> anyhow::Result<usize> {
        let (mut done, searched) = (0, self.searched);
        for end in memchr::memchr_iter(b'\n', &held[searched..]).map(|at| searched + at) {
            let line = &held[done..end];
            self.give(line, out).or_else(|error| out.reject(line, error))?;
            (done, out.line) = (end + 1, out.line + 1);
        }
        self.searched = held.len() - done;
        if let Some(delimiter) =
            self.unseen.take_if(|_| out.line > if flow == Flow::Running { MISSED_AFTER } else { 1 })
        {
            out.target.warn(&format!(
                "the --key-delimiter {delimiter:?} is in no line up to line {}, so these records have no key",
                out.line - 1
            ));
        }
        Ok(done)
    }
}
