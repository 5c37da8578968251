//! Where parsers put records: it skips, stores, checks or rejects each one, and warns about the input.

use super::rejects::RejectsFile;
use super::{BadInput, InputArgs, Record, Target, bad};
use crate::exit::message;
use crate::output;
use crate::size::ByteSize;

/// A dry run prints this many records, and this many characters of each key and value.
const PREVIEW_RECORDS: u64 = 5;
const PREVIEW_CHARS: usize = 300;
/// Further rejected records are only counted on standard error.
const REPORTED_REJECTS: u64 = 10;

/// A warning that could apply to each record, and is given once for each file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Warning {
    AmbiguousQuotes,
    DroppedFields,
    EmptyRow,
    ExtraCells,
    FlattenedArrays,
    JoinedRows,
    RepeatedField,
    StrayQuote,
    TimestampInSeconds,
    TimestampTruncated,
    TrimmedCell,
    UnnamedColumn,
}

/// What parsers give records to.
pub(super) struct Out<'a> {
    pub(super) target: &'a mut dyn Target,
    /// The current file, unless it is standard input.
    file: Option<String>,
    /// Where the current record begins.
    pub(super) line: u64,
    pub(super) to_skip: u64,
    pub(super) limit: ByteSize,
    /// Whether the user was warned that raw lines look like text from Windows.
    pub(super) has_doubted: bool,
    warned: Vec<Warning>,
    is_dry_run: bool,
    /// A dry run writes no rejects file, so it reports what that would hold.
    reports_all_rejects: bool,
    rejects: Option<&'a RejectsFile>,
    pub(super) accepted: u64,
    pub(super) rejected: u64,
    /// The position of the first rejected record.
    pub(super) first_rejected: Option<String>,
}

impl<'a> Out<'a> {
    pub(super) fn new(
        target: &'a mut dyn Target,
        args: &InputArgs,
        limit: ByteSize,
        rejects: Option<&'a RejectsFile>,
    ) -> Out<'a> {
        Out {
            target,
            file: None,
            line: 1,
            to_skip: args.skip,
            limit,
            has_doubted: false,
            warned: Vec::new(),
            is_dry_run: args.dry_run,
            reports_all_rejects: args.dry_run && args.rejects.is_some(),
            rejects,
            accepted: 0,
            rejected: 0,
            first_rejected: None,
        }
    }

    pub(super) fn begin_file(&mut self, file: Option<String>) {
        (self.file, self.line) = (file, 1);
        self.warned.clear();
    }

    /// Such as "orders.csv, line 7".
    pub(super) fn position(&self) -> String {
        match &self.file {
            Some(file) => format!("{file}, line {}", self.line),
            None => format!("line {}", self.line),
        }
    }

    pub(super) fn count_lines(&mut self, line_end: u8, bytes: &[u8]) {
        self.line += memchr::memchr_iter(line_end, bytes).count() as u64;
    }

    /// Warns about the current record.
    pub(super) fn warn(&mut self, text: &str) {
        let position = self.position();
        self.target.warn(&format!("{position}: {text}"));
    }

    pub(super) fn warn_once(&mut self, warning: Warning, text: impl FnOnce() -> String) {
        if !self.warned.contains(&warning) {
            self.warned.push(warning);
            self.warn(&text());
        }
    }

    pub(super) fn give(&mut self, record: Record<'_>) -> anyhow::Result<()> {
        if self.to_skip > 0 {
            self.to_skip -= 1;
            return Ok(());
        }
        if self.is_dry_run {
            self.target.check(record)?;
            self.preview(record)?;
        } else {
            self.target.take(record)?;
        }
        self.accepted += 1;
        Ok(())
    }

    fn preview(&self, record: Record<'_>) -> anyhow::Result<()> {
        if self.accepted >= PREVIEW_RECORDS {
            return Ok(());
        }
        let shown = |bytes: &[u8]| {
            let text = String::from_utf8_lossy(&bytes[..bytes.len().min(4 * (PREVIEW_CHARS + 1))]);
            let ellipsis = if text.chars().count() > PREVIEW_CHARS { "..." } else { "" };
            format!("{text:.PREVIEW_CHARS$}{ellipsis}").replace('\n', "\\n")
        };
        let key = record.key.map_or("no key".to_string(), |key| format!("key {}", shown(key)));
        let value = record.value.map_or("tombstone".to_string(), |value| format!("value {}", shown(value)));
        output::show(format!("{}: {key}, {value}\n", self.position()).as_bytes())
    }

    /// Whether reading would continue after an invalid record.
    pub(super) fn tolerates_errors(&self) -> bool {
        self.to_skip > 0 || self.is_dry_run || self.rejects.is_some()
    }

    /// Handles the error of one record whose bounds are known. Returns `Ok` if reading continues after it.
    pub(super) fn reject(&mut self, text: &[u8], error: anyhow::Error) -> anyhow::Result<()> {
        if !error.is::<BadInput>() {
            return Err(error);
        }
        let reason = message(&error);
        if !self.tolerates_errors() {
            return Err(bad(format!("{reason}; --rejects FILE sets invalid records aside")));
        }
        // Rejected records count for --skip, so correcting one does not shift the others.
        if self.to_skip > 0 {
            self.to_skip -= 1;
            return Ok(());
        }
        if let Some(rejects) = self.rejects {
            rejects.append(self.file.as_deref(), self.line, &reason, text)?;
        }
        if self.rejected == 0 {
            self.first_rejected = Some(self.position());
        }
        if self.rejected < REPORTED_REJECTS || self.reports_all_rejects {
            self.warn(&reason);
        }
        self.rejected += 1;
        Ok(())
    }
}
