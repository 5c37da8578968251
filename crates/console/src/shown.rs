//! Bytes of users in JSON.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};

/// The beginning of a key or a value: as text if that is UTF-8, else in base64.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Shown {
    /// The bytes, if they are text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The bytes, if they are not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base64: Option<String>,
    /// The length of the whole.
    pub bytes: usize,
    /// Whether the whole is longer than what is here.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_cut: bool,
}

impl Shown {
    /// At most `most_bytes` of some bytes.
    pub fn of(whole: &[u8], most_bytes: usize) -> Shown {
        let (part, is_cut) = (&whole[..whole.len().min(most_bytes)], whole.len() > most_bytes);
        let text = match std::str::from_utf8(part) {
            // The cut has split a character.
            Err(error) if is_cut && error.error_len().is_none() => {
                std::str::from_utf8(&part[..error.valid_up_to()]).ok()
            }
            text => text.ok(),
        };
        let base64 = text.is_none().then(|| BASE64_STANDARD.encode(part));
        Shown { text: text.map(str::to_string), base64, bytes: whole.len(), is_cut }
    }

    /// The bytes that a client has sent in this form.
    ///
    /// # Errors
    /// If they are only a part, or neither text nor base64.
    pub fn into_bytes(self) -> Result<Vec<u8>, String> {
        match (self.text, self.base64) {
            _ if self.is_cut => Err(format!("only a part of {} bytes was sent", self.bytes)),
            (Some(text), None) => Ok(text.into_bytes()),
            (None, Some(base64)) => {
                BASE64_STANDARD.decode(base64).map_err(|error| format!("that is no base64: {error}"))
            }
            _ => Err("bytes are either {\"text\": …} or {\"base64\": …}".to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_text_wherever_it_is_cut() {
        let json = |bytes: &[u8], most| serde_json::to_string(&Shown::of(bytes, most)).unwrap();
        assert_eq!(json("aä".as_bytes(), 3), r#"{"text":"aä","bytes":3}"#);
        assert_eq!(json("aä".as_bytes(), 2), r#"{"text":"a","bytes":3,"is_cut":true}"#);
        assert_eq!(json(b"a\xc3", 2), r#"{"base64":"YcM=","bytes":2}"#);
        assert_eq!(Shown::of(b"a\xff", 9).into_bytes().unwrap(), b"a\xff");
        assert!(Shown::of(b"abc", 2).into_bytes().unwrap_err().contains("only a part of 3"));
        assert!(Shown::default().into_bytes().is_err());
    }
}
