//! The encodings of request and response bodies.

use bytes::{Buf, Bytes, TryGetError};
use proglog_wire::batch::{BatchHeader, Marker};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::messages::{ReadRequest, ReadResponse};

/// The first byte of a `ReadResponse`.
const BATCHES: u8 = 0;
const OUT_OF_RANGE: u8 = 1;
const STORE_FAILED: u8 = 2;
const DAMAGED: u8 = 3;
/// The optional last byte of a `ReadRequest`.
const WATCHING: u8 = 1;

#[derive(Debug, thiserror::Error)]
pub(crate) enum MalformedBody {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Truncated(#[from] TryGetError),
    #[error("unknown tag {0}")]
    UnknownTag(u8),
    #[error("the batch is not a transaction marker")]
    NotMarker,
}

pub(super) trait BodyCodec<T> {
    fn encode(value: T) -> Bytes;
    fn decode(body: Bytes) -> Result<T, MalformedBody>;
}

pub(super) enum Json {}

/// Numbers are little-endian, and trailing bytes are ignored.
pub(super) enum Binary {}

impl<T: Serialize + DeserializeOwned> BodyCodec<T> for Json {
    fn encode(value: T) -> Bytes {
        Bytes::from(serde_json::to_vec(&value).expect("map keys are text or numbers"))
    }

    fn decode(body: Bytes) -> Result<T, MalformedBody> {
        Ok(serde_json::from_slice(&body)?)
    }
}

impl BodyCodec<()> for Binary {
    fn encode((): ()) -> Bytes {
        Bytes::new()
    }

    fn decode(_: Bytes) -> Result<(), MalformedBody> {
        Ok(())
    }
}

impl BodyCodec<Bytes> for Binary {
    fn encode(value: Bytes) -> Bytes {
        value
    }

    fn decode(body: Bytes) -> Result<Bytes, MalformedBody> {
        Ok(body)
    }
}

impl BodyCodec<bool> for Binary {
    fn encode(value: bool) -> Bytes {
        Bytes::from(vec![u8::from(value)])
    }

    fn decode(mut body: Bytes) -> Result<bool, MalformedBody> {
        Ok(body.try_get_u8()? == 1)
    }
}

impl BodyCodec<i64> for Binary {
    fn encode(value: i64) -> Bytes {
        Bytes::copy_from_slice(&value.to_le_bytes())
    }

    fn decode(mut body: Bytes) -> Result<i64, MalformedBody> {
        Ok(body.try_get_i64_le()?)
    }
}

impl BodyCodec<Marker> for Binary {
    fn encode(marker: Marker) -> Bytes {
        Bytes::from(marker.encode(0))
    }

    fn decode(body: Bytes) -> Result<Marker, MalformedBody> {
        let header = BatchHeader::decode(&body).map_err(|_| MalformedBody::NotMarker)?;
        Marker::decode(&header, &body).ok_or(MalformedBody::NotMarker)
    }
}

impl BodyCodec<ReadRequest> for Binary {
    fn encode(request: ReadRequest) -> Bytes {
        let ReadRequest { offset, enough, most, is_watching } = request;
        let mut body: Vec<u8> = [offset.to_le_bytes(), enough.to_le_bytes(), most.to_le_bytes()].concat();
        body.extend(is_watching.then_some(WATCHING));
        Bytes::from(body)
    }

    fn decode(mut body: Bytes) -> Result<ReadRequest, MalformedBody> {
        Ok(ReadRequest {
            offset: body.try_get_i64_le()?,
            enough: body.try_get_u64_le()?,
            most: body.try_get_u64_le()?,
            is_watching: body.try_get_u8() == Ok(WATCHING),
        })
    }
}

impl BodyCodec<ReadResponse> for Binary {
    fn encode(response: ReadResponse) -> Bytes {
        match response {
            ReadResponse::Batches(batches) => tagged(BATCHES, &batches),
            ReadResponse::OutOfRange { start, next } => {
                tagged(OUT_OF_RANGE, [start.to_le_bytes(), next.to_le_bytes()].as_flattened())
            }
            ReadResponse::StoreFailed(cause) => tagged(STORE_FAILED, cause.as_bytes()),
            ReadResponse::Damaged(damage) => tagged(DAMAGED, damage.as_bytes()),
        }
    }

    fn decode(mut body: Bytes) -> Result<ReadResponse, MalformedBody> {
        Ok(match body.try_get_u8()? {
            BATCHES => ReadResponse::Batches(body),
            OUT_OF_RANGE => {
                ReadResponse::OutOfRange { start: body.try_get_i64_le()?, next: body.try_get_i64_le()? }
            }
            STORE_FAILED => ReadResponse::StoreFailed(String::from_utf8_lossy(&body).into_owned()),
            DAMAGED => ReadResponse::Damaged(String::from_utf8_lossy(&body).into_owned()),
            tag => return Err(MalformedBody::UnknownTag(tag)),
        })
    }
}

fn tagged(tag: u8, rest: &[u8]) -> Bytes {
    let body: Vec<u8> = [&[tag][..], rest].concat();
    Bytes::from(body)
}
