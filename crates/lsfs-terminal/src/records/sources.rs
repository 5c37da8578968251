//! The files of a command, or its standard input, one after the other.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use indicatif::ProgressBar;

use super::rejects::{self, RejectsFile};
use super::{BadInput, Flow, Format, InputArgs, Out, Parsing, Target, bad, way_on};
use crate::input::Input;
use crate::progress;
use crate::size::ByteSize;
use crate::summary::counted;
use crate::text::TextReader;

const STANDARD_INPUT: &str = "-";
/// After this pause, the header of a table is found from the rows that are there.
const PAUSE: Duration = Duration::from_secs(1);
/// Less is read before anybody could see a progress bar.
const BAR_BYTES_MIN: u64 = 1 << 20;

/// What a command reads.
#[derive(Debug)]
#[non_exhaustive]
pub struct Sources<'a> {
    args: &'a InputArgs,
    format: Format,
    paths: Vec<PathBuf>,
    bytes: Option<u64>,
    /// `None` in a dry run, too.
    rejects: Option<RejectsFile>,
    /// The counts of the last read, without skipped records.
    accepted: AtomicU64,
    rejected: AtomicU64,
}

fn open(path: &Path) -> anyhow::Result<Input> {
    if path == Path::new(STANDARD_INPUT) { Input::open() } else { Input::of_file(path) }
}

impl<'a> Sources<'a> {
    /// Checks the flags and the files, before anything is stored.
    pub fn new(args: &'a InputArgs, usual: Format, mut paths: Vec<PathBuf>) -> anyhow::Result<Sources<'a>> {
        let format = args.format(usual)?;
        if paths.is_empty() {
            paths.push(STANDARD_INPUT.into());
        }
        let mut bytes = Some(0);
        for path in &paths {
            ensure!(!path.is_dir(), "could not read {}: it is a directory", path.display());
            // A named pipe must be opened only once.
            let length = if path.exists() && !path.is_file() { None } else { open(path)?.remaining_bytes() };
            bytes = bytes.zip(length).map(|(before, length)| before + length);
        }
        let inputs = paths.iter().map(|path| {
            if path == Path::new(STANDARD_INPUT) { Path::new("/dev/stdin") } else { path.as_path() }
        });
        if let Some(path) = &args.rejects {
            rejects::check_path(path, inputs, args.skip > 0)?;
        }
        let rejects = args.rejects.as_deref().filter(|_| !args.dry_run).map(RejectsFile::open).transpose()?;
        Ok(Sources {
            args,
            format,
            paths,
            bytes,
            rejects,
            accepted: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
        })
    }

    /// The format that the flags give.
    pub fn format(&self) -> Format {
        self.format
    }

    /// How many records the target has accepted.
    pub fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }

    /// How many records were invalid.
    pub fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    /// Like [`way_on`], for a target that has stored the first `stored` of the accepted records.
    pub fn resume_hint(&self, stored: u64) -> String {
        let (skipped, rejected) = (self.args.skip, self.rejected());
        // If some accepted records are missing, it is unknown how many rejected ones came before them. Too small a --skip loses nothing.
        if rejected == 0 || stored == 0 || stored != self.accepted() {
            return way_on(skipped, stored);
        }
        let (records, next) = (counted(stored, "record"), skipped + stored + rejected);
        format!("stored {records} and rejected {rejected}; --skip {next} resumes from there")
    }

    /// Whether there is a pipe or a terminal among them.
    pub fn is_endless(&self) -> bool {
        self.bytes.is_none()
    }

    /// Gives the target all records, of which none may take more than `limit`. Returns `false` if the target has stopped it.
    pub fn read_into(&self, target: &mut dyn Target, limit: ByteSize) -> anyhow::Result<bool> {
        let is_table = |path: &PathBuf| {
            path.extension()
                .is_some_and(|end| end.eq_ignore_ascii_case("csv") || end.eq_ignore_ascii_case("tsv"))
        };
        if self.args.input_format.is_none()
            && matches!(self.format, Format::Lines | Format::Text)
            && self.paths.iter().any(is_table)
        {
            target.warn("each line becomes a record, also a header; --input-format csv reads a table");
        }
        let mut out = Out::new(target, self.args, limit, self.rejects.as_ref());
        let read = self.read_all(&mut out);
        self.accepted.store(out.accepted, Ordering::Relaxed);
        self.rejected.store(out.rejected, Ordering::Relaxed);
        let Some(first) = out.first_rejected.take() else { return read };
        let count = format!("{} of {}", out.rejected, counted(out.accepted + out.rejected, "record"));
        match &self.rejects {
            Some(rejects) => {
                let synced = rejects.sync();
                out.target.warn(&format!("rejected {count}: see {}", rejects.path.display()));
                read.and_then(|is_complete| synced.map(|()| is_complete))
            }
            None if self.args.rejects.is_some() => {
                out.target.warn(&format!("a load would reject {count}"));
                read
            }
            None => read.and(Err(bad(format!(
                "the dry run refused {count}, so a load would stop at {first}; --rejects FILE loads the others"
            )))),
        }
    }

    fn read_all(&self, out: &mut Out<'_>) -> anyhow::Result<bool> {
        let what = if self.args.dry_run { "checking" } else { "loading" };
        let bar = self
            .bytes
            .filter(|bytes| *bytes > BAR_BYTES_MIN)
            .map_or_else(ProgressBar::hidden, |bytes| progress::bar(what, bytes));
        for path in &self.paths {
            out.begin_file((path != Path::new(STANDARD_INPUT)).then(|| path.display().to_string()));
            match self.read(path, out, &bar) {
                Ok(true) => {}
                Err(error) if error.is::<BadInput>() => return Err(error).context(out.position()),
                ended => return ended,
            }
        }
        ensure!(
            out.to_skip == 0,
            bad(format!(
                "the input ends after {} of the records that --skip leaves out",
                self.args.skip - out.to_skip
            ))
        );
        Ok(true)
    }

    fn read(&self, path: &Path, out: &mut Out<'_>, bar: &ProgressBar) -> anyhow::Result<bool> {
        let mut text =
            TextReader::new(open(path)?, self.format != Format::Lines).with_charset(self.args.encoding);
        let mut parsing = Parsing::new(self.args, self.format);
        let mut has_warned = false;
        loop {
            if let Some(input) = text.awaited() {
                if parsing.parser.looks_ahead() && input.pauses_for(PAUSE) {
                    parsing.parse(Flow::Paused, out)?;
                }
                if !out.target.before_read(input)? {
                    return parsing.parse(Flow::Paused, out).map(|()| false);
                }
            }
            let read = parsing.read(&mut text, out);
            if let Some(warning) = text.warning().filter(|_| !has_warned) {
                has_warned = true;
                out.target.warn(warning);
            }
            let Some(count) = read? else { return Ok(true) };
            bar.inc(count as u64);
        }
    }
}
