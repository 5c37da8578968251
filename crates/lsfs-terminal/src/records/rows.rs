//! Splits a table into rows and cells.

use anyhow::ensure;
use csv_core::{ReadRecordResult, ReaderBuilder};

use super::bad;

const CELLS_MAX: usize = 1 << 16;

pub(super) struct Rows {
    reader: csv_core::Reader,
    delimiter: u8,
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

    /// Whether quoting the cells again gives the input. The reader accepts anything, so a stray quote would join rows or vanish.
    fn fits(&self, raw: &[u8]) -> bool {
        let after = |at: usize, cell: &[u8]| match raw.get(at)? {
            b'"' => {
                let closing = at + 1 + cell.len() + memchr::memchr_iter(b'"', cell).count();
                (raw.get(closing) == Some(&b'"')).then_some(closing + 2)
            }
            _ => Some(at + cell.len() + 1),
        };
        self.text.len() + self.width() == raw.len() || self.cells().try_fold(0, after) == Some(raw.len())
    }
}

/// How many line ends come before the next row.
pub(super) fn line_ends(bytes: &[u8]) -> usize {
    bytes.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count()
}

impl Rows {
    pub(super) fn new(delimiter: u8) -> Rows {
        let mut reader = ReaderBuilder::new().delimiter(delimiter).build();
        // In its first input it would drop another byte-order mark, which the lengths of cells do not show.
        reader.read_record(b"\n", &mut [0], &mut [0]);
        Rows { reader, delimiter, text: vec![0; 1024], ends: vec![0; 64], taken: (0, 0, 0) }
    }

    /// The row with which the input begins. If it is not whole, the next call must have it again.
    pub(super) fn next(&mut self, input: &[u8]) -> anyhow::Result<Option<Row<'_>>> {
        while self.taken.0 < input.len() {
            let (read, written, ended) = self.taken;
            let (result, more_read, more_written, more_ended) =
                self.reader.read_record(&input[read..], &mut self.text[written..], &mut self.ends[ended..]);
            self.taken = (read + more_read, written + more_written, ended + more_ended);
            match result {
                ReadRecordResult::Record => return Ok(Some(self.finish(input))),
                ReadRecordResult::OutputFull => self.text.resize(2 * self.text.len(), 0),
                ReadRecordResult::OutputEndsFull => {
                    ensure!(self.ends.len() < CELLS_MAX, bad(format!("it has more than {CELLS_MAX} cells")));
                    self.ends.resize(2 * self.ends.len(), 0);
                }
                ReadRecordResult::InputEmpty | ReadRecordResult::End => break,
            }
        }
        Ok(None)
    }

    fn finish(&mut self, input: &[u8]) -> Row<'_> {
        let (length, mut written, mut ended) = std::mem::take(&mut self.taken);
        let row =
            Row { length, text: &self.text[..written], ends: &self.ends[..ended], is_well_quoted: true };
        let (mut is_well_quoted, line) = (row.fits(&input[..length]), &input[..length - 1]);
        // Between tabs, spreadsheets quote cells, and databases do not.
        if !is_well_quoted && self.delimiter == b'\t' && memchr::memchr2(b'\n', b'\r', line).is_none() {
            (self.text, self.ends) = (Vec::new(), Vec::new());
            for cell in line.split(|byte| *byte == b'\t') {
                self.text.extend(cell);
                self.ends.push(self.text.len());
            }
            (is_well_quoted, written, ended) = (true, self.text.len(), self.ends.len());
        }
        Row { length, text: &self.text[..written], ends: &self.ends[..ended], is_well_quoted }
    }
}
