//! The globally unique id of a schema.

use std::fmt;
use std::str::FromStr;

use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::contract::Contract;
use crate::source::Reference;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Guid(pub u128);

impl Guid {
    /// The MD5 that Confluent's registry computes, so that both give the same text the same GUID.
    pub fn of(text: &str, references: &[Reference], contract: &Contract) -> Guid {
        let mut hash = Md5::new_with_prefix(text);
        for Reference { name, subject, version } in references {
            [name.as_bytes(), subject.as_bytes(), &version.to_be_bytes()]
                .iter()
                .for_each(|part| hash.update(part));
        }
        hash.update(contract.hashed_text());
        Guid(u128::from_be_bytes(hash.finalize().into()))
    }
}

impl fmt::Display for Guid {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        Uuid::from_u128(self.0).fmt(out)
    }
}

impl FromStr for Guid {
    type Err = String;

    fn from_str(text: &str) -> Result<Guid, String> {
        Uuid::try_parse(text)
            .map(|uuid| Guid(uuid.as_u128()))
            .map_err(|_| format!("invalid GUID \"{text:.60}\""))
    }
}

impl TryFrom<String> for Guid {
    type Error = String;

    fn try_from(text: String) -> Result<Guid, String> {
        text.parse()
    }
}

impl From<Guid> for String {
    fn from(guid: Guid) -> String {
        guid.to_string()
    }
}
