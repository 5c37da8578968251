//! Parses the ISO 8601 durations that Java's `Duration.parse` accepts: days, hours, minutes and seconds.

use std::time::Duration;

const SECOND: i128 = 1_000_000_000;

/// `None` also for a negative duration, and for one whose milliseconds exceed an `i64`.
pub(super) fn parse_duration(text: &str) -> Option<Duration> {
    let text = text.to_ascii_uppercase();
    let (sign, text) = split_sign(&text);
    let fields = text.strip_prefix('P').filter(|fields| !fields.is_empty() && !fields.ends_with('T'))?;
    let (date, time) = fields.split_once('T').unwrap_or((fields, ""));
    let nanos = sum(date, &[('D', 86_400)])? + sum(time, &[('H', 3600), ('M', 60), ('S', 1)])?;
    let millis = i64::try_from(u128::try_from(sign * nanos).ok()? / 1_000_000).ok()?;
    Some(Duration::from_millis(millis as u64))
}

fn split_sign(text: &str) -> (i128, &str) {
    text.strip_prefix('-').map_or((1, text.strip_prefix('+').unwrap_or(text)), |rest| (-1, rest))
}

/// The nanoseconds of fields that come in the order of their `units`.
fn sum(mut fields: &str, units: &[(char, i128)]) -> Option<i128> {
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let mut nanos = 0;
    for (unit, seconds) in units {
        let Some((number, rest)) = fields.split_once(*unit) else { continue };
        let (sign, number) = split_sign(number);
        let (whole, fraction) =
            number.split_once(['.', ',']).filter(|_| *unit == 'S').unwrap_or((number, ""));
        if !digits(whole) || !digits(fraction) || fraction.len() > 9 {
            return None;
        }
        let (whole, fraction) = (whole.parse::<i64>().ok()?, format!("{fraction:0<9}").parse::<i128>().ok()?);
        nanos += sign * (i128::from(whole) * seconds * SECOND + fraction);
        fields = rest;
    }
    fields.is_empty().then_some(nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_java() {
        for (text, millis) in [
            ("PT0S", 0),
            ("P2D", 172_800_000),
            ("p1dt2h3m4.5s", 93_784_500),
            ("PT1,25S", 1250),
            ("+PT1.S", 1000),
            ("PT1H-1M", 3_540_000),
            ("-PT-1S", 1000),
        ] {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(millis)), "{text}");
        }
        let huge = format!("P{}D", i64::MAX);
        for text in
            ["", "P", "PT", "P1DT", "1H", "P1H", "P1W", "PT1M1H", "PT1.5H", "PT.5S", "-PT1S", "PT--1S", &huge]
        {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }

    #[test]
    fn fuzz_durations() {
        lsfs_proof::fuzz_target(&["P1DT2H3M4.5S", "-PT-9223372036854775807S"], |input| {
            if let Some(duration) = parse_duration(&String::from_utf8_lossy(input)) {
                let printed = format!("PT{}.{:03}S", duration.as_secs(), duration.subsec_millis());
                assert_eq!(parse_duration(&printed), Some(duration));
            }
        });
    }
}
