//! Splits JSON into documents: those that follow each other, or the elements of arrays. They keep their text, and so all digits.

use std::borrow::Cow;

use anyhow::ensure;
use serde::de::IgnoredAny;

use super::fields::Meaning;
use super::out::Warning;
use super::{Flow, Format, InputArgs, Out, Parser, bad, export};
use crate::text::{MARK, NEEDS_ENCODING};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Outside,
    /// In an array.
    BeforeElement,
    AfterElement,
}

/// Follows the strings of JSON, a byte at a time.
#[derive(Default)]
struct Quotes {
    is_open: bool,
    is_escaped: bool,
}

impl Quotes {
    /// Whether a string is open after this byte.
    fn pass(&mut self, byte: u8) -> bool {
        self.is_open ^= byte == b'"' && !self.is_escaped;
        self.is_escaped = self.is_open && byte == b'\\' && !self.is_escaped;
        self.is_open
    }
}

/// The search for the end of a document.
#[derive(Default)]
struct Search {
    at: usize,
    depth: usize,
    quotes: Quotes,
    last: Option<u8>,
}

impl Search {
    /// Its length. One that was cut off ends where the next begins, so that a pipe gets the error at once.
    fn length(&mut self, bytes: &[u8], is_element: bool) -> Option<usize> {
        while let Some(&byte) = bytes.get(self.at) {
            let is_quoted = self.quotes.pass(byte);
            match byte {
                b'\n' if is_quoted => return Some(self.at),
                _ if is_quoted => {}
                b'{' if self.depth > 0 && self.last.is_some_and(|last| !b"[,:".contains(&last)) => {
                    return Some(self.at);
                }
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' if self.depth == 1 => return Some(self.at + 1),
                b'}' | b']' if self.depth > 1 => self.depth -= 1,
                b']' | b',' if self.depth == 0 && is_element => return Some(self.at.max(1)),
                b'\n' if self.depth == 0 && !is_element => return Some(self.at),
                _ => {}
            }
            if !byte.is_ascii_whitespace() {
                self.last = Some(byte);
            }
            self.at += 1;
        }
        None
    }
}

pub(super) struct Json<'a> {
    args: &'a InputArgs,
    format: Format,
    place: Place,
    search: Search,
    /// The first document decides.
    meaning: Option<Meaning>,
    has_read_array: bool,
    /// A whole document is held back, since its line may go on.
    awaits_next_byte: bool,
}

impl Json<'_> {
    pub(super) fn new(args: &InputArgs, format: Format) -> Json<'_> {
        Json {
            args,
            format,
            place: Place::Outside,
            search: Search::default(),
            meaning: None,
            has_read_array: false,
            awaits_next_byte: false,
        }
    }

    fn may_be_export(&self) -> bool {
        self.format == Format::Json && !self.args.names_fields() && !self.args.has_no_exports
    }

    fn check_syntax(&self, text: &str, out: &Out<'_>) -> anyhow::Result<()> {
        if let Err(error) = serde_json::from_str::<IgnoredAny>(text) {
            let (reason, later) = (error.to_string(), error.line().saturating_sub(1) as u64);
            let reason = reason.split(" at line ").next().unwrap_or_default();
            let place = if later > 0 {
                format!("in line {}", out.line + later)
            } else {
                format!("at its byte {}", error.column())
            };
            let advice = match (self.meaning, self.format) {
                (None, Format::Json) if self.args.has_no_exports => "; a table needs --input-format csv",
                (None, Format::Json) => {
                    r#"; expected a line like {"key":"k","value":"v"}, or another --input-format, such as csv or text"#
                }
                _ => "",
            };
            return Err(bad(format!("it is not JSON ({reason} {place}){advice}")));
        }
        Ok(())
    }

    /// Takes a document that is valid JSON.
    fn give(&mut self, text: &str, out: &mut Out<'_>) -> anyhow::Result<()> {
        if self.meaning.is_none() && self.format == Format::Jsonl && text.starts_with('[') {
            out.target
                .warn("a whole array is one record; --input-format json-array makes one of each element");
        }
        let text = in_one_line(text);
        let meaning = match self.meaning {
            Some(meaning) => meaning,
            None if self.may_be_export() && export::is_export(&text, out) => Meaning::Export,
            None => Meaning::Value,
        };
        self.meaning.insert(meaning).give(&text, self.args, out)
    }

    /// Takes a document that is not UTF-8.
    fn give_binary(&mut self, document: &[u8], out: &mut Out<'_>) -> anyhow::Result<()> {
        let may_be_export = self.may_be_export() && !matches!(self.meaning, Some(Meaning::Value));
        let given = may_be_export.then(|| export::give_binary(document, out)).flatten();
        self.meaning = self.meaning.or(given.is_some().then_some(Meaning::Export));
        given.unwrap_or_else(|| Err(bad(NEEDS_ENCODING)))
    }

    /// Loads or rejects the document in the first `length` bytes. Returns how many bytes it is done with, or `None` if it needs more.
    fn take(
        &mut self,
        rest: &[u8],
        length: usize,
        flow: Flow,
        out: &mut Out<'_>,
    ) -> anyhow::Result<Option<usize>> {
        // A broken line such as `{"a":1},"b":2}` begins with a valid document, and must be rejected whole.
        if self.place == Place::Outside {
            match rest[length..].iter().find(|byte| !matches!(byte, b' ' | b'\t')) {
                None if flow == Flow::Running => {
                    self.awaits_next_byte = true;
                    return Ok(None);
                }
                Some(&mark @ (b',' | b':' | b'}' | b']')) => {
                    let error = bad(format!("it is not JSON ({:?} follows its end)", char::from(mark)));
                    return self.reject_line(rest, flow, error, out);
                }
                _ => {}
            }
        }
        let document = rest[..length].trim_ascii_end();
        let given = match str::from_utf8(document) {
            Ok(text) => match self.check_syntax(text, out) {
                Ok(()) => self.give(text, out),
                Err(error) => return self.reject_line(rest, flow, error, out),
            },
            // Skipping a string does not check its encoding.
            Err(_) if serde_json::from_slice::<IgnoredAny>(document).is_ok() => {
                self.give_binary(document, out)
            }
            Err(_) => return self.reject_line(rest, flow, bad(NEEDS_ENCODING), out),
        };
        given.or_else(|error| out.reject(document, error)).map(|()| Some(length))
    }

    /// After a syntax error, reading can resume only at the next line of JSON Lines. Inside an array or an indented
    /// document, it would take fragments for records.
    fn reject_line(
        &self,
        rest: &[u8],
        flow: Flow,
        error: anyhow::Error,
        out: &mut Out<'_>,
    ) -> anyhow::Result<Option<usize>> {
        if self.place != Place::Outside || !out.tolerates_errors() {
            return Err(error);
        }
        let Some(end) = memchr::memchr(b'\n', rest) else { return Ok(None) };
        let line = rest[..end].trim_ascii_end();
        match rest.get(end + 1) {
            None if flow != Flow::Ended => Ok(None),
            Some(b' ' | b'\t') => Err(error),
            _ if matches!(line, b"{" | b"[") => Err(error),
            _ => out.reject(line, error).map(|()| Some(end)),
        }
    }
}

fn in_one_line(text: &str) -> Cow<'_, str> {
    if !text.contains(['\n', '\r']) {
        return text.into();
    }
    let (mut quotes, mut line) = (Quotes::default(), String::with_capacity(text.len()));
    line.extend(
        text.chars().filter(|letter| {
            !letter.is_ascii() || quotes.pass(*letter as u8) || !letter.is_ascii_whitespace()
        }),
    );
    line.into()
}

impl Parser for Json<'_> {
    fn parse(&mut self, held: &[u8], flow: Flow, out: &mut Out<'_>) -> anyhow::Result<usize> {
        let mut done = 0;
        self.awaits_next_byte = false;
        while let rest @ [first, ..] = &held[done..] {
            let mut length = 1;
            match (first, self.place) {
                (b' ' | b'\t' | b'\r' | b'\n', _) => {}
                _ if rest.starts_with(MARK) => length = MARK.len(),
                _ if MARK.starts_with(rest) => break,
                (b'[', Place::Outside) if self.format != Format::Jsonl => {
                    if std::mem::replace(&mut self.has_read_array, true) && self.format == Format::Json {
                        out.warn_once(Warning::FlattenedArrays, || {
                            "the elements of several arrays become records; --input-format jsonl keeps each array whole"
                                .into()
                        });
                    }
                    self.place = Place::BeforeElement;
                }
                (b']', Place::BeforeElement | Place::AfterElement) => self.place = Place::Outside,
                (b',', Place::AfterElement) => self.place = Place::BeforeElement,
                (_, Place::AfterElement) => return Err(bad("expected , or ] after an element of the array")),
                (_, Place::Outside) if self.format == Format::JsonArray => {
                    return Err(bad(
                        "it is no JSON array: --input-format jsonl reads other documents, and `jq .NAME` takes an array out of one",
                    ));
                }
                (_, place) => {
                    let is_element = place == Place::BeforeElement;
                    // A number at the end of an open array may have lost digits.
                    let last = (flow == Flow::Ended && !is_element).then_some(rest.len());
                    let Some(found) = self.search.length(rest, is_element).or(last) else { break };
                    self.search = Search::default();
                    let Some(taken) = self.take(rest, found, flow, out)? else { break };
                    length = taken;
                    self.place = if is_element { Place::AfterElement } else { place };
                }
            }
            out.count_lines(b'\n', &rest[..length]);
            done += length;
        }
        ensure!(
            flow != Flow::Ended || self.place == Place::Outside,
            bad("the input ends before the ] of its array: is it cut off?")
        );
        Ok(done)
    }

    fn looks_ahead(&self) -> bool {
        self.awaits_next_byte
    }
}
