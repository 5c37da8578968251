//! A part of a record, as text.

use serde::Deserialize;
use serde_json::Value;

use crate::filter::Candidate;

/// Longer texts are cut.
const TEXT_BYTES_MAX: usize = 100;
/// Longer values are not looked into: JSON takes many times its length in memory.
const JSON_BYTES_MAX: usize = 1 << 20;

/// `key`, `value`, `partition`, `headers.NAME`, or a field of a value in JSON: `status`, `user.country`, `value.key`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Field(Part);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Part {
    #[default]
    Key,
    Value,
    Partition,
    Header(String),
    Json(Vec<String>),
}

impl TryFrom<String> for Field {
    type Error = String;

    fn try_from(text: String) -> Result<Field, String> {
        let names = |path: &str| path.split('.').map(str::to_string).collect();
        Ok(Field(match (text.as_str(), text.split_once('.')) {
            _ if text.split('.').any(str::is_empty) => {
                return Err(format!(
                    "{text:?} is no field, such as key, headers.origin, status or user.country"
                ));
            }
            ("key", _) => Part::Key,
            ("value", _) => Part::Value,
            ("partition", _) => Part::Partition,
            (_, Some(("headers", name))) => Part::Header(name.to_string()),
            (_, Some(("value", path))) | (path, _) => Part::Json(names(path)),
        }))
    }
}

impl Field {
    /// Its text, if the record has it.
    pub(super) fn of(&self, record: &Candidate<'_>) -> Option<String> {
        let cut = |bytes| text_of(bytes, TEXT_BYTES_MAX);
        match &self.0 {
            Part::Key => record.key.map(cut),
            Part::Value => record.value.map(cut),
            Part::Partition => Some(record.partition.to_string()),
            Part::Header(wanted) => {
                record.headers.iter().rfind(|(name, _)| *name == wanted.as_bytes())?.1.map(cut)
            }
            Part::Json(path) => {
                let json: Value =
                    serde_json::from_slice(record.value.filter(|value| value.len() <= JSON_BYTES_MAX)?)
                        .ok()?;
                match path.iter().try_fold(&json, |within, name| within.get(name))? {
                    Value::String(text) => Some(text_of(text.as_bytes(), TEXT_BYTES_MAX)),
                    other => Some(text_of(other.to_string().as_bytes(), TEXT_BYTES_MAX)),
                }
            }
        }
    }
}

/// The first of some bytes, as text.
pub(super) fn text_of(bytes: &[u8], bytes_max: usize) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(bytes_max)]).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_by_their_names() {
        let value = br#"{"status": 500, "key": "inner", "user": {"country": "de"}}"#;
        let headers = vec![(&b"a.b"[..], Some(&b"eu"[..]))];
        let record = Candidate {
            partition: 3,
            key: Some(&[b'k'; 500]),
            value: Some(value),
            headers,
            ..Candidate::default()
        };
        let of = |name: &str| Field::try_from(name.to_string()).map(|field| field.of(&record));
        for (name, text) in [
            ("partition", "3"),
            ("status", "500"),
            ("value.key", "inner"),
            ("user.country", "de"),
            ("headers.a.b", "eu"),
        ] {
            assert_eq!(of(name), Ok(Some(text.to_string())));
        }
        assert_eq!(of("key"), Ok(Some("k".repeat(100))));
        assert_eq!((of("user.town"), of("headers.c")), (Ok(None), Ok(None)));
        assert!(of("").is_err() && of("user.").is_err());
    }

    #[test]
    fn fuzz_fields() {
        let seeds: [&[u8]; 4] = [b"key", b"headers.a.b", b"value.key", b"user.country"];
        lsfs_proof::fuzz_target(&seeds, |input| {
            let text = String::from_utf8_lossy(input).into_owned();
            let Ok(Field(part)) = Field::try_from(text.clone()) else { return };
            match part {
                Part::Key => assert_eq!(text, "key"),
                Part::Value => assert_eq!(text, "value"),
                Part::Partition => assert_eq!(text, "partition"),
                Part::Header(name) => assert_eq!(text, format!("headers.{name}")),
                Part::Json(path) => assert_eq!(path.join("."), text.strip_prefix("value.").unwrap_or(&text)),
            }
        });
    }
}
