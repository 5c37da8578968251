//! How a record is printed: by a template, as JSON, or as a row of CSV.

use std::io::{self, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lsfs_terminal::escape::shown;
use proglog_kafka::client::FetchedRecord;
use proglog_server::filter::Candidate;
use proglog_server::json_line::write_json_line;

use super::schema::Decoded;

/// A part of what is printed of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(Vec<u8>),
    Value,
    Key,
    Offset,
    Topic,
    Partition,
    Timestamp,
    Headers,
}

/// What is printed of each record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Template(Vec<Part>);

impl std::str::FromStr for Template {
    type Err = String;

    fn from_str(text: &str) -> Result<Template, String> {
        let (mut parts, mut rest) = (Vec::new(), text);
        while let Some(first) = rest.chars().next() {
            let (part, length) = match first {
                '{' => {
                    let end = rest.find('}').ok_or("a { has no }; write \\{ for the character itself")?;
                    let part = match &rest[1..end] {
                        "value" => Part::Value,
                        "key" => Part::Key,
                        "offset" => Part::Offset,
                        "topic" => Part::Topic,
                        "partition" => Part::Partition,
                        "timestamp" => Part::Timestamp,
                        "headers" => Part::Headers,
                        other => {
                            return Err(format!(
                                "there is no {{{other}}}, but {{value}}, {{key}}, {{offset}}, {{topic}}, {{partition}}, {{timestamp}} and \
                             {{headers}}"
                            ));
                        }
                    };
                    (part, end + 1)
                }
                '\\' => {
                    let (bytes, length) = unescape(&rest[1..])?;
                    (Part::Text(bytes), 1 + length)
                }
                _ => {
                    let end = rest.find(['{', '\\']).unwrap_or(rest.len());
                    (Part::Text(rest.as_bytes()[..end].to_vec()), end)
                }
            };
            parts.push(part);
            rest = &rest[length..];
        }
        Ok(Template(parts))
    }
}

/// The bytes that the text after a backslash stands for, and the length of that text.
fn unescape(text: &str) -> Result<(Vec<u8>, usize), String> {
    let letter = text.chars().next().ok_or("a \\ at the end stands for nothing")?;
    let number = |digits: std::ops::Range<usize>, radix: u32| {
        text.get(digits)?.chars().try_fold(0, |number, digit| Some(number * radix + digit.to_digit(radix)?))
    };
    let byte = |number: u32| u8::try_from(number).ok().map(|byte| vec![byte]);
    let utf8 = |letter: char| letter.to_string().into_bytes();
    let unescaped = match letter {
        'a' => Some((vec![0x07], 1)),
        'b' => Some((vec![0x08], 1)),
        'e' => Some((vec![0x1B], 1)),
        'f' => Some((vec![0x0C], 1)),
        'n' => Some((vec![b'\n'], 1)),
        'r' => Some((vec![b'\r'], 1)),
        't' => Some((vec![b'\t'], 1)),
        'v' => Some((vec![0x0B], 1)),
        'x' => number(1..3, 16).and_then(byte).zip(Some(3)),
        'u' => number(1..5, 16).and_then(char::from_u32).map(utf8).zip(Some(5)),
        '0'..='3' => number(0..3, 8).and_then(byte).zip(Some(3)).or((letter == '0').then(|| (vec![0], 1))),
        _ if letter.is_alphanumeric() => None,
        _ => Some((utf8(letter), letter.len_utf8())),
    };
    unescaped.ok_or_else(|| {
        format!(r"invalid escape \{letter}: expected \n, \r, \t, \0, \x1f, \037, \u00e9, \{{ or \\")
    })
}

impl Template {
    pub(super) fn has_fields(&self) -> bool {
        self.0.iter().any(|part| !matches!(part, Part::Text(_)))
    }

    /// The template's own text is not escaped.
    pub(super) fn write(&self, topic: &str, record: &FetchedRecord, out: &mut impl Write) -> io::Result<()> {
        for part in &self.0 {
            match part {
                Part::Text(text) => out.write_all(text)?,
                Part::Value => shown(&mut *out).write_all(record.value.as_deref().unwrap_or_default())?,
                Part::Key => shown(&mut *out).write_all(record.key.as_deref().unwrap_or_default())?,
                Part::Offset => write!(out, "{}", record.offset)?,
                Part::Topic => out.write_all(topic.as_bytes())?,
                Part::Partition => write!(out, "{}", record.partition)?,
                Part::Timestamp => write!(out, "{}", record.timestamp)?,
                Part::Headers => {
                    let mut out = shown(&mut *out);
                    for (at, (name, value)) in record.headers.iter().enumerate() {
                        let comma = if at == 0 { "" } else { "," };
                        write!(out, "{comma}{name}=")?;
                        out.write_all(value.as_deref().unwrap_or_default())?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Bytes as text, or in base64 if they are none.
fn text_or_base64(bytes: &[u8]) -> Result<&str, String> {
    std::str::from_utf8(bytes).map_err(|_| STANDARD.encode(bytes))
}

/// The headers as text, and which of them are in base64.
fn headers_of(record: &FetchedRecord) -> (Vec<(&str, Option<String>)>, Vec<usize>) {
    let (mut headers, mut encoded) = (Vec::new(), Vec::new());
    for (at, (name, value)) in record.headers.iter().enumerate() {
        let text = value.as_deref().map(|value| text_or_base64(value).inspect_err(|_| encoded.push(at)));
        headers.push((name.as_str(), text.map(|text| text.map_or_else(|base64| base64, str::to_string))));
    }
    (headers, encoded)
}

pub(super) fn candidate(record: &FetchedRecord) -> Candidate<'_> {
    let FetchedRecord { partition, offset, timestamp, .. } = *record;
    let headers = record.headers.iter().map(|(name, value)| (name.as_bytes(), value.as_deref())).collect();
    let (key, value) = (record.key.as_deref(), record.value.as_deref());
    Candidate { partition, offset, timestamp, key, value, headers }
}

pub(super) fn write_json(
    topic: &str,
    record: &FetchedRecord,
    decoded: &[Decoded; 2],
    out: &mut impl Write,
) -> io::Result<()> {
    let decoded = decoded.each_ref().map(|part| part.as_ref().map(|(id, json)| (*id, json.as_str())));
    write_json_line(topic, &candidate(record), decoded, out)
}

pub(super) const CSV_HEADER: &[u8] = b"partition,offset,timestamp,key,value,headers,base64\n";

/// Writes text so that a spreadsheet takes it for no formula.
pub(super) fn write_cell(text: &str, out: &mut impl Write) -> io::Result<()> {
    let is_formula = text.starts_with(['\t', '\r', '\n'])
        || text
            .trim_start_matches(|letter: char| letter.is_whitespace() || letter.is_control())
            .starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
    let is_number = || text.starts_with('-') && text.parse::<f64>().is_ok_and(f64::is_finite);
    write!(out, "\"{}{}\"", if is_formula && !is_number() { "'" } else { "" }, text.replace('"', "\"\""))
}

pub(super) fn write_csv(record: &FetchedRecord, out: &mut impl Write) -> io::Result<()> {
    let time = jiff::Timestamp::from_millisecond(record.timestamp).ok().filter(|_| record.timestamp >= 0);
    write!(
        out,
        "{},{},{},",
        record.partition,
        record.offset,
        time.map_or(record.timestamp.to_string(), |time| format!("{time:.3}"))
    )?;
    let (headers, binary) = headers_of(record);
    let headers = (!headers.is_empty()).then(|| serde_json::to_vec(&headers)).transpose()?;
    let mut encoded = Vec::new();
    for (name, bytes) in [("key", &record.key), ("value", &record.value), ("headers", &headers)] {
        match bytes.as_deref().map(text_or_base64) {
            Some(Ok(text)) => write_cell(text, out)?,
            Some(Err(base64)) => {
                encoded.push(name.to_string());
                write_cell(&base64, out)?;
            }
            None => {}
        }
        out.write_all(b",")?;
    }
    encoded.extend(binary.iter().map(|at| format!("headers[{at}]")));
    writeln!(out, "{}", encoded.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> FetchedRecord {
        FetchedRecord {
            partition: 1,
            offset: 7,
            timestamp: 1000,
            key: Some(b"k".to_vec()),
            value: Some(b"\xff".to_vec()),
            headers: vec![("a".to_string(), Some(b"1".to_vec())), ("b".to_string(), None)],
        }
    }

    #[test]
    fn templates_say_what_is_printed() {
        let template: Template = "{partition}/{offset}\\t{key} {headers} {timestamp}\\{x\\n".parse().unwrap();
        let mut out = Vec::new();
        template.write("t", &record(), &mut out).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "1/7\tk a=1,b= 1000{x\n");
        for (text, hint) in [("{valeu}", "{value}"), ("{value", "no }"), ("x\\", "at the end")] {
            assert!(text.parse::<Template>().unwrap_err().contains(hint), "{text}");
        }
    }

    #[test]
    fn an_escape_has_its_usual_meaning_or_is_refused() {
        let template: Template = r"\r\a\b\e\f\v\x1F\xff\001\033\0|\01\u00e9\\\}\ ".parse().unwrap();
        let mut out = Vec::new();
        template.write("t", &record(), &mut out).unwrap();
        assert_eq!(out, b"\r\x07\x08\x1b\x0c\x0b\x1f\xff\x01\x1b\0|\x001\xc3\xa9\\} ");
        for text in [r"\q", r"\N", r"\1", r"\400", r"\x1", r"\x+1", r"\ud800", r"\é"] {
            assert!(text.parse::<Template>().unwrap_err().contains("invalid escape"), "{text}");
        }
    }

    #[test]
    fn no_cell_is_a_formula() {
        for (key, mark) in
            [("=1", "'"), (" @a", "'"), ("-2+3", "'"), ("\tx", "'"), ("+1", "'"), ("-2.5", ""), ("a,b", "")]
        {
            let mut out = Vec::new();
            write_csv(&FetchedRecord { key: Some(key.into()), ..record() }, &mut out).unwrap();
            let expected = format!(
                r#"1,7,1970-01-01T00:00:01.000Z,"{mark}{key}","/w==","[[""a"",""1""],[""b"",null]]",value"#
            );
            assert_eq!(String::from_utf8(out).unwrap(), expected + "\n");
        }
    }

    #[test]
    fn json_has_text_or_base64_or_null() {
        let mut out = Vec::new();
        write_json("t", &record(), &[None, None], &mut out).unwrap();
        let expected = "{\"topic\":\"t\",\"partition\":1,\"offset\":7,\"timestamp\":1000,\"key\":\"k\",\"value_base64\":\"/w==\",\
                        \"headers\":[[\"a\",\"1\"],[\"b\",null]]}\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
        let mut out = Vec::new();
        write_json("t", &FetchedRecord::default(), &[None, None], &mut out).unwrap();
        let expected = "{\"topic\":\"t\",\"partition\":0,\"offset\":0,\"timestamp\":0,\"value\":null}\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn fuzz_templates() {
        let seeds = [r"{key}\t{value}\r\n\x1f\033\u00e9", r"é \{ {partition}/{offset} {timestamp} {headers}"];
        lsfs_proof::fuzz_target(&seeds, |input| {
            let text = String::from_utf8_lossy(input);
            let Ok(Template(parts)) = text.parse::<Template>() else { return };
            let joined = [parts.clone(), vec![Part::Key], parts].concat();
            assert_eq!(format!("{text}{{key}}{text}").parse::<Template>(), Ok(Template(joined)));
        });
    }
}
