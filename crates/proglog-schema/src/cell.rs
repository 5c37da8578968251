//! How databases and spreadsheets write values into the cells of an export.

use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::document::read;

/// The JSON that a cell stands for, where no string is expected.
pub(crate) fn of_cell(cell: &str) -> String {
    match cell.trim() {
        "" => "null".to_string(),
        word if word.eq_ignore_ascii_case("true") || word.eq_ignore_ascii_case("false") => {
            word.to_lowercase()
        }
        text if read::<&RawValue>(text).is_ok() => text.to_string(),
        text => number_of(text).unwrap_or_else(|| Value::from(text).to_string()),
    }
}

/// A number such as `.5`, `+7` or `007`, as JSON writes it.
pub(crate) fn number_of(text: &str) -> Option<String> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (mantissa, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let are_digits = |text: &str| text.bytes().all(|letter| letter.is_ascii_digit());
    let power = exponent.get(1..).map(|power| power.strip_prefix(['-', '+']).unwrap_or(power));
    let is_number = whole.len() + fraction.len() > 0
        && are_digits(whole)
        && are_digits(fraction)
        && power.is_none_or(|power| !power.is_empty() && are_digits(power));
    let sign = if text.starts_with('-') { "-" } else { "" };
    let point = if fraction.is_empty() { "" } else { "." };
    is_number.then(|| format!("{sign}{:0>1}{point}{fraction}{exponent}", whole.trim_start_matches('0')))
}

pub(crate) fn boolean_of(cell: &str) -> Option<bool> {
    match cell.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "f" | "no" | "n" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// The JSON string for a floating-point number that is not finite.
pub(crate) fn non_finite_of(cell: &str) -> Option<&'static str> {
    match cell.trim().to_ascii_lowercase().as_str() {
        "nan" => Some(r#""NaN""#),
        "inf" | "+inf" | "infinity" | "+infinity" => Some(r#""Infinity""#),
        "-inf" | "-infinity" => Some(r#""-Infinity""#),
        _ => None,
    }
}

/// The bytes of PostgreSQL's `\xdeadbeef`.
pub(crate) fn bytea_of(cell: &str) -> Option<Vec<u8>> {
    let digits =
        cell.strip_prefix(r"\x")?.chars().map(|digit| digit.to_digit(16)).collect::<Option<Vec<_>>>()?;
    let (pairs, []) = digits.as_chunks() else { return None };
    Some(pairs.iter().map(|[high, low]| (high << 4 | low) as u8).collect())
}

/// Whether a cell is SQL's null. That holds only in a field which cannot take it as text.
pub(crate) fn is_null_marker(cell: &str) -> bool {
    matches!(cell.trim(), "NULL" | "null" | r"\N")
}

/// Rewrites `2026/01/31 11:40:00 +0100` and `2026-01-31 11:40:00 UTC` to ISO 8601.
pub(crate) fn iso_8601(text: &str) -> String {
    let mut text = text.replace(" UTC", "+00:00").replace(" +", "+").replace(" -", "-");
    // A spreadsheet writes an hour with one digit.
    let hour = text.find(' ').map_or(0, |space| space + 1);
    if text.as_bytes().get(hour + 1) == Some(&b':') {
        text.insert(hour, '0');
    }
    match text.as_bytes() {
        [_, _, _, _, b'/', _, _, b'/', ..] => text.replacen('/', "-", 2),
        _ => text,
    }
}

/// The time in UTC for a text with a zone. Unlike a `jiff::Timestamp`, it reaches the end of the year 9999.
pub(crate) fn utc_of(text: &str) -> Option<DateTime> {
    let text = iso_8601(text);
    let pieces = Pieces::parse(&text).ok()?;
    let offset = SignedDuration::from_secs(pieces.to_numeric_offset()?.seconds().into());
    pieces.date().to_datetime(pieces.time()?).checked_sub(offset).ok()
}
