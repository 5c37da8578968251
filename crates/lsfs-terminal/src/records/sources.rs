//! The files of a command, or its standard input, one after the other.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use indicatif::ProgressBar;

use super::{BadInput, Flow, Format, InputArgs, Out, Parsing, Target, bad};
use crate::input::Input;
use crate::progress;
use crate::size::ByteSize;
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
        Ok(Sources { args, format, paths, bytes })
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
        if self.args.input_format.is_none() && self.format == Format::Lines && self.paths.iter().any(is_table)
        {
            target.warn("each line becomes a record, also a header; --input-format csv reads a table");
        }
        let bar = self
            .bytes
            .filter(|bytes| *bytes > BAR_BYTES_MIN)
            .map_or_else(ProgressBar::hidden, |bytes| progress::bar("loading", bytes));
        let mut out = Out { target, line: 1, to_skip: self.args.skip, limit, has_doubted: false };
        for path in &self.paths {
            out.line = 1;
            match self.read(path, &mut out, &bar) {
                Ok(true) => {}
                Err(error) if error.is::<BadInput>() => {
                    let name = if path == Path::new(STANDARD_INPUT) {
                        String::new()
                    } else {
                        format!("{}, ", path.display())
                    };
                    return Err(error).context(format!("{name}line {}", out.line));
                }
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
        let mut text = TextReader::new(open(path)?, self.format != Format::Lines);
        let mut parsing = Parsing::new(self.args, self.format);
        loop {
            if let Some(input) = text.awaited() {
                if parsing.parser.looks_ahead() && input.pauses_for(PAUSE) {
                    parsing.parse(Flow::Paused, out)?;
                }
                if !out.target.before_read(input)? {
                    return parsing.parse(Flow::Paused, out).map(|()| false);
                }
            }
            let Some(count) = parsing.read(&mut text, out)? else { return Ok(true) };
            bar.inc(count as u64);
        }
    }
}
