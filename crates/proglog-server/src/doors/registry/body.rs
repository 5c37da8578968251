//! The JSON of requests and answers.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::fault::{Code, Fault, Outcome};

pub(super) fn json(answer: &impl Serialize) -> String {
    serde_json::to_string(answer).expect("it has only text and numbers")
}

pub(super) fn body_of<T: DeserializeOwned>(body: &[u8]) -> Outcome<T> {
    serde_json::from_slice(body).map_err(|error| {
        let code = if error.is_data() { Code::Unprocessable } else { Code::BadRequest };
        Fault(code, format!("invalid request: {:.200}", error.to_string()))
    })
}
