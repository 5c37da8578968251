//! Where reading begins, as people write it.

use std::collections::BTreeMap;
use std::str::FromStr;

use jiff::ZonedDateTime;
use lsfs_terminal::time::{is_beginning, is_end, moment};
use proglog_kafka::client::{Client, ClientError, Start};

use super::exit::WrongUsage;

/// `beginning`, `end`, an offset, a number before the end, or a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StartArg(pub(super) Start);

impl FromStr for StartArg {
    type Err = String;

    fn from_str(text: &str) -> Result<StartArg, String> {
        let text = text.trim();
        let start = match text {
            _ if is_beginning(text) => Start::Beginning,
            _ if is_end(text) => Start::End,
            _ => match text.parse::<i64>() {
                Ok(count) if text.starts_with('-') => Start::Last(count.saturating_neg()),
                Ok(offset) => Start::Offset(offset),
                Err(_) => Start::Time(time_of(text, &ZonedDateTime::now())?),
            },
        };
        Ok(StartArg(start))
    }
}

fn time_of(text: &str, now: &ZonedDateTime) -> Result<i64, String> {
    const EXPECTED: &str = "expected beginning, end, an offset, -N for the last N offsets, or a time such as 11:40, \
        2026-01-31T11:40, '31 Jan 2026 11:40 +01:00', @UNIX_TIME, 15m or 7d (ago; m is minutes, and there are no months)";
    moment(text, now)?.ok_or_else(|| EXPECTED.to_string())
}

/// Whether a reader's offset outside the log means the nearest end, as in release `fa46388`. Trimming never clamps.
pub(super) fn clamps_offsets() -> bool {
    lsfs_terminal::variables::is_on("PROGLOG_CLAMP_OFFSETS")
}

impl StartArg {
    /// Refuses an offset after the ends of all these partitions. Mostly it is a time.
    pub(super) fn check_against(
        self,
        topic: &str,
        ends: impl Iterator<Item = i64>,
    ) -> Result<(), WrongUsage> {
        match (self.0, ends.max()) {
            (Start::Offset(offset), Some(end)) if offset > end => {
                let unix =
                    if offset >= 1_000_000_000 { format!("@{offset}") } else { "@UNIX_TIME".to_string() };
                Err(WrongUsage(format!(
                    "{topic} ends at offset {end}, before {offset}; a time is written as {unix}, 2026-01-31T11:40 or 15m, and the end as `end`"
                )))
            }
            _ => Ok(()),
        }
    }

    /// The same for a topic, or one of its partitions. Whoever reads it next hears if it is not there.
    pub(super) async fn check(self, client: &Client, topic: &str, only: Option<i32>) -> anyhow::Result<()> {
        if clamps_offsets() || !matches!(self.0, Start::Offset(1..)) {
            return Ok(());
        }
        match offsets(client, topic, only, Start::End).await {
            Err(error) if error.is_not_found() => Ok(()),
            ends => Ok(self.check_against(topic, ends?.into_values())?),
        }
    }
}

/// The offset of a position in each partition, or in one.
pub(super) async fn offsets(
    client: &Client,
    topic: &str,
    only: Option<i32>,
    start: Start,
) -> Result<BTreeMap<i32, i64>, ClientError> {
    let consumer = match only {
        Some(partition) => client.partition_consumer(topic, partition, start).await?,
        None => client.consumer(topic, start).await?,
    };
    Ok(consumer.positions().clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_write_offsets_and_times() {
        for (text, start) in [
            ("beginning", Start::Beginning),
            ("end", Start::End),
            ("EARLIEST", Start::Beginning),
            (" Latest", Start::End),
            ("@1798430000", Start::Time(1_798_430_000_000)),
            ("s@1798430000001", Start::Time(1_798_430_000_001)),
            ("7", Start::Offset(7)),
            ("-3", Start::Last(3)),
            ("1970-01-01T00:00:01Z", Start::Time(1000)),
        ] {
            assert_eq!(text.parse(), Ok(StartArg(start)), "{text}");
        }
        assert!("soon".parse::<StartArg>().unwrap_err().contains("11:40"));
    }

    #[test]
    fn times_are_of_this_day_and_place() {
        let now: ZonedDateTime = "2026-03-01T12:00:00+01:00[+01:00]".parse().unwrap();
        let midnight: jiff::Timestamp = "2026-02-28T23:00:00Z".parse().unwrap();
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
            ("2H", 36_000),
            ("0.5D", 0),
            ("PT15M", 42_300),
            ("9:00", 32_400),
            ("Today", 0),
            ("yesterday at 11 PM", -3600),
            ("2026/3/1", 0),
            ("01.03.2026 00:01", 60),
            ("2/28/2026 11:59:00 PM", -60),
            ("28/02/2026", -86_400),
            ("March 1st, 2026 12:01am", 60),
            ("1 Mar 2026, 00:01:00", 60),
            ("2026-03-01 00:01:00 UTC", 3660),
            ("2026-03-01t00:01z", 3660),
            ("2026-03-01 00:01:00,000", 60),
            ("2026-03-01 00:01 GMT+1", 60),
            ("Sun, 01 Mar 2026 00:01:00 -0100", 7260),
            ("Sun Mar  1 00:01:00 UTC 2026", 3660),
            ("01/Mar/2026:00:01:00 +0000", 3660),
            ("2d", 43_200 - 2 * 86_400),
            ("1w", 43_200 - 7 * 86_400),
        ] {
            let expected = midnight.as_millisecond() + 1000 * seconds;
            assert_eq!(time_of(text, &now), Ok(expected), "{text}");
        }
        for (text, cause) in [
            ("01/02/2026", "ambiguous"),
            ("6M", "months"),
            ("30 Feb 2026", "there is no"),
            ("2026-03-01 00:01 CST", "+01:00"),
            ("@1798430000000000", "milliseconds"),
        ] {
            assert!(time_of(text, &now).unwrap_err().contains(cause), "{text}");
        }
        assert!(time_of("11:40+02:00", &now).unwrap_err().contains("needs a date"));
        assert!(time_of("2026-03-01T00:01[Mars/Olympus]", &now).unwrap_err().contains("give the offset"));
        // A machine without tzdata knows no zone by its name.
        let in_utc = jiff::tz::db().get("UTC").ok().map(|_| midnight.as_millisecond() + 3_660_000);
        assert_eq!(time_of("2026-03-01T00:01[UTC]", &now).ok(), in_utc);
    }

    #[test]
    fn fuzz_start_arguments() {
        let seeds = ["end", "42", "-10", "15m", "@1700000000", "2026-01-31T11:40"];
        lsfs_proof::fuzz_target(&seeds, |input| {
            let text = String::from_utf8_lossy(input);
            if let Ok(StartArg(Start::Offset(number) | Start::Last(number))) = text.parse::<StartArg>() {
                assert_eq!(text.trim().parse::<i64>().map(i64::saturating_abs), Ok(number));
            }
        });
    }
}
