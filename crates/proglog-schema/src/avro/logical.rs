//! The logical types whose values people write in another way than Avro stores them.

use std::ops::Range;

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use num_bigint::{BigInt, Sign};
use serde_json::Value;
use uuid::Uuid;

use crate::cell::{iso_8601, number_of, utc_of};
use crate::walk::{Outcome, require};

const DIGITS_MAX: usize = 1000;
const DAY_NANOS: i128 = 86_400_000_000_000;
/// From 1980 to 2070. A count outside these is probably in another unit, or digits such as 260131 or a spreadsheet's day number.
const PLAUSIBLE_DAYS: Range<i128> = 3652..36_525;
/// A spreadsheet's number for the first day of 1970.
const SPREADSHEET_1970: i128 = 25_569;
/// The years 1 to 9999. Python's deserializers fail on others.
const VALID_DAYS: Range<i128> = -719_162..2_932_897;
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

#[derive(Clone, Copy)]
pub(super) enum Logical {
    Decimal(Decimal),
    Clock(Clock),
    Uuid,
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
        let (name, unit) =
            name.rsplit_once('-').filter(|(name, _)| name.contains("time")).unwrap_or((name, ""));
        let unit =
            ["nanos", "micros", "millis"].iter().position(|it| *it == unit).map(|at| 1000u32.pow(at as u32));
        Some(Logical::Clock(match (name, schema["type"].as_str()?) {
            ("decimal", "bytes" | "fixed") => {
                let precision = schema["precision"].as_u64()? as usize;
                let scale = schema["scale"].as_u64().unwrap_or(0) as usize;
                let is_valid = (scale.max(1)..=DIGITS_MAX).contains(&precision);
                return is_valid.then_some(Logical::Decimal(Decimal { precision, scale }));
            }
            ("uuid", "string") => return Some(Logical::Uuid),
            ("uuid", "fixed") if schema["size"] == 16 => return Some(Logical::Uuid),
            ("date", "int") => Clock::Date,
            ("time", "int" | "long") => Clock::Time(unit?),
            ("timestamp", "long") => Clock::Timestamp(unit?),
            ("local-timestamp", "long") => Clock::LocalTimestamp(unit?),
            _ => return None,
        }))
    }
}

pub(super) fn uuid_of(text: &str) -> Outcome<Uuid> {
    Uuid::try_parse(text).map_err(|_| format!("expected a uuid, found \"{text:.60}\""))
}

impl Clock {
    /// Its unit in nanoseconds, and an example of its text.
    fn unit_and_example(self) -> (i128, &'static str) {
        match self {
            Clock::Date => (DAY_NANOS, "2026-01-31"),
            Clock::Time(unit) => (unit.into(), "11:40:00"),
            Clock::Timestamp(unit) => (unit.into(), "2026-01-31T11:40:00Z"),
            Clock::LocalTimestamp(unit) => (unit.into(), "2026-01-31T11:40:00"),
        }
    }

    /// The number for a text in ISO 8601.
    pub(super) fn count(self, text: &str) -> Outcome<i64> {
        let (unit, example) = self.unit_and_example();
        let time = match self {
            Clock::Date | Clock::LocalTimestamp(_) => iso_8601(text).parse().ok(),
            Clock::Time(_) => iso_8601(text).parse().ok().map(|time: Time| EPOCH.date().to_datetime(time)),
            Clock::Timestamp(_) => utc_of(text),
        };
        let zone = if matches!(self, Clock::Timestamp(_)) { ", with its zone" } else { "" };
        let time: DateTime = time
            .ok_or_else(|| format!("expected a number or a text like {example}{zone}, found {text:.60}"))?;
        let nanos = time.duration_since(EPOCH).as_nanos();
        require!(nanos % unit == 0, "{text:.60} is more precise than the unit of its type");
        i64::try_from(nanos / unit).map_err(|_| format!("{text:.60} is out of the range of its type"))
    }

    pub(super) fn check_range(self, count: i64) -> Outcome {
        let (unit, example) = self.unit_and_example();
        let (days, expected) = match self {
            Clock::Time(_) => (0..1, "a time of day"),
            _ => (VALID_DAYS, "in the years 1 to 9999"),
        };
        require!(
            days.contains(&(i128::from(count) * unit).div_euclid(DAY_NANOS)),
            "{count} is not {expected} as a count of its type's unit; write it like {example}"
        );
        Ok(())
    }

    /// Refuses a number in a cell that is likelier to be a spreadsheet's serial date, or to have another unit.
    pub(super) fn check_cell(self, count: i64) -> Outcome {
        let (unit, example) = self.unit_and_example();
        let days = (i128::from(count) * unit).div_euclid(DAY_NANOS);
        let is_ambiguous = match self {
            Clock::Time(_) => false,
            Clock::Date => days >= SPREADSHEET_1970,
            _ => days >= PLAUSIBLE_DAYS.end || count > 0 && days < 365,
        };
        require!(
            !is_ambiguous,
            "{count} is ambiguous: as a count of its type's unit, it is {}; write it like {example}",
            self.meaning(count)
        );
        Ok(())
    }

    fn meaning(self, count: i64) -> String {
        let seconds = (i128::from(count) * self.unit_and_example().0).div_euclid(1_000_000_000);
        let time = i64::try_from(seconds).ok().and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
        match (self, time.map(|time| Offset::UTC.to_datetime(time))) {
            (_, None) => "at the end of the calendar or beyond".to_string(),
            (Clock::Time(_), Some(time)) => time.time().to_string(),
            (_, Some(time)) => format!("on {}", time.date()),
        }
    }

    /// A warning if `json`, which is stored as `count`, loses a part or was probably meant otherwise.
    pub(super) fn warning(self, json: &str, count: i64) -> Option<String> {
        if let Some(text) = json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
            let text = &iso_8601(text);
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
        let (unit, example) = self.unit_and_example();
        let days = i128::from(count) * unit / DAY_NANOS;
        let is_plausible = match self {
            // Smaller numbers can be digits such as 114000, or seconds.
            Clock::Time(_) => count > 235_959,
            _ => PLAUSIBLE_DAYS.contains(&days),
        };
        (count != 0 && !is_plausible).then(|| {
            let meaning = self.meaning(count);
            format!("{json:.60} is stored as a count of its type's unit, which is {meaning}; otherwise write it like {example}")
        })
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
        let unscaled = number_of(text).and_then(|json| {
            let json = json.trim_start_matches('-');
            let (mantissa, power) = json.split_once(['e', 'E']).unwrap_or((json, "0"));
            let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
            let all = format!("{whole}{fraction}");
            let (significant, power) = (all.trim_matches('0'), i64::from(power.parse::<i32>().ok()?));
            if significant.is_empty() {
                return Some("0".to_string());
            }
            let trailing = all.len() - all.trim_end_matches('0').len();
            let zeros = usize::try_from((scale + trailing) as i64 - fraction.len() as i64 + power).ok()?;
            (significant.len() + zeros <= precision).then(|| format!("{significant}{}", "0".repeat(zeros)))
        });
        let Some(unscaled) = unscaled.filter(|_| size <= DIGITS_MAX) else {
            return Err(format!(
                "expected a decimal of at most {precision} digits, {scale} of them after the point, found {text:.60}"
            ));
        };
        let number: BigInt = unscaled.parse().expect("it has only digits");
        let number = if text.starts_with('-') { -number } else { number };
        let (bytes, filler) =
            (number.to_signed_bytes_be(), if number.sign() == Sign::Minus { 0xff } else { 0 });
        Ok([vec![filler; size.saturating_sub(bytes.len())], bytes].concat())
    }
}
