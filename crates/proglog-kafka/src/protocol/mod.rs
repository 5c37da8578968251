//! Kafka's requests and responses: bytes to values and back, as pure functions.
//!
//! [`codec`] has the types that all messages are made of. The messages have Kafka's names and fields, so that its own
//! documents explain them: [`records`], [`topics`], [`groups`], [`consumers`], [`transactions`], [`access`], [`cluster`],
//! [`placement`], [`quotas`], [`share`] and [`absent`].
//!
//! **Invariants.** No input makes a reader panic or take more memory than [`codec::DECODED_BYTES_MAX`] and its own length.
//! A writer leaves out the fields that a version does not have.

pub mod absent;
pub mod access;
pub mod cluster;
pub mod consumers;
mod error_code;
pub mod groups;
mod macros;
pub mod placement;
pub mod quotas;
pub mod records;
pub mod share;
pub mod topics;
pub mod transactions;

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;

pub use error_code::ErrorCode;
pub(crate) use proglog_wire::codec::BATCH_BYTES_MAX;
pub use proglog_wire::codec::{Fault, REQUEST_BYTES_MAX};

use std::ops::RangeInclusive;

use proglog_wire::codec::{self, Reader, Writer};
use proglog_wire::parts::Parts;

/// The longest request that carries no records.
pub const PLAIN_REQUEST_BYTES_MAX: usize = 4 << 20;

/// A kind of request, and its versions that this program speaks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Api {
    /// Its number.
    pub key: i16,
    /// Its name in Kafka's documents.
    pub name: &'static str,
    /// The versions that are read and written.
    pub versions: RangeInclusive<i16>,
    /// From this version on, lengths are short and structs can have tagged fields.
    pub(crate) flexible_from: i16,
}

impl Api {
    /// Whether a version has short lengths and tagged fields.
    pub(crate) fn is_flexible(&self, version: i16) -> bool {
        version >= self.flexible_from
    }

    /// Whether the header of a response can have tagged fields. Clients read that of `ApiVersions` before they know.
    fn has_tags_in_response_header(&self, version: i16) -> bool {
        self.is_flexible(version) && self.key != cluster::ApiVersionsRequest::API.key
    }
}

/// A message that a client sends.
pub trait Request: codec::Field + Sized {
    /// Its kind.
    const API: Api;
    /// What a server answers.
    type Response: codec::Field;

    /// How long its client waits, if it says so.
    fn timeout_ms(&self) -> Option<i32> {
        None
    }

    /// Reads a request after its header.
    fn decode(body: bytes::Bytes, version: i16) -> Result<Self, Fault> {
        // What follows the last field is ignored, as Kafka does: some clients send bytes that belong to no field.
        Self::read(&mut Reader::new(body, version, Self::API.is_flexible(version)))
    }
}

/// What precedes each request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestHeader {
    /// The kind of request.
    pub api_key: i16,
    /// Its version.
    pub api_version: i16,
    /// The response has the same number.
    pub correlation_id: i32,
    /// What the client calls itself.
    pub client_id: Option<String>,
}

impl RequestHeader {
    /// Reads the header of a request, and returns what follows. `api_of` finds a kind of request by its number.
    pub fn decode<'a>(
        frame: bytes::Bytes,
        api_of: impl FnOnce(i16) -> Option<&'a Api>,
    ) -> Result<(RequestHeader, bytes::Bytes), Fault> {
        use codec::Field;

        let mut reader = Reader::new(frame, 0, false);
        let header = RequestHeader {
            api_key: i16::read(&mut reader)?,
            api_version: i16::read(&mut reader)?,
            correlation_id: i32::read(&mut reader)?,
            client_id: Option::<String>::read(&mut reader)?,
        };
        // A version that nobody knows yet has a header like the last known one.
        if api_of(header.api_key).is_some_and(|api| api.is_flexible(header.api_version)) {
            reader.skip_tags()?;
        }
        Ok((header, reader.rest()))
    }
}

/// Forms the bytes of a request.
pub(crate) fn encode_request<R: Request>(
    request: &R,
    version: i16,
    correlation_id: i32,
    client_id: &str,
) -> Parts {
    let is_flexible = R::API.is_flexible(version);
    let mut header = Writer::new(0, false);
    header.put(&R::API.key);
    header.put(&version);
    header.put(&correlation_id);
    header.put(&Some(client_id.to_string()));
    if is_flexible {
        header.put_no_tags();
    }
    let mut body = header.with_version(version, is_flexible);
    body.put(request);
    body.into_frame()
}

/// Forms the bytes of a response to `R`.
pub fn encode_response<R: Request>(response: &R::Response, version: i16, correlation_id: i32) -> Parts {
    let mut header = Writer::new(0, false);
    header.put(&correlation_id);
    if R::API.has_tags_in_response_header(version) {
        header.put_no_tags();
    }
    let mut body = header.with_version(version, R::API.is_flexible(version));
    body.put(response);
    body.into_frame()
}

/// Reads a response to `R`, and the number of its request.
pub(crate) fn decode_response<R: Request>(
    frame: bytes::Bytes,
    version: i16,
) -> Result<(i32, R::Response), Fault> {
    use codec::Field;

    let mut header = Reader::new(frame, 0, false);
    let correlation_id = i32::read(&mut header)?;
    if R::API.has_tags_in_response_header(version) {
        header.skip_tags()?;
    }
    let mut reader = Reader::new(header.rest(), version, R::API.is_flexible(version));
    let response = R::Response::read(&mut reader)?;
    reader.end()?;
    Ok((correlation_id, response))
}
