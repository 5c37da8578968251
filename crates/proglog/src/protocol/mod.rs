//! Kafka's requests and responses: bytes to values and back, as pure functions.
//!
//! [`wire`] has the types that all messages are made of. The messages have Kafka's names and fields, so that its own
//! documents explain them: [`records`], [`topics`], [`groups`], [`access`] and [`cluster`]. [`Api`] lists what a server answers.
//!
//! **Invariants.** No input makes a reader panic or take more memory than [`wire::DECODED_BYTES_MAX`] and its own length.
//! A writer leaves out the fields that a version does not have.

pub(crate) mod access;
pub(crate) mod cluster;
mod error_code;
pub(crate) mod groups;
pub(crate) mod records;
pub(crate) mod topics;
pub(crate) mod wire;

#[cfg(test)]
mod tests;

pub(crate) use error_code::ErrorCode;
pub(crate) use wire::{Fault, Reader, Writer};

use crate::parts::Parts;

use std::ops::RangeInclusive;

/// The longest request that is taken, as in Kafka.
pub(crate) const REQUEST_BYTES_MAX: usize = 100 << 20;
/// No batch is larger, whatever its topic allows: it must fit into a request, and into an answer.
pub(crate) const BATCH_BYTES_MAX: usize = REQUEST_BYTES_MAX - (64 << 10);
/// The longest request that carries no records.
pub(crate) const PLAIN_REQUEST_BYTES_MAX: usize = 4 << 20;

/// A kind of request, and its versions that this program speaks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Api {
    /// Its number.
    pub(crate) key: i16,
    /// Its name in Kafka's documents.
    pub(crate) name: &'static str,
    /// The versions that are read and written.
    pub(crate) versions: RangeInclusive<i16>,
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
pub(crate) trait Request: wire::Field {
    /// Its kind.
    const API: Api;
    /// What a server answers.
    type Response: wire::Field;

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

/// The kinds of requests that a server answers, by number.
pub(crate) const APIS: &[Api] = &[
    records::ProduceRequest::API,
    records::FetchRequest::API,
    records::ListOffsetsRequest::API,
    cluster::MetadataRequest::API,
    groups::OffsetCommitRequest::API,
    groups::OffsetFetchRequest::API,
    cluster::FindCoordinatorRequest::API,
    groups::JoinGroupRequest::API,
    groups::HeartbeatRequest::API,
    groups::LeaveGroupRequest::API,
    groups::SyncGroupRequest::API,
    groups::DescribeGroupsRequest::API,
    groups::ListGroupsRequest::API,
    access::SaslHandshakeRequest::API,
    cluster::ApiVersionsRequest::API,
    topics::CreateTopicsRequest::API,
    topics::DeleteTopicsRequest::API,
    topics::DeleteRecordsRequest::API,
    records::InitProducerIdRequest::API,
    records::OffsetForLeaderEpochRequest::API,
    access::DescribeAclsRequest::API,
    access::CreateAclsRequest::API,
    access::DeleteAclsRequest::API,
    topics::DescribeConfigsRequest::API,
    topics::AlterConfigsRequest::API,
    cluster::DescribeLogDirsRequest::API,
    access::SaslAuthenticateRequest::API,
    topics::CreatePartitionsRequest::API,
    groups::DeleteGroupsRequest::API,
    topics::IncrementalAlterConfigsRequest::API,
    groups::OffsetDeleteRequest::API,
    cluster::DescribeClusterRequest::API,
];

/// What precedes each request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RequestHeader {
    /// The kind of request.
    pub(crate) api_key: i16,
    /// Its version.
    pub(crate) api_version: i16,
    /// The response has the same number.
    pub(crate) correlation_id: i32,
    /// What the client calls itself.
    pub(crate) client_id: Option<String>,
}

impl RequestHeader {
    /// Reads the header of a request, and returns what follows. `None` as kind of request if there is no such one.
    pub(crate) fn decode(
        frame: bytes::Bytes,
    ) -> Result<(RequestHeader, Option<&'static Api>, bytes::Bytes), Fault> {
        use wire::Field;

        let mut reader = Reader::new(frame, 0, false);
        let header = RequestHeader {
            api_key: i16::read(&mut reader)?,
            api_version: i16::read(&mut reader)?,
            correlation_id: i32::read(&mut reader)?,
            client_id: Option::<String>::read(&mut reader)?,
        };
        let api = APIS.iter().find(|api| api.key == header.api_key);
        // A version that nobody knows yet has a header like the last known one.
        if api.is_some_and(|api| api.is_flexible(header.api_version)) {
            reader.skip_tags()?;
        }
        Ok((header, api, reader.rest()))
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
pub(crate) fn encode_response<R: Request>(
    response: &R::Response,
    version: i16,
    correlation_id: i32,
) -> Parts {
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
    use wire::Field;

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
