//! The logical types whose values people write in another way than Avro stores them.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::Offset;
use num_bigint::{BigInt, Sign};
use serde_json::Value;

use crate::walk::{Outcome, require};

const DIGITS_MAX: usize = 1000;
const DAY_NANOS: i128 = 86_400_000_000_000;

#[derive(Clone, Copy)]
pub(super) enum Logical {
    Decimal(Decimal),
    Clock(Clock),
}

#[derive(Clone, Copy)]
pub(super) struct Decimal {
    pub(super) precision: usize,
    pub(super) scale: usize,
}

/// What a number counts, with its unit in nanoseconds.
#[derive(Clone, Copy)]
pub(super) enum Clock {
    Date,
    Time(u32),
    Timestamp(u32),
    LocalTimestamp(u32),
}

impl Logical {
    /// One that is unknown or invalid is ignored, as the specification asks.
    pub(super) fn of(schema: &Value) -> Option<Logical> {
        let name = schema["logicalType"].as_str()?;
        let (name, unit) = name.rsplit_once('-').unwrap_or((name, ""));
        let unit =
            ["nanos", "micros", "millis"].iter().position(|it| *it == unit).map(|at| 1000u32.pow(at as u32));
        Some(Logical::Clock(match (name, schema["type"].as_str()?) {
            ("decimal", "bytes" | "fixed") => {
                let precision = schema["precision"].as_u64()? as usize;
                let scale = schema["scale"].as_u64().unwrap_or(0) as usize;
                let is_valid = (scale.max(1)..=DIGITS_MAX).contains(&precision);
                return is_valid.then_some(Logical::Decimal(Decimal { precision, scale }));
            }
            ("date", "int") => Clock::Date,
            ("time", "int" | "long") => Clock::Time(unit?),
            ("timestamp", "long") => Clock::Timestamp(unit?),
            ("local-timestamp", "long") => Clock::LocalTimestamp(unit?),
            _ => return None,
        }))
    }
}

impl Clock {
    /// The number for a text in ISO 8601.
    pub(super) fn count(self, text: &str) -> Outcome<i64> {
        let since_1970 = |time: DateTime| Offset::UTC.to_timestamp(time).map(|time| time.as_nanosecond());
        let (nanos, unit, example) = match self {
            Clock::Date => (text.parse().and_then(since_1970), DAY_NANOS, "2026-01-31"),
            Clock::Time(unit) => {
                let on_first_day = |time: Time| since_1970(Date::constant(1970, 1, 1).to_datetime(time));
                (text.parse().and_then(on_first_day), unit.into(), "11:40:00")
            }
            Clock::Timestamp(unit) => (
                text.parse().map(jiff::Timestamp::as_nanosecond),
                unit.into(),
                "2026-01-31T11:40:00Z, with its zone",
            ),
            Clock::LocalTimestamp(unit) => {
                (text.parse().and_then(since_1970), unit.into(), "2026-01-31T11:40:00")
            }
        };
        let nanos =
            nanos.map_err(|_| format!("expected a number or a text like {example}, found {text:.60}"))?;
        require!(nanos % unit == 0, "{text:.60} is more precise than the unit of its type");
        i64::try_from(nanos / unit).map_err(|_| format!("{text:.60} is out of the range of its type"))
    }
}

impl Decimal {
    pub(super) fn text_of(self, bytes: &[u8]) -> Outcome<String> {
        require!(bytes.len() <= DIGITS_MAX, "a decimal has more than {DIGITS_MAX} bytes");
        let number = BigInt::from_signed_bytes_be(bytes);
        let mut digits = format!("{:0width$}", number.magnitude(), width = self.scale + 1);
        if self.scale > 0 {
            digits.insert(digits.len() - self.scale, '.');
        }
        Ok(if number.sign() == Sign::Minus { format!("-{digits}") } else { digits })
    }

    /// At least `size` bytes. It never rounds.
    pub(super) fn bytes_of(self, text: &str, size: usize) -> Outcome<Vec<u8>> {
        let Decimal { precision, scale } = self;
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let is_number =
            !whole.is_empty() && whole.chars().chain(fraction.chars()).all(|it| it.is_ascii_digit());
        let (whole, fraction) = (whole.trim_start_matches('0'), fraction.trim_end_matches('0'));
        require!(
            is_number && fraction.len() <= scale && whole.len() + scale <= precision && size <= DIGITS_MAX,
            "expected a decimal of at most {precision} digits, {scale} of them after the point, found {text:.60}"
        );
        let number: BigInt = format!("0{whole}{fraction:0<scale$}").parse().expect("it has only digits");
        let number = if text.starts_with('-') { -number } else { number };
        let (bytes, filler) =
            (number.to_signed_bytes_be(), if number.sign() == Sign::Minus { 0xff } else { 0 });
        Ok([vec![filler; size.saturating_sub(bytes.len())], bytes].concat())
    }
}
