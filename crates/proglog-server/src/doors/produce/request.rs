//! The JSON of `POST /v1/topics/NAME/records`.

use std::fmt;

use axum::http::StatusCode;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::records::{Record, Records};
use crate::doors::http::Failed;

const RECORDS_MAX: usize = 10_000;

pub(super) struct ProduceRequest {
    pub(super) records: Records,
    /// Whether the records came as a list, and are answered as one.
    pub(super) is_list: bool,
    pub(super) key_schema: Option<SchemaChoice>,
    pub(super) value_schema: Option<SchemaChoice>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a record, such as {\"value\": {\"text\": \"hello\"}}")]
struct PostedRecord {
    partition: Option<i32>,
    time_ms: Option<i64>,
    key: Option<Payload>,
    value: Option<Payload>,
    #[serde(default)]
    headers: Vec<(Payload, Option<Payload>)>,
}

impl PostedRecord {
    fn checked(self) -> Result<Record<Vec<u8>>, String> {
        let bytes =
            |part: &str, Payload(bytes): Payload| bytes.map_err(|error| format!("invalid {part}: {error}"));
        let optional = |part: &str, payload: Option<Payload>| payload.map(|it| bytes(part, it)).transpose();
        let (key, value) = (optional("key", self.key)?, optional("value", self.value)?);
        let mut headers = Vec::new();
        for (name, value) in self.headers {
            headers.push((bytes("header name", name)?, optional("header", value)?));
        }
        Ok(Record { partition: self.partition, time_ms: self.time_ms, key, value, headers })
    }
}

/// The registered schema that encodes keys or values.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a schema, such as {\"subject\": \"orders-value\"}")]
pub(super) struct SchemaChoice {
    pub(super) subject: String,
    pub(super) version: Option<u32>,
    pub(super) message: Option<String>,
    /// Whether to write although the schema has rules, which only a serializer can run.
    #[serde(default)]
    pub(super) skip_rules: bool,
}

/// The bytes of a key, value or header. An error is kept until the record's index can be named with it.
struct Payload(Result<Vec<u8>, PayloadError>);

#[derive(Debug, thiserror::Error)]
enum PayloadError {
    #[error("only a part of {0} bytes was sent")]
    Truncated(usize),
    #[error("invalid base64: {0}")]
    Base64(base64::DecodeError),
    #[error("expected exactly one of \"text\", \"base64\" and \"json\"")]
    Ambiguous,
}

/// It has `bytes` and `is_cut` so that a record can be posted as it was read.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PayloadJson {
    text: Option<String>,
    base64: Option<String>,
    #[serde(deserialize_with = "including_null")]
    json: Option<Box<RawValue>>,
    bytes: usize,
    is_cut: bool,
}

/// Reads a field whose `null` does not mean that it is absent.
fn including_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(json: D) -> Result<Option<T>, D::Error> {
    T::deserialize(json).map(Some)
}

impl<'de> Deserialize<'de> for Payload {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Payload, D::Error> {
        json.deserialize_map(PayloadVisitor)
    }
}

/// Takes only an object. A derived visitor would also take `["a"]`, as the text `a`.
struct PayloadVisitor;

impl<'de> Visitor<'de> for PayloadVisitor {
    type Value = Payload;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("{\"text\": …}, {\"base64\": …} or {\"json\": …}")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Payload, A::Error> {
        PayloadJson::deserialize(MapAccessDeserializer::new(fields)).map(Payload::from)
    }
}

impl From<PayloadJson> for Payload {
    fn from(sent: PayloadJson) -> Payload {
        Payload(match (sent.text, sent.base64, sent.json) {
            _ if sent.is_cut => Err(PayloadError::Truncated(sent.bytes)),
            (Some(text), None, None) => Ok(text.into_bytes()),
            (None, Some(base64), None) => BASE64_STANDARD.decode(base64).map_err(PayloadError::Base64),
            (None, None, Some(json)) => Ok(Box::<str>::from(json).into_string().into_bytes()),
            _ => Err(PayloadError::Ambiguous),
        })
    }
}

/// A list whose length is checked while it is parsed: `{}` takes far more memory than two bytes.
#[derive(Default)]
struct RecordList {
    records: Records,
    /// The first record whose JSON has the right shape, but gives no bytes, and why.
    invalid: Option<(usize, String)>,
}

impl<'de> Deserialize<'de> for RecordList {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<RecordList, D::Error> {
        json.deserialize_seq(RecordList::default())
    }
}

impl<'de> Visitor<'de> for RecordList {
    type Value = RecordList;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list of records")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<RecordList, A::Error> {
        for index in 0.. {
            let next = items.next_element::<PostedRecord>();
            let Some(record) =
                next.map_err(|error| A::Error::custom(format!("records[{index}]: {error}")))?
            else {
                break;
            };
            if index == RECORDS_MAX {
                return Err(A::Error::custom(format!("a list has at most {RECORDS_MAX} records")));
            }
            match record.checked() {
                Ok(record) => self.records.push(&record),
                Err(reason) => self.invalid = self.invalid.or(Some((index, reason))),
            }
        }
        Ok(self)
    }
}

/// One record, or `records`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a record or a list of records")]
struct BodyJson {
    partition: Option<i32>,
    time_ms: Option<i64>,
    key: Option<Payload>,
    value: Option<Payload>,
    headers: Vec<(Payload, Option<Payload>)>,
    #[serde(deserialize_with = "including_null")]
    records: Option<RecordList>,
    key_schema: Option<SchemaChoice>,
    value_schema: Option<SchemaChoice>,
}

impl ProduceRequest {
    pub(super) fn parse(body: &[u8]) -> Result<ProduceRequest, Failed> {
        let invalid = |reason: String| Failed(StatusCode::BAD_REQUEST, reason);
        // One check of the encoding is faster than one for each string.
        let body = str::from_utf8(body).map_err(|error| invalid(format!("invalid request: {error}")))?;
        let parsed = if body.trim_ascii_start().starts_with('[') {
            serde_json::from_str(body).map(|list| BodyJson { records: Some(list), ..BodyJson::default() })
        } else {
            serde_json::from_str(body)
        };
        let BodyJson { partition, time_ms, key, value, headers, records, key_schema, value_schema } = parsed
            .map_err(|error| {
                // In a list, a syntax error is reported as one of data.
                let is_json = error.is_data() && serde_json::from_str::<IgnoredAny>(body).is_ok();
                let status = if is_json { StatusCode::UNPROCESSABLE_ENTITY } else { StatusCode::BAD_REQUEST };
                Failed(status, format!("invalid request: {:.500}", error.to_string()))
            })?;
        let has_record_fields = partition.is_some()
            || time_ms.is_some()
            || key.is_some()
            || value.is_some()
            || !headers.is_empty();
        let (records, is_list) = match records {
            None => {
                // As in all releases: who posts single records without keys may rely on their order.
                let partition = partition.or(key.is_none().then_some(0));
                let record =
                    PostedRecord { partition, time_ms, key, value, headers }.checked().map_err(invalid)?;
                (Records::of_one(&record), false)
            }
            Some(_) if has_record_fields => {
                let reason =
                    "with \"records\", put partition, time_ms, key, value and headers into each record";
                return Err(Failed(StatusCode::UNPROCESSABLE_ENTITY, reason.to_string()));
            }
            Some(RecordList { invalid: Some((index, reason)), .. }) => {
                return Err(in_list(index, invalid(reason)));
            }
            Some(RecordList { records, .. }) => (records, true),
        };
        Ok(ProduceRequest { records, is_list, key_schema, value_schema })
    }
}

/// The error of a list in which this record is invalid.
pub(super) fn in_list(index: usize, Failed(status, reason): Failed) -> Failed {
    Failed(status, format!("records[{index}]: {reason}; no record was stored"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_a_request_has_the_records_of_its_json() {
        let seeds = [
            r#"{"partition": 1, "key": {"base64": "/w=="}, "headers": [[{"text": "a"}, null]]}"#,
            r#"{"records": [{"value": {"json": [1e3, null]}}, {}], "value_schema": {"subject": "s"}}"#,
            r#"[{"time_ms": 7, "value": {"text": "a", "bytes": 9, "is_cut": true}}]"#,
        ];
        lsfs_proof::fuzz_target(&seeds, |input| {
            let Ok(request) = ProduceRequest::parse(input) else { return };
            let Ok(json) = serde_json::from_slice::<serde_json::Value>(input) else { return };
            let list = json.as_array().or(json["records"].as_array());
            assert_eq!((request.is_list, request.records.len()), (list.is_some(), list.map_or(1, Vec::len)));
        });
    }
}
