//! Where reading begins, as people write it.

use std::str::FromStr;

use jiff::civil::{DateTime, Time};
use jiff::{Timestamp, ZonedDateTime};
use proglog_kafka::client::Start;
use proglog_server::observers::milliseconds;

/// `beginning`, `end`, an offset, a number before the end, or a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StartArg(pub(super) Start);

impl FromStr for StartArg {
    type Err = String;

    fn from_str(text: &str) -> Result<StartArg, String> {
        let start = match text {
            "beginning" => Start::Beginning,
            "end" => Start::End,
            _ => match text.parse::<i64>() {
                Ok(count) if text.starts_with('-') => Start::Last(count.saturating_neg()),
                Ok(offset) => Start::Offset(offset),
                Err(_) => Start::Time(time_of(text, &ZonedDateTime::now())?),
            },
        };
        Ok(StartArg(start))
    }
}

/// Milliseconds since 1970 of a time: a moment, the last time that a clock has shown this, or how long ago.
fn time_of(text: &str, now: &ZonedDateTime) -> Result<i64, String> {
    if let Ok(timestamp) = text.parse::<Timestamp>() {
        return Ok(timestamp.as_millisecond());
    }
    let local = match (text.parse::<DateTime>(), text.parse::<Time>()) {
        // As a local time it would parse also if nobody knows its zone, and be hours off.
        (Ok(_), _) if text.contains('[') => {
            return text.parse::<ZonedDateTime>().map(|zoned| zoned.timestamp().as_millisecond()).map_err(
                |error| format!("{error}; install tzdata, or give the offset: 2026-01-31T11:40+02:00"),
            );
        }
        (Ok(date_time), _) => Some(date_time),
        (_, Ok(_)) if text.contains(['+', '-', 'Z', 'z', '[']) => {
            return Err("a time with a zone needs a date: 2026-01-31T11:40+02:00".to_string());
        }
        (_, Ok(time)) if time > now.time() => {
            let yesterday = now.date().yesterday().map_err(|error| error.to_string())?;
            Some(yesterday.to_datetime(time))
        }
        (_, Ok(time)) => Some(now.date().to_datetime(time)),
        _ => None,
    };
    if let Some(local) = local {
        let zoned = local.to_zoned_datetime(now.time_zone().clone());
        return zoned.map(|zoned| zoned.timestamp().as_millisecond()).map_err(|error| error.to_string());
    }
    match milliseconds(text) {
        // `15m ago` is negative already.
        Some(ago) => Ok(now.timestamp().as_millisecond() - ago.abs() as i64),
        None => {
            Err("expected beginning, end, an offset, -N for the last N records, or a time such as 11:40, \
                       2026-01-31T11:40, 2026-01-31T11:40Z, 15m or 7d (ago)"
                .to_string())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_write_offsets_and_times() {
        for (text, start) in [
            ("beginning", Start::Beginning),
            ("end", Start::End),
            ("7", Start::Offset(7)),
            ("-3", Start::Last(3)),
            ("1970-01-01T00:00:01Z", Start::Time(1000)),
        ] {
            assert_eq!(text.parse(), Ok(StartArg(start)), "{text}");
        }
        assert!("yesterday".parse::<StartArg>().unwrap_err().contains("11:40"));
    }

    #[test]
    fn times_are_of_this_day_and_place() {
        let now: ZonedDateTime = "2026-03-01T12:00:00+01:00[+01:00]".parse().unwrap();
        let midnight: Timestamp = "2026-02-28T23:00:00Z".parse().unwrap();
        for (text, seconds) in [
            ("11:40", 42_000),
            ("12:01", 12 * 3600 + 60 - 24 * 3600),
            ("2026-03-01 00:01", 60),
            ("2026-03-01T00:01-01:00", 2 * 3600 + 60),
            ("2026-03-01T00:01[+00:00]", 3600 + 60),
            ("15m", 42_300),
            ("15m ago", 42_300),
            ("-15m", 42_300),
            ("2h", 36_000),
            ("2d", 43_200 - 2 * 86_400),
            ("1w", 43_200 - 7 * 86_400),
        ] {
            let expected = midnight.as_millisecond() + 1000 * seconds;
            assert_eq!(time_of(text, &now), Ok(expected), "{text}");
        }
        assert!(time_of("11:40+02:00", &now).unwrap_err().contains("needs a date"));
        assert!(time_of("2026-03-01T00:01[Mars/Olympus]", &now).unwrap_err().contains("give the offset"));
        // A machine without tzdata knows no zone by its name.
        let in_utc = jiff::tz::db().get("UTC").ok().map(|_| midnight.as_millisecond() + 3_660_000);
        assert_eq!(time_of("2026-03-01T00:01[UTC]", &now).ok(), in_utc);
    }
}
