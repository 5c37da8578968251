//! The logical types whose values people write in another way than Avro stores them.

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use num_bigint::{BigInt, Sign};
use serde_json::Value;

use crate::walk::{Outcome, require};

const DIGITS_MAX: usize = 1000;
const DAY_NANOS: i128 = 86_400_000_000_000;
/// From 1980 to 2070. A count outside these is probably in another unit, or digits such as 260131 or a spreadsheet's day number.
const PLAUSIBLE_DAYS: std::ops::Range<i128> = 3652..36_525;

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

    /// A warning if `json`, which is stored as `count`, loses a part or was probably meant otherwise.
    pub(super) fn warning(self, json: &str, count: i64) -> Option<String> {
        if let Some(text) = json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
            let is_cut = match self {
                Clock::Timestamp(_) => false,
                Clock::Time(_) => {
                    text.contains(['+', '-', '['])
                        || text.parse::<Date>().is_ok() && text.contains(['T', 't', ' '])
                }
                Clock::Date | Clock::LocalTimestamp(_) => Pieces::parse(text)
                    .is_ok_and(|pieces| pieces.offset().is_some() || pieces.time_zone_annotation().is_some()),
            };
            let part = if matches!(self, Clock::Time(_)) { "date or time zone" } else { "time zone" };
            return is_cut.then(|| format!("the {part} of {text:.60} is dropped, since its type has none"));
        }
        let (unit, example) = match self {
            Clock::Date => (DAY_NANOS, "2026-01-31"),
            Clock::Time(unit) => (unit.into(), "11:40:00"),
            Clock::Timestamp(unit) => (unit.into(), "2026-01-31T11:40:00Z"),
            Clock::LocalTimestamp(unit) => (unit.into(), "2026-01-31T11:40:00"),
        };
        let nanos = i128::from(count) * unit;
        let is_plausible = match self {
            // Smaller numbers can be digits such as 114000, or seconds.
            Clock::Time(_) => count > 235_959 && nanos < DAY_NANOS,
            _ => PLAUSIBLE_DAYS.contains(&(nanos / DAY_NANOS)),
        };
        if count == 0 || is_plausible {
            return None;
        }
        let seconds = i64::try_from(nanos.div_euclid(1_000_000_000)).ok();
        let meaning = match (self, seconds.and_then(|seconds| jiff::Timestamp::from_second(seconds).ok())) {
            (Clock::Time(_), Some(time)) if (0..DAY_NANOS).contains(&nanos) => {
                Offset::UTC.to_datetime(time).time().to_string()
            }
            (Clock::Time(_), _) | (_, None) => "out of range".to_string(),
            (_, Some(time)) => format!("on {}", Offset::UTC.to_datetime(time).date()),
        };
        Some(format!(
            "{json:.60} is stored as a count of its type's unit, which is {meaning}; otherwise write it like {example}"
        ))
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
