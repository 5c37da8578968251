//! Lengths of time, moments and the ends of a log, as people write them.

use jiff::civil::{DateTime, Time};
use jiff::{Span, SpanRelativeTo, Timestamp, Unit, ZonedDateTime};

const DAY_MS: f64 = 86_400_000.0;
const MONTHS: &str = "january february march april may june july august september october november december";
const WEEKDAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";

/// Whether a word means the first record of a log.
pub fn is_beginning(word: &str) -> bool {
    ["beginning", "begin", "earliest", "oldest", "start", "first", "smallest"]
        .contains(&&*word.trim().to_lowercase())
}

/// Whether a word means the next record that comes.
pub fn is_end(word: &str) -> bool {
    ["end", "latest", "newest", "largest", "now"].contains(&&*word.trim().to_lowercase())
}

/// Milliseconds of a length of time whose days have 24 hours. `None` if it is none, or has months or years, as `6M` may.
pub fn milliseconds(text: &str) -> Option<f64> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(0));
    if unit.split(|letter: char| !letter.is_alphabetic()).next() == Some("M") {
        return None;
    }
    let times = |ms: f64| Some(number.trim().parse::<f64>().ok().filter(|number| number.abs() < 1e6)? * ms);
    match (text.to_lowercase().parse::<Span>(), &*unit.to_lowercase()) {
        (Ok(span), _) => span.total((Unit::Millisecond, SpanRelativeTo::days_are_24_hours())).ok(),
        (_, "d" | "day" | "days") => times(DAY_MS),
        (_, "w" | "week" | "weeks") => times(7.0 * DAY_MS),
        _ => None,
    }
}

/// Milliseconds since 1970 of a moment, of the last time that a clock has shown this, or of so long ago. `None` if it looks like none of these.
pub fn moment(text: &str, now: &ZonedDateTime) -> Result<Option<i64>, String> {
    let text = text.trim();
    if let Some(number) = text.trim_start_matches(['s', 'e']).strip_prefix('@') {
        return match number.parse::<f64>() {
            Ok(seconds @ 0.0..1e11) => Ok(Some((seconds * 1000.0).round() as i64)),
            Ok(ms @ 1e11..1e14) => Ok(Some(ms as i64)),
            _ => Err("expected seconds or milliseconds since 1970 after the @".to_string()),
        };
    }
    let lower = text.to_lowercase();
    let iso = Words::of(&lower, now).map(Words::into_iso).transpose()?.flatten();
    match (of_iso(iso.as_deref().unwrap_or(text), now)?, iso) {
        (Some(ms), _) => Ok(Some(ms)),
        (None, Some(iso)) if iso.contains('T') => Err(format!("there is no {iso}")),
        // `15m ago` is negative already.
        (None, _) => Ok(milliseconds(text).map(|ago| now.timestamp().as_millisecond() - ago.abs() as i64)),
    }
}

fn of_iso(text: &str, now: &ZonedDateTime) -> Result<Option<i64>, String> {
    if let Ok(timestamp) = text.parse::<Timestamp>() {
        return Ok(Some(timestamp.as_millisecond()));
    }
    let local = match (text.parse::<DateTime>(), text.parse::<Time>()) {
        // As a local time it would parse also if nobody knows its zone, and be hours off.
        (Ok(_), _) if text.contains('[') => {
            return text
                .parse::<ZonedDateTime>()
                .map(|zoned| Some(zoned.timestamp().as_millisecond()))
                .map_err(|error| {
                    format!("{error}; install tzdata, or give the offset: 2026-01-31T11:40+02:00")
                });
        }
        (Ok(date_time), _) => date_time,
        (_, Ok(_)) if text.contains(['+', '-', 'Z', 'z', '[']) => {
            return Err("a time with a zone needs a date: 2026-01-31T11:40+02:00".to_string());
        }
        (_, Ok(time)) if time > now.time() => {
            now.date().yesterday().map_err(|error| error.to_string())?.to_datetime(time)
        }
        (_, Ok(time)) => now.date().to_datetime(time),
        _ => return Ok(None),
    };
    let zoned = local.to_zoned_datetime(now.time_zone().clone()).map_err(|error| error.to_string())?;
    Ok(Some(zoned.timestamp().as_millisecond()))
}

/// The parts of a date and a time, which come in many orders.
#[derive(Default)]
struct Words<'a> {
    numbers: Vec<u32>,
    month: Option<u32>,
    has_dots: bool,
    /// The hour, and what follows its colon.
    clock: Option<(u32, &'a str)>,
    zone: Option<&'a str>,
}

fn number_among(names: &str, word: &str) -> Option<u32> {
    (1..)
        .zip(names.split(' '))
        .find(|(_, name)| word.len() >= 3 && name.starts_with(word))
        .map(|(number, _)| number)
}

fn set_once<T>(part: &mut Option<T>, value: T) -> Option<()> {
    part.replace(value).is_none().then_some(())
}

impl<'a> Words<'a> {
    fn of(text: &'a str, now: &ZonedDateTime) -> Option<Words<'a>> {
        let mut words = Words::default();
        text.split(|letter: char| letter.is_whitespace() || letter == ',')
            .try_for_each(|word| words.add(word, now))?;
        Some(words)
    }

    fn add(&mut self, word: &'a str, now: &ZonedDateTime) -> Option<()> {
        let zone = word.trim_start_matches("utc").trim_start_matches("gmt");
        match word {
            "" | "at" => {}
            "utc" | "gmt" | "z" => self.zone = self.zone.or(Some("+00")),
            "today" | "yesterday" => {
                let date = if word == "today" { now.date() } else { now.date().yesterday().ok()? };
                self.numbers.extend([date.year() as u32, date.month() as u32, date.day() as u32]);
            }
            _ if number_among(WEEKDAYS, word).is_some() => {}
            _ if zone.starts_with(['+', '-']) => set_once(&mut self.zone, zone)?,
            _ if word.ends_with("am") || word.ends_with("pm") => {
                self.add_numbers(&word[..word.len() - 2])?;
                let clock = self.clock.or_else(|| Some((self.numbers.pop()?, "00")));
                let (hour, rest) = clock.filter(|(hour, _)| (1..=12).contains(hour))?;
                self.clock = Some((hour % 12 + if word.ends_with("pm") { 12 } else { 0 }, rest));
            }
            _ => self.add_numbers(word)?,
        }
        Some(())
    }

    fn add_numbers(&mut self, word: &'a str) -> Option<()> {
        // Access logs put a colon between the date and the time.
        let (date, clock) = match word.split_once(':') {
            Some((hour, _)) if hour.len() <= 2 => ("", word),
            Some(parts) if word.contains('/') => parts,
            Some(_) => word.split_once('t')?,
            None => (word, ""),
        };
        if !clock.is_empty() {
            let (hour, rest) = clock.split_once(':').filter(|_| !clock.contains('['))?;
            set_once(&mut self.clock, (hour.parse().ok()?, rest))?;
        }
        self.has_dots |= date.contains('.');
        for part in date.split(['-', '/', '.']).filter(|part| !part.is_empty()) {
            let digits =
                ["st", "nd", "rd", "th"].iter().find_map(|end| part.strip_suffix(end)).unwrap_or(part);
            match number_among(MONTHS, part) {
                Some(month) => set_once(&mut self.month, month)?,
                None => self.numbers.push(digits.parse().ok()?),
            }
        }
        Some(())
    }

    fn into_iso(self) -> Result<Option<String>, String> {
        let (hour, rest) = self.clock.unwrap_or((0, "00"));
        let (sign, offset) = self.zone.map_or(("", ""), |zone| zone.split_at(1));
        let time = format!("{hour:02}:{rest}{sign}{}{offset}", if offset.len() == 1 { "0" } else { "" });
        let (year, month, day) = match (&self.numbers[..], self.month) {
            ([], None) => return Ok(self.clock.map(|_| time)),
            (&[year @ 1000..=9999, day] | &[day, year @ 1000..=9999], Some(month))
            | (&[year @ 1000..=9999, month, day], None) => (year, month, day),
            (&[day, month, year @ 1000..=9999], None) if self.has_dots || day > 12 || day == month => {
                (year, month, day)
            }
            (&[month, day @ 13..=31, year @ 1000..=9999], None) => (year, month, day),
            (&[a, b, year @ 1000..=9999], None) => {
                return Err(format!(
                    "day and month are ambiguous: write {year}-{a:02}-{b:02} or {year}-{b:02}-{a:02}"
                ));
            }
            _ => return Ok(None),
        };
        Ok(Some(format!("{year}-{month:02}-{day:02}T{time}")))
    }
}
