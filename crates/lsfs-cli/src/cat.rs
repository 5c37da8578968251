//! `lsfs cat`: prints records.

use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lsfs::{Corruption, Env, Error, Reader};
use lsfs_log::LogRecords;
use lsfs_terminal::escape::shown;
use lsfs_terminal::output::{self, Output};
use lsfs_terminal::stop::StopRequest;
use lsfs_tools::report::{Damage, records_in_words};
use serde::Serialize;

use crate::exit::{DamageFound, WrongUsage};
use crate::log_reader::{LogReader, OpenDirectory};
use crate::wait_for_log::{Waited, is_vacant, wait_for_log};

/// Print the records of a record stream, one per line
///
/// The command works while a writer runs, on a read-only file system, and on the intact part of a corrupt stream. It prints only
/// durable records, except for a memory-mapped log. A payload that contains `\n` takes several lines; --json keeps records apart.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  lsfs cat -n 10 --follow events             like tail -n 10 -F
  lsfs cat --json events | jq -r .payload")]
pub(crate) struct CatArgs {
    /// The stream's directory
    dir: PathBuf,
    /// Index of the first record printed [default: the oldest; with --reverse the newest]
    #[arg(long, value_name = "N")]
    from: Option<u64>,
    /// Print only the newest N records; with --follow, continue from there
    #[arg(long, short = 'n', value_name = "N", conflicts_with = "from")]
    last: Option<u64>,
    /// Print at most this many records
    #[arg(long, value_name = "N", default_value_t = u64::MAX, hide_default_value = true)]
    count: u64,
    /// Print from the newest record to the oldest
    #[arg(long)]
    reverse: bool,
    /// Wait for new records until Ctrl-C, also if the stream does not exist yet
    #[arg(long, short, conflicts_with = "reverse")]
    follow: bool,
    /// Continue after lost records, and list them on standard error; exit with 4 if no repair has recorded them yet
    #[arg(long, conflicts_with = "reverse")]
    skip_lost: bool,
    /// Print one JSON object per line: index, type, and payload, or payload_base64 if the payload is not UTF-8
    #[arg(long)]
    json: bool,
}

impl CatArgs {
    /// The first record asked for, if one is. All records of a log that was begun meanwhile are new.
    fn first(&self, held: &Range<u64>, waited: Waited) -> Option<u64> {
        match self.last {
            Some(last) if waited == Waited::No => Some(held.end.saturating_sub(last).max(held.start)),
            _ => self.from,
        }
    }

    /// How many records to print. Records that a writer adds meanwhile are no reason to print more than the last N.
    fn count(&self) -> u64 {
        match self.last {
            Some(last) if !self.follow => self.count.min(last),
            _ => self.count,
        }
    }
}

/// Prints the records asked for.
pub(crate) fn run(args: &CatArgs) -> anyhow::Result<()> {
    let mut printer = Printer { output: output::open()?, json: args.json, left: args.count() };
    let printed = match args.follow {
        true => follow(args, &mut printer),
        false => print_present(args, &mut printer),
    };
    // What was read before an error is printed before it is said.
    let flushed = printer.output.flush().context(output::CANNOT_WRITE);
    let has_new_damage = printed?;
    flushed?;
    if has_new_damage {
        let dir = args.dir.display();
        let message = format!("{dir} is damaged and not repaired; see what can be done: lsfs repair {dir}");
        return Err(DamageFound(message).into());
    }
    Ok(())
}

/// Prints what is there. Returns whether it passed over damage that no repair has named.
fn print_present(args: &CatArgs, printer: &mut Printer) -> anyhow::Result<bool> {
    let log = LogReader::open(&args.dir)?;
    let held = log.held()?;
    if args.reverse {
        let end = args.from.map_or(held.end, |from| from.saturating_add(1));
        if let Some(index) = args.from
            && !held.contains(&index)
        {
            return Err(Error::OutOfRange { index, held }.into());
        }
        return print_backward(&log, held.start..end, printer).map(|()| false);
    }
    let from = args.first(&held, Waited::No).unwrap_or(held.start);
    if from < held.start || from > held.end {
        return Err(Error::OutOfRange { index: from, held }.into());
    }
    let mut records = Forward::new(&log, from, args.skip_lost)?;
    while printer.left > 0 && records.print_next(printer)? {}
    // If a later manifest is lost, nobody knows how many records come after these.
    if printer.left > 0
        && !records.has_new_damage
        && let LogReader::Stream(reader) = &log
        && let Some(damage) = reader.damage()
    {
        return Err(Error::Corrupt(Box::new(damage)).into());
    }
    Ok(records.has_new_damage)
}

fn print_backward(log: &LogReader, range: Range<u64>, printer: &mut Printer) -> anyhow::Result<()> {
    let mut end = range.end;
    let mut next_record = log.backward(range)?;
    while printer.left > 0 {
        match next_record() {
            Ok(Some(record)) => {
                end = record.index;
                printer.print(record.index, record.type_code, &record.payload)?;
            }
            Ok(None) => break,
            // All older records were purged meanwhile.
            Err(_) if log.held()?.start >= end => break,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Prints what is there and what comes, until it is told to stop. As `tail -F`, it follows the name: if another directory
/// takes the place of this one, it goes on there. Returns whether it passed over damage that no repair has named.
fn follow(args: &CatArgs, printer: &mut Printer) -> anyhow::Result<bool> {
    let stop = StopRequest::install()?;
    let (mut is_first, mut has_new_damage) = (true, false);
    loop {
        let mut opened = open_log(&args.dir, printer, &stop);
        // The old directory may be half removed.
        let begun = Instant::now();
        while opened.is_err() && !is_first && begun.elapsed() < REMOVAL_TIME {
            std::thread::sleep(PAUSE_MAX);
            opened = open_log(&args.dir, printer, &stop);
        }
        let Some(Opened { directory, log, held, waited }) = opened? else { return Ok(has_new_damage) };
        let from = if is_first { args.first(&held, waited) } else { None };
        let mut records = Forward::new(&log, from.unwrap_or(held.start), args.skip_lost)?;
        let ended = follow_directory(&mut records, &directory, printer, &stop);
        has_new_damage |= records.has_new_damage;
        if ended? == Ended::Asked {
            return Ok(has_new_damage);
        }
        say(
            printer,
            &format!("{} was removed or replaced; continuing with the new one", args.dir.display()),
        )?;
        is_first = false;
    }
}

/// A log that is followed, as it was found.
struct Opened {
    directory: OpenDirectory,
    log: LogReader,
    held: Range<u64>,
    waited: Waited,
}

/// Opens the log in `dir` once there is one. `None` if the command should end before.
fn open_log(dir: &Path, printer: &Printer, stop: &StopRequest) -> anyhow::Result<Option<Opened>> {
    loop {
        let waited = wait_for_log(dir, &printer.output, stop)?;
        if waited == Waited::ToTheEnd {
            return Ok(None);
        }
        let directory = OpenDirectory::open(dir)?;
        let log = LogReader::open(dir)?;
        if !directory.is_replaced() {
            return Ok(Some(Opened { held: log.held()?, directory, log, waited }));
        }
    }
}

/// Why nothing more is printed of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ended {
    /// There are enough records, somebody said so, or nobody reads them any more.
    Asked,
    /// Its name leads to another log now, or nowhere.
    Replaced,
}

/// The first pause after a record is short, so that a steady stream is seen at once; an idle one costs little.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// A directory is removed file by file, and looks damaged meanwhile. An error counts if it is still there after this time.
const REMOVAL_TIME: Duration = Duration::from_secs(2);

fn follow_directory(
    records: &mut Forward<'_>,
    directory: &OpenDirectory,
    printer: &mut Printer,
    stop: &StopRequest,
) -> anyhow::Result<Ended> {
    let (mut pause, mut is_replaced) = (PAUSE_MIN, false);
    while printer.left > 0 && !stop.is_made() {
        match records.print_next(printer) {
            Ok(true) => pause = PAUSE_MIN,
            // Only now: before it was replaced, there may have come more.
            Ok(false) if is_replaced => return Ok(Ended::Replaced),
            Ok(false) => {
                printer.output.flush().context(output::CANNOT_WRITE)?;
                if !output::sleep_while_read(&printer.output, stop, pause).context(output::CANNOT_WRITE)? {
                    return Ok(Ended::Asked);
                }
                pause = (pause * 2).min(PAUSE_MAX);
                is_replaced = directory.is_replaced();
            }
            Err(error) if goes_away(&error, directory) => return Ok(Ended::Replaced),
            Err(error) => return Err(error),
        }
    }
    Ok(Ended::Asked)
}

/// Whether the reason of an error is that the log is removed or replaced. It waits to see that.
fn goes_away(error: &anyhow::Error, directory: &OpenDirectory) -> bool {
    let (dir, begun) = (directory.path(), Instant::now());
    let error = error.chain().find_map(|cause| cause.downcast_ref());
    if matches!(error, Some(Error::Gone { path } | Error::NotFound { path, .. }) if path == dir) {
        return true;
    }
    while !directory.is_replaced() && !is_vacant(dir).unwrap_or(false) {
        // Only the engine's errors come from the directory.
        if error.is_none() || begun.elapsed() > REMOVAL_TIME {
            return false;
        }
        std::thread::sleep(PAUSE_MAX);
    }
    true
}

/// Says something on standard error, on a terminal after the records before it.
fn say(printer: &mut Printer, what: &str) -> anyhow::Result<()> {
    printer.output.flush().context(output::CANNOT_WRITE)?;
    let _closed = writeln!(io::stderr(), "lsfs: {what}");
    Ok(())
}

/// How often a record may be looked for while its segment is replaced or removed.
const LOOKS_MAX: u32 = 20;

/// Prints records in order. It passes over those that are purged meanwhile, and names them.
struct Forward<'a> {
    log: &'a LogReader,
    records: Box<dyn LogRecords>,
    /// Index of the next record.
    next: u64,
    /// With --skip-lost. Without it the first loss is an error.
    skip_lost: bool,
    /// Damage was met that no repair has named.
    has_new_damage: bool,
}

impl<'a> Forward<'a> {
    fn new(log: &'a LogReader, next: u64, skip_lost: bool) -> anyhow::Result<Forward<'a>> {
        if let (LogReader::Mapped(_), true) = (log, skip_lost) {
            return Err(WrongUsage("--skip-lost is for record streams, and this is a log".to_string()).into());
        }
        Ok(Forward { log, records: log.from(next)?, next, skip_lost, has_new_damage: false })
    }

    /// Prints the next record. Returns `false` if there is none yet.
    fn print_next(&mut self, printer: &mut Printer) -> anyhow::Result<bool> {
        let mut looks = 0;
        loop {
            let error = match self.records.next_record() {
                Ok(None) => return Ok(false),
                Ok(Some(record)) => {
                    self.next = record.index + 1;
                    printer.print(record.index, record.type_code, &record.payload)?;
                    return Ok(true);
                }
                Err(error) => error,
            };
            looks += 1;
            let first = self.log.held()?.start;
            if self.next < first {
                let purged = records_in_words(self.next, first);
                say(printer, &format!("purged before they were read: {purged}"))?;
                self.next = first;
            } else if !matches!(error, Error::Gone { .. }) || looks == LOOKS_MAX {
                self.next = self.pass_loss(error, printer)?;
            }
            self.records = self.log.from(self.next)?;
        }
    }

    /// Names the loss that the error tells of, and returns the record to read on from.
    fn pass_loss(&mut self, error: Error, printer: &mut Printer) -> anyhow::Result<u64> {
        let LogReader::Stream(reader) = self.log else { return Err(error.into()) };
        let damage = match error {
            Error::Corrupt(damage) if self.skip_lost => damage,
            error => return Err(read_error(reader, self.next, error)),
        };
        // Records before the damaged one may have been left out.
        let index = damage.records.as_ref().map_or(self.next, |records| records.start.max(self.next));
        let mut named = reader.lost_ranges()?.into_iter();
        let (next, said) = match named.find(|lost| lost.contains(&index)) {
            Some(lost) => {
                (lost.end, format!("lost, as a repair found: {}", records_in_words(index, lost.end)))
            }
            None => {
                self.has_new_damage = true;
                // A record whose payload cannot be decompressed may count as intact there.
                let next = lsfs::next_intact(&Env::default(), reader.dir(), index)?.max(index + 1);
                let damage = Corruption { records: Some(index..next), ..*damage };
                (next, Damage::from(&damage).to_string())
            }
        };
        say(printer, &said)?;
        Ok(next)
    }
}

/// A record is lost, and later ones are not.
#[derive(Debug, thiserror::Error)]
#[error("{source}; to read on after the loss: --from {next}, or --skip-lost for every loss")]
struct RecordLost {
    source: Error,
    next: u64,
}

/// The error of reading record `index`. After damage it says where reading can go on.
fn read_error(reader: &Reader, index: u64, error: Error) -> anyhow::Error {
    if error.is_corruption()
        && let Ok(next) = lsfs::next_intact(&Env::default(), reader.dir(), index)
        && reader.bounds().is_ok_and(|held| (index + 1..held.end).contains(&next))
    {
        return RecordLost { source: error, next }.into();
    }
    error.into()
}

struct Printer {
    output: Output,
    json: bool,
    /// Records that may still be printed.
    left: u64,
}

/// A record as JSON.
#[derive(Serialize)]
struct RecordLine<'a> {
    index: u64,
    #[serde(rename = "type")]
    type_code: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
}

impl Printer {
    fn print(&mut self, index: u64, type_code: u64, payload: &[u8]) -> anyhow::Result<()> {
        self.left -= 1;
        let written = if self.json {
            self.write_json(index, type_code, payload)
        } else {
            let written = shown(&mut self.output).write_all(payload);
            written.and_then(|()| self.output.write_all(b"\n"))
        };
        written.context(output::CANNOT_WRITE)
    }

    fn write_json(&mut self, index: u64, type_code: u64, payload: &[u8]) -> std::io::Result<()> {
        let text = std::str::from_utf8(payload).ok();
        let payload_base64 = text.is_none().then(|| STANDARD.encode(payload));
        serde_json::to_writer(
            shown(&mut self.output),
            &RecordLine { index, type_code, payload: text, payload_base64 },
        )?;
        self.output.write_all(b"\n")
    }
}
