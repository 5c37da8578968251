//! `POST /v1/topics/NAME/webhook`: the body is the value, and the query says where the rest of the record comes from.

use std::collections::BTreeMap;

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::records::{Header, Record, Records};
use super::request::{ProduceRequest, SchemaChoice};
use crate::doors::http::Failed;

/// These headers would give the sender's credentials to every consumer.
const SECRET_HEADERS: [&str; 3] = ["authorization", "proxy-authorization", "cookie"];
const COPIED_HEADERS_MAX: usize = 32;
/// Each name of a `key_field` parses a part of the body again.
const FIELD_DEPTH_MAX: usize = 16;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct WebhookQuery {
    partition: Option<i32>,
    key: Option<String>,
    key_header: Option<String>,
    /// Names of nested JSON fields, separated by dots.
    key_field: Option<String>,
    /// The HTTP headers to copy into the record, separated by commas.
    #[serde(default)]
    headers: String,
    schema: Option<String>,
    schema_version: Option<u32>,
    message: Option<String>,
    #[serde(default)]
    skip_rules: bool,
}

impl WebhookQuery {
    pub(super) fn into_request(self, headers: &HeaderMap, body: &[u8]) -> Result<ProduceRequest, Failed> {
        if headers.get(header::CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
            let reason = "the body is stored as it is: send it without Content-Encoding";
            return Err(Failed(StatusCode::UNSUPPORTED_MEDIA_TYPE, reason.to_string()));
        }
        let invalid = |reason: String| Failed(StatusCode::BAD_REQUEST, reason);
        if self.schema.is_none() && (self.schema_version.is_some() || self.message.is_some()) {
            return Err(invalid("schema_version and message need schema=SUBJECT".to_string()));
        }
        let key = self.key(headers, body).map_err(invalid)?;
        let records = Records::of_one(&Record {
            partition: self.partition,
            time_ms: None,
            key: key.as_deref(),
            headers: self.copied_headers(headers).map_err(invalid)?,
            value: Some(body),
        });
        let value_schema = self.schema.map(|subject| SchemaChoice {
            subject,
            version: self.schema_version,
            message: self.message,
            skip_rules: self.skip_rules,
        });
        Ok(ProduceRequest { records, is_list: false, key_schema: None, value_schema })
    }

    fn key(&self, headers: &HeaderMap, body: &[u8]) -> Result<Option<Vec<u8>>, String> {
        match (&self.key, &self.key_header, &self.key_field) {
            (key, None, None) => Ok(key.clone().map(String::into_bytes)),
            (None, Some(name), None) => match header_values(headers, name)?.first() {
                None => Err(format!("the request has no header {name}, which key_header names")),
                Some(key) => Ok(Some(key.to_vec())),
            },
            (None, None, Some(path)) => field_of(body, path).map(|key| Some(key.into_bytes())),
            _ => Err("give only one of key, key_header and key_field".to_string()),
        }
    }

    fn copied_headers<'a>(&'a self, headers: &'a HeaderMap) -> Result<Vec<Header<&'a [u8]>>, String> {
        let mut copied = Vec::new();
        for name in self.headers.split(',').map(str::trim).filter(|name| !name.is_empty()) {
            let values = header_values(headers, name)?.into_iter();
            copied.extend(values.map(|value| (name.as_bytes(), Some(value))));
            if copied.len() > COPIED_HEADERS_MAX {
                return Err(format!("at most {COPIED_HEADERS_MAX} headers can be copied into a record"));
            }
        }
        Ok(copied)
    }
}

fn header_values<'a>(headers: &'a HeaderMap, name: &str) -> Result<Vec<&'a [u8]>, String> {
    if SECRET_HEADERS.iter().any(|secret| name.eq_ignore_ascii_case(secret)) {
        return Err(format!("the header {name} holds credentials, and is never copied into a record"));
    }
    Ok(headers.get_all(name).iter().map(HeaderValue::as_bytes).collect())
}

/// The content of a string, or any other JSON as it is written, so that a large number keeps its digits.
fn field_of(body: &[u8], path: &str) -> Result<String, String> {
    if path.split('.').count() > FIELD_DEPTH_MAX {
        return Err(format!("key_field has at most {FIELD_DEPTH_MAX} names"));
    }
    let mut json: &RawValue =
        serde_json::from_slice(body).map_err(|error| format!("key_field needs a body in JSON: {error}"))?;
    for name in path.split('.') {
        let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json.get()).unwrap_or_default();
        let field = fields.get(name).copied().filter(|field| field.get() != "null");
        json = field.ok_or_else(|| format!("the body has no field {path}, which key_field names"))?;
    }
    Ok(serde_json::from_str(json.get()).unwrap_or_else(|_| json.get().to_string()))
}
