//! Splits a table into rows and cells.

use anyhow::ensure;
use csv_core::{ReadRecordResult, ReaderBuilder};

use super::args::Quoting;
use super::{bad, grow};

const CELLS_MAX: usize = 1 << 16;
/// A stray quote is recognised only if its line and the next fit into this.
const LOOKAHEAD_BYTES: usize = 1 << 20;

pub(super) struct Rows {
    reader: csv_core::Reader,
    delimiter: u8,
    /// Between tabs, spreadsheets quote cells and databases do not, so each row decides unless `--quoting` does.
    guesses_quoting: bool,
    /// The number of cells in the header, once it is known.
    pub(super) header_width: Option<usize>,
    /// The cells without their quotes, and where each ends.
    text: Vec<u8>,
    ends: Vec<usize>,
    /// How much of the input, of `text` and of `ends` the unfinished row has taken.
    taken: (usize, usize, usize),
}

pub(super) struct Row<'a> {
    /// Its bytes in the input, with the first of its line end.
    pub(super) length: usize,
    pub(super) text: &'a [u8],
    ends: &'a [usize],
    pub(super) is_well_quoted: bool,
    /// A quote that would have joined the next line to this one was kept as a character.
    pub(super) has_stray_quote: bool,
}

impl Row<'_> {
    pub(super) fn width(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn cell(&self, number: usize) -> &[u8] {
        &self.text[number.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[number]]
    }

    pub(super) fn cells(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.width()).map(|number| self.cell(number))
    }

    /// Whether quotes were removed from its cells.
    pub(super) fn was_quoted(&self) -> bool {
        self.text.len() + self.width() != self.length
    }

    /// Whether quoting the cells again gives the input. The reader accepts anything, so a stray quote would join rows or vanish.
    fn fits(&self, raw: &[u8]) -> bool {
        let after = |at: usize, cell: &[u8]| match raw.get(at)? {
            b'"' => {
                let closing = at + 1 + cell.len() + memchr::memchr_iter(b'"', cell).count();
                (raw.get(closing) == Some(&b'"')).then_some(closing + 2)
            }
            _ => Some(at + cell.len() + 1),
        };
        !self.was_quoted() || self.cells().try_fold(0, after) == Some(raw.len())
    }
}

/// How many line ends come before the next row.
pub(super) fn line_ends(bytes: &[u8]) -> usize {
    bytes.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count()
}

/// Splits off the first line if it is complete. The rest begins with the next line that is not empty.
fn split_line(input: &[u8]) -> Option<(&[u8], &[u8])> {
    let (line, rest) = input.split_at(memchr::memchr2(b'\n', b'\r', input)?);
    Some((line, &rest[line_ends(rest)..]))
}

fn has_doubled_quote(line: &[u8]) -> bool {
    memchr::memmem::find(line, b"\"\"").is_some()
}

/// Whether the first two lines would each be a row of this width if quotes meant nothing. The last line of the input needs no second one.
pub(super) fn are_separate_rows(input: &[u8], delimiter: u8, width: usize, has_ended: bool) -> bool {
    let is_row = |line: &[u8]| memchr::memchr_iter(delimiter, line).count() + 1 == width;
    let Some((first, rest)) = split_line(&input[..input.len().min(LOOKAHEAD_BYTES)]) else { return false };
    let is_followed = split_line(rest).map_or(has_ended && rest.is_empty(), |(second, _)| is_row(second));
    width > 1 && is_followed && is_row(first)
}

impl Rows {
    pub(super) fn new(delimiter: u8, quoting: Option<Quoting>) -> Rows {
        let mut rows = Rows {
            reader: ReaderBuilder::new().delimiter(delimiter).quoting(quoting != Some(Quoting::None)).build(),
            delimiter,
            guesses_quoting: delimiter == b'\t' && quoting.is_none(),
            header_width: None,
            text: vec![0; 1024],
            ends: vec![0; 64],
            taken: (0, 0, 0),
        };
        rows.restart();
        rows
    }

    /// Discards the unfinished row.
    fn restart(&mut self) {
        self.taken = (0, 0, 0);
        self.reader.reset();
        // In its first input it would drop another byte-order mark, which the lengths of cells do not show.
        self.reader.read_record(b"\n", &mut [0], &mut [0]);
    }

    /// The row with which the input begins. If it is not whole, the next call must have it again.
    pub(super) fn next(&mut self, input: &[u8], has_ended: bool) -> anyhow::Result<Option<Row<'_>>> {
        let is_complete = self.advance(input)?;
        let (length, written, ended) = self.taken;
        if let Some(width) = self.header_width.filter(|_| self.guesses_quoting)
            && (!is_complete || written + ended != length)
            && are_separate_rows(&input[..length], self.delimiter, width, has_ended && !is_complete)
            && let Some((line, rest)) = split_line(input)
            // An indented line, as in a stack trace, continues a cell.
            && !rest.starts_with(b"\t")
            // A doubled quote shows that the writer quotes cells.
            && ![line, split_line(rest).map_or(rest, |(second, _)| second)].into_iter().any(has_doubled_quote)
        {
            self.restart();
            return Ok(Some(Row { has_stray_quote: true, ..self.split_unquoted(line) }));
        }
        if !is_complete {
            return Ok(None);
        }
        self.taken = (0, 0, 0);
        let line = &input[..length - 1];
        let is_well_quoted = self.row(length, written, ended).fits(&input[..length]);
        if !is_well_quoted
            && self.guesses_quoting
            && split_line(line).is_none()
            && memchr::memchr_iter(self.delimiter, line).count() < CELLS_MAX
        {
            return Ok(Some(self.split_unquoted(line)));
        }
        Ok(Some(Row { is_well_quoted, ..self.row(length, written, ended) }))
    }

    /// Reads on in the current row, and returns whether it is complete.
    fn advance(&mut self, input: &[u8]) -> anyhow::Result<bool> {
        while self.taken.0 < input.len() {
            let (read, written, ended) = self.taken;
            let (result, more_read, more_written, more_ended) =
                self.reader.read_record(&input[read..], &mut self.text[written..], &mut self.ends[ended..]);
            self.taken = (read + more_read, written + more_written, ended + more_ended);
            match result {
                ReadRecordResult::Record => return Ok(true),
                // The cells are never longer than the input.
                ReadRecordResult::OutputFull => {
                    let length = (2 * self.text.len()).min(input.len()) + 1;
                    grow(&mut self.text, length, u64::MAX);
                }
                ReadRecordResult::OutputEndsFull => {
                    ensure!(self.ends.len() < CELLS_MAX, bad(format!("it has more than {CELLS_MAX} cells")));
                    self.ends.resize(2 * self.ends.len(), 0);
                }
                ReadRecordResult::InputEmpty | ReadRecordResult::End => break,
            }
        }
        Ok(false)
    }

    fn row(&self, length: usize, written: usize, ended: usize) -> Row<'_> {
        let (text, ends) = (&self.text[..written], &self.ends[..ended]);
        Row { length, text, ends, is_well_quoted: true, has_stray_quote: false }
    }

    /// Splits a line at each delimiter, and keeps its quotes.
    fn split_unquoted(&mut self, line: &[u8]) -> Row<'_> {
        self.text.clear();
        self.ends.clear();
        for cell in line.split(|byte| *byte == self.delimiter) {
            self.text.extend(cell);
            self.ends.push(self.text.len());
        }
        self.row(line.len() + 1, self.text.len(), self.ends.len())
    }
}
