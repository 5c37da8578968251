//! Splits JSON objects and arrays. Their values stay text, so nesting takes no stack and numbers keep their digits.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// A name, which is empty in an array, and a value.
pub(crate) type Member<'a> = (Cow<'a, str>, &'a str);

/// Replaces `members` with those of an object. Each value is a part of `json`.
pub(crate) fn split_object<'a>(
    json: &'a str,
    most: usize,
    members: &mut Vec<Member<'a>>,
) -> Result<(), String> {
    if !json.trim_ascii_start().starts_with('{') {
        return Err("the value is not a JSON object".to_string());
    }
    split(json, most, members)
}

/// The same for an object or an array.
pub(crate) fn split<'a>(json: &'a str, most: usize, members: &mut Vec<Member<'a>>) -> Result<(), String> {
    members.clear();
    if (Scanner { json, at: 0 }).split(most, members).is_none() {
        return split_by_serde(json, most, members);
    }
    debug_assert!(
        {
            let mut expected = Vec::new();
            split_by_serde(json, most, &mut expected).is_ok() && expected == *members
        },
        "serde_json reads this differently: {json}"
    );
    Ok(())
}

fn split_by_serde<'a>(json: &'a str, most: usize, members: &mut Vec<Member<'a>>) -> Result<(), String> {
    members.clear();
    let mut reader = serde_json::Deserializer::from_str(json);
    let read = reader.deserialize_any(Splitter { members, most }).and_then(|()| reader.end());
    read.map_err(|error| match error.is_data() {
        true if json.starts_with('[') => format!("the value has more than {most} elements"),
        true => format!("the value has more than {most} fields"),
        false => format!("the value is invalid JSON: {error}"),
    })
}

/// Whether a valid object or array has a value that is not null.
pub(crate) fn has_content(json: &str) -> bool {
    if !json.contains("null") {
        return !json[1..json.len() - 1].trim_ascii().is_empty();
    }
    let (mut members, most) = (Vec::new(), 100_000);
    split(json, most, &mut members).is_err() || members.iter().any(|(_, value)| *value != "null")
}

/// Reads plain names, strings and numbers several times as fast as serde_json, which gets the rest and words all errors.
struct Scanner<'a> {
    json: &'a str,
    at: usize,
}

impl<'a> Scanner<'a> {
    /// `None` if the text is invalid, or a name has an escape.
    fn split(mut self, most: usize, members: &mut Vec<Member<'a>>) -> Option<()> {
        let closing = match self.next_token()? {
            b'{' => b'}',
            b'[' => b']',
            _ => return None,
        };
        loop {
            let mut name = "";
            if closing == b'}' {
                let from = (self.next_token()? == b'"').then_some(self.at)?;
                self.skip_plain_string()?;
                name = self.json.get(from..self.at - 1)?;
                (self.next_token()? == b':').then_some(())?;
            }
            let value = self.value().filter(|_| members.len() < most)?;
            members.push((name.into(), value));
            match self.next_token()? {
                b',' => {}
                last => return (last == closing && self.next_token().is_none()).then_some(()),
            }
        }
    }

    /// Takes the next byte that is no white space.
    #[inline(always)]
    fn next_token(&mut self) -> Option<u8> {
        loop {
            let byte = *self.json.as_bytes().get(self.at)?;
            self.at += 1;
            if !matches!(byte, b' ' | b'\t' | b'\n' | b'\r') {
                return Some(byte);
            }
        }
    }

    #[inline(always)]
    fn value(&mut self) -> Option<&'a str> {
        let (first, from) = (self.next_token()?, self.at - 1);
        let plain = match first {
            b'"' => self.skip_plain_string(),
            b'0'..=b'9' => self.skip_plain_number(first),
            b't' => self.skip(b"rue"),
            b'f' => self.skip(b"alse"),
            b'n' => self.skip(b"ull"),
            _ => None,
        };
        if plain.is_none() {
            let mut reader = serde_json::Deserializer::from_str(self.json.get(from..)?);
            self.at = from + <&RawValue>::deserialize(&mut reader).ok()?.get().len();
        }
        self.json.get(from..self.at)
    }

    #[inline(always)]
    fn skip<const N: usize>(&mut self, expected: &[u8; N]) -> Option<()> {
        (self.json.as_bytes().get(self.at..)?.first_chunk() == Some(expected)).then(|| self.at += N)
    }

    /// Skips the rest of a string without escapes, eight bytes at a time.
    #[inline(always)]
    fn skip_plain_string(&mut self) -> Option<()> {
        const ONES: u64 = u64::MAX / 255;
        // Only its lowest bit is exact, since a borrow may set those above it.
        let below = |word: u64, limit: u8| word.wrapping_sub(ONES * u64::from(limit)) & !word & ONES << 7;
        let equal = |word: u64, byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
        let bytes = self.json.as_bytes();
        while let Some(word) = bytes.get(self.at..)?.first_chunk().map(|it| u64::from_le_bytes(*it)) {
            let special = equal(word, b'"') | equal(word, b'\\') | below(word, b' ');
            self.at += special.trailing_zeros() as usize / 8;
            if special != 0 {
                return self.skip(b"\"");
            }
        }
        self.at += bytes[self.at..].iter().position(|byte| matches!(byte, b'"' | b'\\' | ..b' '))?;
        self.skip(b"\"")
    }

    /// Skips the rest of a number without a sign or an exponent.
    #[inline(always)]
    fn skip_plain_number(&mut self, first: u8) -> Option<()> {
        if first != b'0' {
            self.skip_digits();
        }
        if self.skip(b".").is_some() && self.skip_digits() == 0 {
            return None;
        }
        (!matches!(self.json.as_bytes().get(self.at)?, b'e' | b'E')).then_some(())
    }

    #[inline(always)]
    fn skip_digits(&mut self) -> usize {
        let digits = self.json.as_bytes()[self.at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.at += digits;
        digits
    }
}

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

struct Splitter<'a, 'b> {
    members: &'b mut Vec<Member<'a>>,
    most: usize,
}

impl<'a> Splitter<'a, '_> {
    fn push<E: Error>(&mut self, name: Cow<'a, str>, value: &'a RawValue) -> Result<(), E> {
        if self.members.len() == self.most {
            return Err(E::invalid_length(self.most + 1, self));
        }
        self.members.push((name, value.get()));
        Ok(())
    }
}

impl<'a> Visitor<'a> for Splitter<'a, '_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some((Name(name), value)) = map.next_entry()? {
            self.push(name, value)?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut elements: A) -> Result<(), A::Error> {
        while let Some(value) = elements.next_element()? {
            self.push("".into(), value)?;
        }
        Ok(())
    }
}
