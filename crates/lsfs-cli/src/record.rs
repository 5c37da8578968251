//! `lsfs record`: lines of standard input become records.
//!
//! The engine writes in the background while the next lines are read. It begins a durable write when its buffer of 2 MiB
//! is three quarters full, so at most two buffers are pending in any mode. A mapped log writes nothing by itself, so this
//! module syncs it after each MiB. What else this module adds is when to insist: after each record, when the input
//! pauses, or at the end.
//!
//! **Invariants.** An index is printed only after the engine called its record durable, in order and without gaps.
//! Before the command waits for input (unless `--sync none`), and before it ends for whatever reason, everything read so
//! far is durable and acknowledged.

use std::fmt;
use std::io::Write;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use clap::ValueEnum;
use lsfs::{RecordStream, StreamOptions};
use lsfs_log::{Log, LogOptions, LogRecords, StoreKind};
use lsfs_terminal::exit::WrongUsage;
use lsfs_terminal::input::{CANNOT_READ, Input, Readiness, Wait};
use lsfs_terminal::lines::LineReader;
use lsfs_terminal::output::{self, Output};
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::stop::StopRequest;
use lsfs_terminal::summary::{Stopwatch, SummaryArgs, bytes_in_time, counted};
use lsfs_terminal::text::{Charset, TextReader, bare_line, doubt_about};
use lsfs_tools::kinds::{MAPPED_LOG, RECORD_STREAM};
use lsfs_tools::place::{self, Place};
use serde::Serialize;

use crate::log_reader::file_header;
use crate::stream_args::StreamArgs;

/// The engine's default, as one writes it.
const RECORD_LIMIT_DEFAULT: &str = "256MiB";

/// Record each line of standard input, durably
///
/// Appends to the record stream (or mapped log) in DIR and creates it if it is missing. Lines are bytes: only `\n` ends one, and a last
/// line without it is a record too (`lsfs cat` prints a `\n` after every record).
///
/// Ctrl-C, SIGTERM and SIGHUP stop the recording cleanly: what was recorded is made durable and acknowledged, a
/// line that was not complete is left out, and the exit code is 0. A second signal ends the process at once.
///
/// To record a file that grows, give it from its first line with --resume, each time: lines that are already recorded are
/// skipped, so that no line is lost or duplicated, however the command ended. After a rotation, give the old files first.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  lsfs record events < access.log
  tail -n +1 -F app.log | lsfs record --resume events    all lines, once each
  (cat app.log.1; tail -n +1 -F app.log) | lsfs record --resume events
  tail -F access.log | lsfs record --keep 1000000 events")]
pub(crate) struct RecordArgs {
    /// The stream's directory
    dir: PathBuf,
    /// The storage backend of a new log; an existing log keeps its backend [default: block]
    #[arg(long, value_enum, ignore_case = true)]
    store: Option<StoreArg>,
    /// Type code of the records, any 64-bit number
    #[arg(long = "type", value_name = "N", default_value_t = 0)]
    type_code: u64,
    /// When records are made durable
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    sync: SyncMode,
    /// The input format: lines are stored byte for byte, and text may have CRLF, a byte-order mark or UTF-16
    #[arg(long, value_name = "FORMAT", value_parser = ["lines", "text"], ignore_case = true, default_value = "lines")]
    input_format: String,
    /// With --input-format text: the character encoding of the input, such as windows-1252 or shift_jis
    #[arg(long, value_name = "NAME")]
    encoding: Option<Charset>,
    /// Print the index of each record once it is durable, one a line
    #[arg(long)]
    ack: bool,
    /// Skip the lines that are already recorded, with which the input must begin. A last line without `\n` is left out,
    /// since it may be incomplete. Cannot be combined with --keep
    #[arg(long, conflicts_with = "keep")]
    resume: bool,
    /// Keep at least the newest N records: older records are deleted while recording, in whole segments
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    keep: Option<u64>,
    /// Largest record of a new stream, at most 1 GiB; a stream that exists keeps its own limit
    #[arg(long, value_name = "SIZE", default_value = RECORD_LIMIT_DEFAULT)]
    record_limit: ByteSize,
    #[command(flatten)]
    stream: StreamArgs,
    #[command(flatten)]
    summary: SummaryArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum StoreArg {
    /// A record stream: checksummed blocks, direct I/O
    Block,
    /// Plain frames in memory-mapped files, without checksums and type codes, for trusted directories
    Mmap,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum SyncMode {
    /// After each record
    Each,
    /// Whenever the input pauses, and after 1 to 2 MiB without a pause
    #[default]
    Batch,
    /// Only at the end of the input; full buffers are written as they come
    None,
}

/// Records standard input until it ends or somebody stops the command.
pub(crate) fn run(args: &RecordArgs) -> anyhow::Result<()> {
    let store = store_of(args)?;
    let stop = StopRequest::install()?;
    let record_limit_bytes = u32::try_from(args.record_limit.0).unwrap_or(u32::MAX);
    let options = StreamOptions { record_limit_bytes, ..args.stream.options() };
    let is_text = args.input_format.eq_ignore_ascii_case("text");
    ensure!(
        is_text || args.encoding.is_none(),
        WrongUsage("--encoding needs --input-format text".to_string())
    );
    let input = TextReader::new(Input::open()?, is_text).with_charset(args.encoding);
    let (stream, limit_bytes) = match store {
        StoreArg::Block => {
            let stream = RecordStream::open(&args.dir, options)?;
            (Sink::Block(stream), record_limit_of(&args.dir).unwrap_or(record_limit_bytes))
        }
        StoreArg::Mmap => {
            let (store, segment_bytes) = (StoreKind::Mmap, options.segment_bytes);
            let log = Log::open(
                &args.dir,
                LogOptions { store, segment_bytes, record_limit_bytes, ..LogOptions::default() },
            )?;
            let durable = log.next_offset()?;
            (Sink::Mmap { log, durable }, record_limit_bytes)
        }
    };
    let acks =
        if args.ack { Some(Acks { output: output::open()?, next: stream.durable_index() }) } else { None };
    let recorded = if args.resume { Some(Recorded::of(&stream)?) } else { None };
    let mut recording = Recording {
        first_index: stream.durable_index(),
        recorded,
        only_whole_lines: args.resume,
        is_text,
        has_doubted: false,
        stream,
        type_code: args.type_code,
        mode: args.sync,
        keep: args.keep,
        acks,
        skipped_records: 0,
        records: 0,
        bytes: 0,
        pending_bytes: 0,
        stopwatch: Stopwatch::start(),
    };
    let outcome = recording.record_all(&mut LineReader::new(input, limit_bytes.into()), &stop);
    // Whatever ended it: what can be made durable is, and what is durable is acknowledged.
    let finished = recording.finish();
    args.summary.print(&recording.summary(stop.is_made()));
    outcome.and(finished).map_err(|error| recording.explain(error))
}

/// The store asked for, or the one that is there.
fn store_of(args: &RecordArgs) -> anyhow::Result<StoreArg> {
    let found = match place::look(&args.dir) {
        Ok(Place::Directory(kind)) if *kind == MAPPED_LOG => Some(StoreArg::Mmap),
        Ok(Place::Directory(kind)) if *kind == RECORD_STREAM => Some(StoreArg::Block),
        _ => None,
    };
    if let (Some(found), Some(wanted)) = (found, args.store)
        && found != wanted
    {
        let name = if found == StoreArg::Block { "block" } else { "mmap" };
        bail!("{} holds a log of the {name} store; record into another directory", args.dir.display());
    }
    if found.is_none() {
        place::refuse_other(&args.dir, &RECORD_STREAM)?;
    }
    Ok(found.or(args.store).unwrap_or(StoreArg::Block))
}

/// Where records go.
enum Sink {
    Block(RecordStream),
    Mmap {
        log: Log,
        /// Records below this offset are durable.
        durable: u64,
    },
}

impl Sink {
    fn append(&mut self, type_code: u64, line: &[u8]) -> lsfs::Result<()> {
        match self {
            Sink::Block(stream) => stream.append(type_code, line).map(drop),
            Sink::Mmap { log, durable } => log.append(type_code, line).map(|offset| *durable = offset + 1),
        }
    }

    fn append_buffered(&mut self, type_code: u64, line: &[u8]) -> lsfs::Result<()> {
        match self {
            Sink::Block(stream) => stream.append_buffered(type_code, line).map(drop),
            Sink::Mmap { log, .. } => log.append_buffered(type_code, line).map(drop),
        }
    }

    fn sync(&mut self) -> lsfs::Result<()> {
        match self {
            Sink::Block(stream) => stream.sync(),
            Sink::Mmap { log, durable } => {
                log.flush()?;
                *durable = log.next_offset()?;
                Ok(())
            }
        }
    }

    fn durable_index(&self) -> u64 {
        match self {
            Sink::Block(stream) => stream.durable_index(),
            Sink::Mmap { durable, .. } => *durable,
        }
    }

    fn first_index(&self) -> lsfs::Result<u64> {
        match self {
            Sink::Block(stream) => Ok(stream.first_index()),
            Sink::Mmap { log, .. } => log.lowest_offset(),
        }
    }

    fn records_from(&self, index: u64) -> lsfs::Result<Box<dyn LogRecords>> {
        match self {
            Sink::Block(stream) => Ok(Box::new(stream.iter(index..))),
            Sink::Mmap { log, .. } => log.iter(index..),
        }
    }

    /// The records that a repair found to be lost.
    fn lost_ranges(&self) -> Vec<Range<u64>> {
        match self {
            Sink::Block(stream) => stream.lost_ranges(),
            Sink::Mmap { .. } => Vec::new(),
        }
    }

    /// Drops the segments whose records are all below `first`. Only that gives space back; and who follows the log is
    /// seldom a whole segment late.
    fn drop_segments_below(&self, first: u64) -> lsfs::Result<()> {
        match self {
            Sink::Block(stream) => {
                let segments = stream.segments();
                match segments.iter().rfind(|segment| segment.is_sealed && segment.next_index <= first) {
                    Some(last) => stream.purge_before(last.next_index),
                    None => Ok(()),
                }
            }
            Sink::Mmap { log, .. } => log.truncate_before(first),
        }
    }

    fn close(&self) -> lsfs::Result<()> {
        match self {
            Sink::Block(stream) => stream.close(),
            Sink::Mmap { log, .. } => log.close(),
        }
    }
}

/// The record limit of the stream in `dir`, as its segments' headers have it.
fn record_limit_of(dir: &Path) -> Option<u32> {
    let paths = std::fs::read_dir(dir).ok()?.filter_map(|entry| Some(entry.ok()?.path()));
    let mut segments = paths.filter(|path| path.extension().is_some_and(|extension| extension == "seg"));
    segments.find_map(|path| file_header(&path)).map(|header| header.record_limit_bytes)
}

/// What earlier runs have recorded of the same input.
struct Recorded {
    records: Box<dyn LogRecords>,
    /// Records that are lost, so their lines cannot be compared.
    lost: Vec<Range<u64>>,
    /// Index of the next line.
    next: u64,
    end: u64,
}

impl Recorded {
    /// # Errors
    /// If old records are gone. Lines that cannot be compared may be those of another file, and would be lost.
    fn of(stream: &Sink) -> anyhow::Result<Recorded> {
        let first_index = stream.first_index()?;
        ensure!(
            first_index == 0,
            "records below {first_index} are purged, so --resume cannot tell whether the input begins with them; without \
             it, give only lines that are not recorded yet (lsfs cat -n 1 prints the last one that is)"
        );
        Ok(Recorded {
            records: stream.records_from(0)?,
            lost: stream.lost_ranges(),
            next: 0,
            end: stream.durable_index(),
        })
    }

    /// Whether the next line of the input is recorded already.
    fn has(&mut self, line: &[u8], stream: &Sink) -> anyhow::Result<bool> {
        if self.next == self.end {
            return Ok(false);
        }
        let index = self.next;
        self.next += 1;
        if let Some(lost) = self.lost.iter().find(|lost| lost.contains(&index)) {
            if self.next == lost.end {
                self.records = stream.records_from(self.next)?;
            }
            return Ok(true);
        }
        let record = self.records.next_record()?;
        ensure!(
            record.is_some_and(|record| *record.payload == *line),
            "line {} of the input is not record {index}: --resume needs the input from the first line ever recorded. If \
             the file was rotated, give the old ones first: cat app.log.1 app.log. Without --resume, all lines are \
             added, also those that are recorded already",
            index + 1
        );
        Ok(true)
    }
}

struct Recording {
    stream: Sink,
    /// With --resume, as long as the lines are recorded already.
    recorded: Option<Recorded>,
    /// With --resume.
    only_whole_lines: bool,
    is_text: bool,
    /// Whether the user knows that the lines do not look plain.
    has_doubted: bool,
    type_code: u64,
    mode: SyncMode,
    /// How many of the newest records stay at least.
    keep: Option<u64>,
    acks: Option<Acks>,
    first_index: u64,
    skipped_records: u64,
    records: u64,
    bytes: u64,
    /// Bytes since the last look at what must be synced.
    pending_bytes: u64,
    stopwatch: Stopwatch,
}

/// Pending bytes before a sync: a mapped log writes nothing by itself.
const PENDING_BYTES_MAX: u64 = 1 << 20;

impl Recording {
    /// Makes what is pending durable where the engine does not do so in the background.
    fn sync_mapped(&mut self) -> anyhow::Result<()> {
        self.pending_bytes = 0;
        if let Sink::Mmap { .. } = &self.stream {
            self.stream.sync()?;
        }
        Ok(())
    }

    fn record_all(
        &mut self,
        lines: &mut LineReader<TextReader<Input>>,
        stop: &StopRequest,
    ) -> anyhow::Result<()> {
        loop {
            self.record_what_is_read(lines, stop)?;
            if lines.is_at_end() || stop.is_made() {
                return Ok(());
            }
            if let Some(input) = lines.input().awaited()
                && self.wait_for_input(input, stop)? == Readiness::Stopped
            {
                return Ok(());
            }
            lines.read_more().context(CANNOT_READ)?;
            if let Some(warning) = lines.input().warning().filter(|_| !self.has_doubted) {
                self.has_doubted = true;
                tracing::warn!("{warning}");
            }
            if self.only_whole_lines && lines.is_at_end() {
                return self.expect_all_recorded(lines);
            }
        }
    }

    /// Refuses an input that ended before the lines that are recorded already: it does not begin with them.
    fn expect_all_recorded(&self, lines: &LineReader<TextReader<Input>>) -> anyhow::Result<()> {
        let Some(Recorded { next, end, .. }) = self.recorded else { return Ok(()) };
        // The last line may have been recorded without its `\n`, before this was said to be resumed.
        let is_last_without_end = next + 1 == end && lines.has_rest();
        ensure!(
            next == end || is_last_without_end,
            "the input has {}, but {end} are recorded: --resume needs the input from the first line ever recorded",
            counted(next, "line")
        );
        Ok(())
    }

    fn record_what_is_read(
        &mut self,
        lines: &mut LineReader<TextReader<Input>>,
        stop: &StopRequest,
    ) -> anyhow::Result<()> {
        while !stop.is_made()
            && let (before, Some(mut line)) = (lines.lines(), lines.next_read()?)
        {
            if self.is_text {
                line = bare_line(line).with_context(|| format!("line {}", before + 1))?;
            } else if !self.has_doubted
                && let Some(doubt) = doubt_about(line, before == 0)
            {
                self.has_doubted = true;
                tracing::warn!("{doubt}");
            }
            if let Some(recorded) = &mut self.recorded {
                if recorded.has(line, &self.stream)? {
                    self.skipped_records += 1;
                    continue;
                }
                self.recorded = None;
            }
            let appended = match self.mode {
                SyncMode::Each => self.stream.append(self.type_code, line),
                SyncMode::Batch | SyncMode::None => self.stream.append_buffered(self.type_code, line),
            };
            let bytes = line.len() as u64;
            appended.with_context(|| format!("line {}", lines.lines()))?;
            self.records += 1;
            self.bytes += bytes;
            self.pending_bytes += bytes;
            if self.mode == SyncMode::Batch && self.pending_bytes >= PENDING_BYTES_MAX {
                self.sync_mapped()?;
            }
            if self.mode == SyncMode::Each {
                self.acknowledge()?;
            }
        }
        self.drop_oldest()?;
        self.acknowledge()
    }

    /// Drops what is older than the records to keep.
    fn drop_oldest(&self) -> lsfs::Result<()> {
        match self.keep {
            Some(keep) => self.stream.drop_segments_below(self.stream.durable_index().saturating_sub(keep)),
            None => Ok(()),
        }
    }

    /// Returns [`Readiness::Ready`] or [`Readiness::Stopped`]; before it waits, it syncs if the mode says so.
    fn wait_for_input(&mut self, input: &Input, stop: &StopRequest) -> anyhow::Result<Readiness> {
        match input.readiness(stop, Wait::No)? {
            Readiness::Paused => {}
            now => return Ok(now),
        }
        if self.mode == SyncMode::Batch {
            self.stream.sync()?;
            self.acknowledge()?;
        }
        input.readiness(stop, Wait::Forever)
    }

    /// Prints what has become durable.
    fn acknowledge(&mut self) -> anyhow::Result<()> {
        match &mut self.acks {
            Some(acks) => acks.print_below(self.stream.durable_index()),
            None => Ok(()),
        }
    }

    fn finish(&mut self) -> anyhow::Result<()> {
        let synced = self.stream.sync();
        let acknowledged = self.acknowledge();
        let dropped = self.drop_oldest();
        let closed = self.stream.close();
        synced?;
        dropped?;
        closed?;
        acknowledged
    }

    fn summary(&self, stopped: bool) -> Summary {
        let durable_index = self.stream.durable_index();
        Summary {
            records: self.records,
            bytes: self.bytes,
            skipped_records: self.skipped_records,
            seconds: self.stopwatch.seconds(),
            first_index: self.first_index,
            durable_index,
            lost_records: (self.first_index + self.records).saturating_sub(durable_index),
            stopped,
        }
    }

    /// Adds what is safe to an error of the engine.
    fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        let durable = self.stream.durable_index();
        match error.is::<lsfs::Error>() {
            true => error.context(format!("records below {durable} are durable, recording ended")),
            false => error,
        }
    }
}

/// Prints indexes of durable records.
struct Acks {
    output: Output,
    next: u64,
}

impl Acks {
    fn print_below(&mut self, durable_index: u64) -> anyhow::Result<()> {
        if self.next == durable_index {
            return Ok(());
        }
        let mut indexes = self.next..durable_index;
        self.next = durable_index;
        let printed = indexes.try_for_each(|index| writeln!(self.output, "{index}"));
        // Not a cause of its own: here a closed pipe is an error, since somebody relies on the acknowledgements.
        printed
            .and_then(|()| self.output.flush())
            .map_err(|error| anyhow!("could not print acknowledgements to standard output: {error}"))
    }
}

/// What the recording came to.
#[derive(Debug, Serialize)]
struct Summary {
    records: u64,
    bytes: u64,
    /// Lines that were recorded before, with --resume.
    skipped_records: u64,
    seconds: f64,
    /// Index of the first record of this run.
    first_index: u64,
    /// Records below this index are durable.
    durable_index: u64,
    /// Records that were read and not made durable; there are some only after an error.
    lost_records: u64,
    /// A signal ended it, not the end of the input.
    stopped: bool,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rate = self.records as f64 / self.seconds;
        let (records, bytes) = (counted(self.records, "record"), bytes_in_time(self.bytes, self.seconds));
        write!(f, "{records}, {bytes}, {rate:.0} records/s; next index {}", self.durable_index)?;
        if self.skipped_records > 0 {
            write!(f, "; {} were there before", self.skipped_records)?;
        }
        if self.lost_records > 0 {
            write!(f, "; {} not durable", counted(self.lost_records, "record"))?;
        }
        if self.stopped { write!(f, "; stopped by a signal") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_limit_is_the_engines() {
        let ByteSize(bytes) = RECORD_LIMIT_DEFAULT.parse().unwrap();
        assert_eq!(bytes, u64::from(StreamOptions::default().record_limit_bytes));
    }
}
