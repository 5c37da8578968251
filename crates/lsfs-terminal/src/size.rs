//! Byte sizes as people write them: `64MiB`, `1.5 GiB`, `1G`, `4096`. As in Kubernetes, only units with an `i` are powers of 1024.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer};

/// A number of bytes, read from and shown in words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

const UNITS: [(&str, u64); 10] = [
    ("", 1),
    ("B", 1),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
];

impl FromStr for ByteSize {
    type Err = String;

    fn from_str(text: &str) -> Result<ByteSize, String> {
        let trimmed = text.trim();
        let digits = trimmed.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(trimmed.len());
        let (number, unit) = (&trimmed[..digits], trimmed[digits..].trim_start());
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if whole.is_empty() || fraction.contains('.') || unit.starts_with(',') {
            return Err(
                "expected a number of bytes without separators, such as 4096, 64MiB or 1.5GiB".to_string()
            );
        }
        let is_meant = |name: &str| {
            [name, name.trim_end_matches('B')].iter().any(|name| name.eq_ignore_ascii_case(unit))
        };
        let Some(&(_, factor)) = UNITS.iter().find(|(name, _)| is_meant(name)) else {
            return Err(format!(
                "unknown unit {unit:?}: use B, KiB, MiB, GiB or TiB (powers of 1024) or kB, MB, GB, TB (of 1000)"
            ));
        };
        if factor == 1 && !fraction.is_empty() {
            return Err("only a number with a unit can have a fraction, as 1.5GiB".to_string());
        }
        let part =
            fraction.bytes().rev().fold(0, |part, digit| (part + u64::from(digit - b'0') * factor) / 10);
        let bytes = whole.parse::<u64>().ok().and_then(|whole| whole.checked_mul(factor)?.checked_add(part));
        bytes.map(ByteSize).ok_or_else(|| "more than 2^64 bytes".to_string())
    }
}

/// In configuration files, a size is a text as on the command line, or a number of bytes.
impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ByteSize, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Written {
            Bytes(u64),
            Text(String),
        }
        match Written::deserialize(deserializer)? {
            Written::Bytes(bytes) => Ok(ByteSize(bytes)),
            Written::Text(text) => text.parse().map_err(serde::de::Error::custom),
        }
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let binary = &UNITS[2..6];
        match binary.iter().rev().find(|(_, factor)| self.0 >= *factor) {
            None => write!(f, "{} B", self.0),
            Some((unit, factor)) if self.0.is_multiple_of(*factor) => write!(f, "{} {unit}", self.0 / factor),
            Some((unit, factor)) => write!(f, "{:.1} {unit}", self.0 as f64 / *factor as f64),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_what_people_write() {
        for (text, bytes) in [
            ("0", 0),
            ("4096", 4096),
            ("512B", 512),
            ("64KiB", 64 << 10),
            ("64MiB", 64 << 20),
            (" 1 GiB ", 1 << 30),
            ("2tib", 2 << 40),
            ("10kB", 10_000),
            ("5mb", 5_000_000),
            ("1G", 1_000_000_000),
            ("1Gi", 1 << 30),
            ("1.5 GiB", 1536 << 20),
            ("0.29k", 290),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(text.parse(), Ok(ByteSize(bytes)), "{text:?}");
        }
    }

    #[test]
    fn says_what_would_be_good() {
        for (text, hint) in [
            ("", "a number"),
            ("MiB", "a number"),
            ("-1", "a number"),
            ("1,5GiB", "1.5GiB"),
            ("1.000", "unit"),
            ("64 bananas", "KiB"),
            ("18446744073709551616", "2^64"),
            ("18014398509481984KiB", "2^64"),
        ] {
            let error = text.parse::<ByteSize>().unwrap_err();
            assert!(error.contains(hint), "{text:?}: {error}");
        }
    }

    #[test]
    fn shows_sizes_in_words() {
        for (bytes, text) in
            [(0, "0 B"), (1023, "1023 B"), (1024, "1 KiB"), (1536, "1.5 KiB"), (64 << 20, "64 MiB")]
        {
            assert_eq!(ByteSize(bytes).to_string(), text);
        }
    }
}
