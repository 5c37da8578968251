//! One JSON value as the cell of a column. A conversion returns `None` rather than another value.

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::civil::{Date, DateTime};
use jiff::fmt::temporal::Pieces;
use proglog_schema::{ColumnType, PRECISION_MAX, Spelling};
use serde::Deserialize;

const EPOCH: DateTime = Date::constant(1970, 1, 1).at(0, 0, 0, 0);
const DAY_MICROS: i64 = 86_400_000_000;
/// A double has all integers with so many digits.
pub(crate) const EXACT_DIGITS: usize = 15;
/// The end of the year 9999. Readers fail on later years.
pub(crate) const MILLIS_MAX: u64 = 253_402_214_400_000;
/// Fewer digits in quotes may be a date such as `20260131`, or seconds.
const EPOCH_DIGITS_MIN: usize = 12;

#[derive(Clone, Copy)]
pub(crate) struct Cell<'a> {
    /// Valid JSON, and not `null`.
    pub(crate) json: &'a str,
    pub(crate) spelling: Spelling,
    /// Whether quotes make no difference, since a user or a schema has said what the value means.
    pub(crate) is_loose: bool,
}

pub(crate) fn is_integer(number: &str) -> bool {
    number.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'+'))
}

/// A decimal of Kafka Connect as a JSON number.
fn scaled(unscaled: &[u8], scale: i16) -> Option<String> {
    let mut bytes = [if *unscaled.first()? >= 0x80 { 0xff } else { 0 }; 16];
    bytes[16usize.checked_sub(unscaled.len())?..].copy_from_slice(unscaled);
    Some(format!("{}e{}", i128::from_be_bytes(bytes), -i32::from(scale)))
}

#[derive(Deserialize)]
struct VariableScale<'a> {
    scale: i16,
    #[serde(borrow)]
    value: &'a serde_json::value::RawValue,
}

impl<'a> Cell<'a> {
    pub(crate) fn plain(json: &'a str) -> Cell<'a> {
        Cell { json, spelling: Spelling::Json, is_loose: false }
    }

    fn quoted(self) -> Option<&'a str> {
        self.json.strip_prefix('"')?.strip_suffix('"')
    }

    /// The value without the quotes or the encoding that hide a number.
    fn bare(self) -> Cow<'a, str> {
        let bare = || self.quoted().filter(|_| self.is_loose).map_or(self.json, str::trim_ascii).into();
        self.encoded_decimal().map_or_else(bare, Cow::from)
    }

    fn encoded_decimal(self) -> Option<String> {
        match self.spelling {
            Spelling::Unscaled(scale) => {
                scaled(&BASE64_STANDARD.decode(self.quoted().and(self.text())?.as_ref()).ok()?, scale)
            }
            Spelling::VariableScale { is_latin1 } => {
                let VariableScale { scale, value } = serde_json::from_str(self.json).ok()?;
                let spelling = if is_latin1 { Spelling::Latin1 } else { Spelling::Base64 };
                scaled(&Cell { json: value.get(), spelling, ..self }.binary()?, scale)
            }
            _ => None,
        }
    }

    /// An empty cell of a CSV file.
    pub(crate) fn is_blank(self) -> bool {
        self.bare().is_empty()
    }

    pub(crate) fn boolean(self) -> Option<bool> {
        if matches!(self.json, "true" | "false") {
            return Some(self.json == "true");
        }
        let word = self.bare();
        let is_true = word.eq_ignore_ascii_case("true");
        (is_true || word.eq_ignore_ascii_case("false")).then_some(is_true)
    }

    pub(crate) fn long(self) -> Option<i64> {
        if self.json.len() <= EXACT_DIGITS && self.json.bytes().all(|byte| byte.is_ascii_digit()) {
            return Some(self.json.bytes().fold(0, |number, digit| 10 * number + i64::from(digit - b'0')));
        }
        // Protobuf reads a bool as an integer.
        let of_boolean = || self.boolean().filter(|_| self.spelling == Spelling::Quoted).map(i64::from);
        self.bare()
            .parse()
            .ok()
            .or_else(|| self.decimal(PRECISION_MAX, 0)?.try_into().ok())
            .or_else(of_boolean)
    }

    /// A fraction is rounded, as all readers of JSON do, but an integer is not.
    pub(crate) fn double(self) -> Option<f64> {
        let text = self.bare();
        let number: f64 = text.parse().ok()?;
        let is_right = match number.is_finite() {
            true if text.len() > EXACT_DIGITS && is_integer(&text) => format!("{number:.0}") == text,
            true => true,
            false => !text.contains(|it: char| it.is_ascii_digit()),
        };
        is_right.then_some(number)
    }

    /// The number times ten to the power of `scale`.
    pub(crate) fn decimal(self, precision: u8, scale: u8) -> Option<i128> {
        let text = self.bare();
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(&text);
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

    /// The characters of a string, and the JSON text of any other value.
    fn text(self) -> Option<Cow<'a, str>> {
        match self.quoted() {
            Some(text) if !text.as_bytes().contains(&b'\\') => Some(text.into()),
            Some(_) => serde_json::from_str::<String>(self.json).ok().map(Cow::from),
            None => Some(self.json.into()),
        }
    }

    #[inline]
    pub(crate) fn string(self) -> Option<Cow<'a, [u8]>> {
        // A search for one byte in a short string costs more than this sum.
        let has_escape = |text: &str| text.bytes().fold(false, |found, byte| found | (byte == b'\\'));
        if let Some(text) = self.quoted().filter(|text| self.spelling == Spelling::Json && !has_escape(text))
        {
            return Some(text.as_bytes().into());
        }
        Some(match self.encoded_decimal().map(Cow::from).or_else(|| self.text())? {
            Cow::Borrowed(text) => text.as_bytes().into(),
            Cow::Owned(text) => text.into_bytes().into(),
        })
    }

    pub(crate) fn binary(self) -> Option<Cow<'a, [u8]>> {
        match self.spelling {
            Spelling::Base64 => BASE64_STANDARD.decode(self.text()?.as_ref()).ok().map(Cow::from),
            Spelling::Latin1 => self.text()?.chars().map(|it| u8::try_from(it).ok()).collect(),
            _ => self.string().filter(|_| self.is_loose),
        }
    }

    /// Days since 1970.
    pub(crate) fn date(self) -> Option<i32> {
        let micros = match self.spelling {
            Spelling::Days => return self.long()?.try_into().ok(),
            Spelling::Millis | Spelling::Micros => self.micros(ColumnType::Timestamp),
            _ => self.iso_micros(ColumnType::Timestamp),
        };
        (micros.filter(|it| it % DAY_MICROS == 0)? / DAY_MICROS).try_into().ok()
    }

    /// Microseconds since 1970, or for a time since midnight. A number that is no date of ISO 8601 counts milliseconds.
    pub(crate) fn micros(self, of: ColumnType) -> Option<i64> {
        let micros = match self.spelling {
            Spelling::Days => self.long()?.checked_mul(DAY_MICROS)?,
            Spelling::Millis => self.long()?.checked_mul(1000)?,
            Spelling::Micros => self.long()?,
            _ => self.iso_micros(of).or_else(|| self.epoch_millis().map(|ms| ms * 1000))?,
        };
        (of != ColumnType::Time || (0..DAY_MICROS).contains(&micros)).then_some(micros)
    }

    fn epoch_millis(self) -> Option<i64> {
        let is_number = self.is_loose && self.quoted().is_none_or(|text| text.len() >= EPOCH_DIGITS_MIN);
        self.bare().parse().ok().filter(|ms: &i64| is_number && ms.unsigned_abs() <= MILLIS_MAX)
    }

    fn iso_micros(self, of: ColumnType) -> Option<i64> {
        let day = if of == ColumnType::Time { "1970-01-01T" } else { "" };
        let text =
            [day, self.text().filter(|_| self.is_loose || self.quoted().is_some())?.trim_ascii()].concat();
        let pieces = Pieces::parse(&text)
            .ok()
            .filter(|it| it.offset().is_some() == (of == ColumnType::Timestamptz))?;
        let local = pieces.date().to_datetime(pieces.time().unwrap_or_default()).duration_since(EPOCH);
        let zone_seconds = pieces.to_numeric_offset().map_or(0, |it| i64::from(it.seconds()));
        Some(local.as_nanos().div_euclid(1000) as i64 - zone_seconds * 1_000_000)
    }
}
