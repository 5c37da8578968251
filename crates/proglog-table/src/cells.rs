//! One JSON value as the cell of a column. A conversion returns `None` rather than another value.

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::civil::{Date, DateTime};
use jiff::fmt::temporal::Pieces;
use proglog_schema::{ColumnType, PRECISION_MAX, Spelling};

const EPOCH: DateTime = Date::constant(1970, 1, 1).at(0, 0, 0, 0);
const DAY_MICROS: i64 = 86_400_000_000;
/// A double has all integers with so many digits.
const EXACT_DIGITS: usize = 15;

#[derive(Clone, Copy)]
pub(crate) struct Cell<'a> {
    /// Valid JSON, and not `null`.
    pub(crate) json: &'a [u8],
    pub(crate) spelling: Spelling,
    /// Whether quotes make no difference, since a user or a schema has said what the value means.
    pub(crate) is_loose: bool,
}

fn is_integer(number: &[u8]) -> bool {
    number.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'+'))
}

/// The type of a new column: that of most of its first values, and for numbers the one that holds them all.
pub(crate) fn infer<'a>(values: impl Iterator<Item = &'a [u8]>) -> ColumnType {
    let (mut votes, mut number) = ([0; 4], ColumnType::Long);
    for json in values {
        let vote = match json[0] {
            b'"' => 0,
            b't' | b'f' => 1,
            b'{' | b'[' => 2,
            _ => 3,
        };
        votes[vote] += 1;
        let cell = Cell { json, spelling: Spelling::Json, is_loose: false };
        if vote == 3 && !is_integer(json) {
            number = ColumnType::Double;
        } else if vote == 3 && number == ColumnType::Long && cell.long().is_none() {
            number = ColumnType::Decimal(PRECISION_MAX, 0);
        }
    }
    let types = [ColumnType::String, ColumnType::Boolean, ColumnType::Json, number];
    types[(0..types.len()).max_by_key(|at| votes[*at]).expect("there are types")]
}

impl<'a> Cell<'a> {
    fn quoted(self) -> Option<&'a [u8]> {
        self.json.strip_prefix(b"\"")?.strip_suffix(b"\"")
    }

    fn bare_bytes(self) -> &'a [u8] {
        self.quoted().filter(|_| self.is_loose).map_or(self.json, <[u8]>::trim_ascii)
    }

    fn bare(self) -> Option<&'a str> {
        str::from_utf8(self.bare_bytes()).ok()
    }

    /// An empty cell of a CSV file.
    pub(crate) fn is_blank(self) -> bool {
        self.bare_bytes().is_empty()
    }

    pub(crate) fn boolean(self) -> Option<bool> {
        let word = self.bare_bytes();
        let is_true = word.eq_ignore_ascii_case(b"true");
        (is_true || word.eq_ignore_ascii_case(b"false")).then_some(is_true)
    }

    pub(crate) fn long(self) -> Option<i64> {
        if self.json.len() <= EXACT_DIGITS && self.json.iter().all(u8::is_ascii_digit) {
            return Some(self.json.iter().fold(0, |number, digit| 10 * number + i64::from(digit - b'0')));
        }
        self.bare()?.parse().ok().or_else(|| self.decimal(PRECISION_MAX, 0)?.try_into().ok())
    }

    /// A fraction is rounded, as all readers of JSON do, but an integer is not.
    pub(crate) fn double(self) -> Option<f64> {
        let text = self.bare()?;
        let number: f64 = text.parse().ok()?;
        let is_right = match number.is_finite() {
            true if text.len() > EXACT_DIGITS && is_integer(text.as_bytes()) => {
                format!("{number:.0}") == text
            }
            true => true,
            false => !text.contains(|it: char| it.is_ascii_digit()),
        };
        is_right.then_some(number)
    }

    /// The number times ten to the power of `scale`.
    pub(crate) fn decimal(self, precision: u8, scale: u8) -> Option<i128> {
        let text = self.bare()?;
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (digits, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        if whole.is_empty() && fraction.is_empty() {
            return None;
        }
        let fraction = fraction.trim_end_matches('0');
        let append =
            |number: i128, digit: char| number.checked_mul(10)?.checked_add(digit.to_digit(10)?.into());
        let number = whole.chars().chain(fraction.chars()).try_fold(0, append)?;
        let shift = i32::from(exponent.parse::<i16>().ok()?) + i32::from(scale) - fraction.len() as i32;
        let factor = 10i128.checked_pow(shift.unsigned_abs())?;
        let number = if shift < 0 {
            (number % factor == 0).then(|| number / factor)
        } else {
            number.checked_mul(factor)
        }?;
        (number < 10i128.pow(precision.into())).then_some(if text.starts_with('-') {
            -number
        } else {
            number
        })
    }

    /// It is UTF-8.
    pub(crate) fn string(self) -> Option<Cow<'a, [u8]>> {
        match self.quoted() {
            Some(text) if !text.contains(&b'\\') => Some(text.into()),
            Some(_) => Some(serde_json::from_slice::<String>(self.json).ok()?.into_bytes().into()),
            None => self.is_loose.then_some(self.json.into()),
        }
    }

    pub(crate) fn binary(self) -> Option<Cow<'a, [u8]>> {
        let text = self.string()?;
        match self.spelling {
            Spelling::Json => self.is_loose.then_some(text),
            Spelling::Protobuf => BASE64_STANDARD.decode(text).ok().map(Cow::from),
            Spelling::Avro | Spelling::AvroMillis => {
                str::from_utf8(&text).ok()?.chars().map(|it| u8::try_from(it).ok()).collect()
            }
        }
    }

    /// Days since 1970.
    pub(crate) fn date(self) -> Option<i32> {
        let of_text =
            || self.micros(ColumnType::Timestamp).filter(|it| it % DAY_MICROS == 0).map(|it| it / DAY_MICROS);
        if self.spelling == Spelling::Avro { self.long() } else { of_text() }?.try_into().ok()
    }

    /// Microseconds since 1970, or for a time since midnight.
    pub(crate) fn micros(self, of: ColumnType) -> Option<i64> {
        let micros = match self.spelling {
            Spelling::Avro => self.long()?,
            Spelling::AvroMillis => self.long()?.checked_mul(1000)?,
            Spelling::Json | Spelling::Protobuf => {
                let (text, day) = (self.string()?, if of == ColumnType::Time { "1970-01-01T" } else { "" });
                let text = [day.as_bytes(), text.trim_ascii()].concat();
                let pieces = Pieces::parse(&text)
                    .ok()
                    .filter(|it| it.offset().is_some() == (of == ColumnType::Timestamptz))?;
                let local =
                    pieces.date().to_datetime(pieces.time().unwrap_or_default()).duration_since(EPOCH);
                local.as_nanos().div_euclid(1000) as i64
                    - pieces.to_numeric_offset().map_or(0, |it| i64::from(it.seconds())) * 1_000_000
            }
        };
        (of != ColumnType::Time || (0..DAY_MICROS).contains(&micros)).then_some(micros)
    }
}
