//! Uploads in `aws-chunked` become ordinary ones.
//!
//! Their chunks may be signed with the client's secret, and their checksum comes last, where not every store takes it. So the bytes
//! wait in a temporary file, and go on with that checksum as a header. `s3s` decodes only what it has authenticated.

use std::io::{self, Read, Seek, Write};

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use futures_util::{StreamExt, stream};
use s3s::{Body, S3Error, S3Request, S3Result, s3_error};
use tempfile::SpooledTempFile;
use tokio::task::spawn_blocking;

use super::text;

/// The most that S3 takes in one request.
pub(super) const BYTES_MAX: u64 = 5 << 30;
/// So much stays in memory, and is read back at a time.
const STEP_BYTES: usize = 1 << 20;
const LINE_BYTES_MAX: usize = 1024;
const TRAILERS_MAX: usize = 8;
/// These are compared here, since older stores ignore them. Any other is left to the store.
const CRCS: [(&str, CrcAlgorithm, usize); 3] = [
    ("x-amz-checksum-crc32", CrcAlgorithm::Crc32IsoHdlc, 4),
    ("x-amz-checksum-crc32c", CrcAlgorithm::Crc32Iscsi, 4),
    ("x-amz-checksum-crc64nvme", CrcAlgorithm::Crc64Nvme, 8),
];

#[derive(Clone, Copy, Default, PartialEq)]
enum Expected {
    #[default]
    Size,
    Data(usize),
    LineEnd,
    Trailers,
}

#[derive(Default)]
struct Decoder {
    expected: Expected,
    line: Vec<u8>,
    trailers: HeaderMap,
}

impl Decoder {
    /// The data in the next piece of a body. `None` if that is not in chunks.
    fn decode(&mut self, mut piece: Bytes) -> Option<Vec<Bytes>> {
        let mut data = Vec::new();
        while !piece.is_empty() {
            if let Expected::Data(left) = self.expected {
                let length = left.min(piece.len());
                data.push(piece.split_to(length));
                self.expected =
                    if length == left { Expected::LineEnd } else { Expected::Data(left - length) };
                continue;
            }
            let end = piece.iter().position(|byte| *byte == b'\n');
            self.line.extend(piece.split_to(end.map_or(piece.len(), |end| end + 1)));
            if self.line.len() > LINE_BYTES_MAX {
                return None;
            }
            if end.is_some() {
                let line = String::from_utf8(std::mem::take(&mut self.line)).ok()?;
                self.expected = self.after(line.trim_end_matches(['\r', '\n']))?;
            }
        }
        Some(data)
    }

    fn after(&mut self, line: &str) -> Option<Expected> {
        match self.expected {
            Expected::Size => match usize::from_str_radix(line.split(';').next()?, 16).ok()? {
                0 => Some(Expected::Trailers),
                size => Some(Expected::Data(size)),
            },
            Expected::Trailers if line.is_empty() => Some(Expected::Trailers),
            Expected::Trailers => {
                let (name, value) = line.split_once(':')?;
                self.trailers.append(name.parse::<HeaderName>().ok()?, value.trim().parse().ok()?);
                (self.trailers.len() <= TRAILERS_MAX).then_some(Expected::Trailers)
            }
            _ => line.is_empty().then_some(Expected::Size),
        }
    }
}

pub(super) fn is_chunked(headers: &HeaderMap) -> bool {
    text(headers, "x-amz-content-sha256").starts_with("STREAMING-")
        || text(headers, "content-encoding").contains("aws-chunked")
}

fn not_kept(error: io::Error) -> S3Error {
    s3_error!(InternalError, "the upload could not be kept in {}: {error}", std::env::temp_dir().display())
}

const DECODED_LENGTH: &str = "x-amz-decoded-content-length";

/// The length of the data, if the client knew it beforehand.
fn announced_length(headers: &HeaderMap) -> S3Result<Option<u64>> {
    let length = headers.contains_key(DECODED_LENGTH).then(|| text(headers, DECODED_LENGTH).parse());
    length.transpose().map_err(|_| s3_error!(InvalidArgument, "{DECODED_LENGTH} is not a number of bytes"))
}

/// Receives the whole body of a request, and returns its data. `headers`, which go to the store, are made to fit.
pub(super) async fn receive(
    mut request: S3Request<Body>,
    headers: &mut HeaderMap,
) -> S3Result<reqwest::Body> {
    let length = announced_length(&request.headers)?;
    let trailer = text(&request.headers, "x-amz-trailer").to_lowercase();
    let mut crc =
        CRCS.iter().find(|(name, ..)| *name == trailer).map(|(_, kind, bytes)| (Digest::new(*kind), *bytes));
    let mut decoder = request.trailing_headers.is_none().then(Decoder::default);
    let (mut kept, mut received) = (SpooledTempFile::new(STEP_BYTES), 0);
    while let Some(piece) = request.input.next().await {
        let piece = piece.map_err(|error| s3_error!(IncompleteBody, "{error}"))?;
        let data = match &mut decoder {
            Some(decoder) => decoder
                .decode(piece)
                .ok_or_else(|| s3_error!(IncompleteBody, "the body is not in aws-chunked"))?,
            None => vec![piece],
        };
        for bytes in &data {
            received += bytes.len() as u64;
            crc.iter_mut().for_each(|(digest, _)| digest.update(bytes));
        }
        if received.max(length.unwrap_or(0)) > BYTES_MAX {
            return Err(s3_error!(EntityTooLarge, "upload more than 5 GiB in parts"));
        }
        let write =
            spawn_blocking(move || data.iter().try_for_each(|bytes| kept.write_all(bytes)).map(|()| kept));
        kept = write.await.map_err(S3Error::internal_error)?.map_err(not_kept)?;
    }
    let has_ended = decoder.as_ref().is_none_or(|decoder| decoder.expected == Expected::Trailers);
    if !has_ended || length.is_some_and(|length| length != received) {
        return Err(s3_error!(
            IncompleteBody,
            "the chunks end after {received} bytes, which is not what was announced"
        ));
    }
    if let Some(name) = trailer.parse::<HeaderName>().ok().filter(|_| trailer.starts_with("x-amz-checksum-"))
    {
        let trailers = decoder.map(|decoder| decoder.trailers).or_else(|| request.trailing_headers?.take());
        let checksum = trailers.and_then(|mut trailers| trailers.remove(&name));
        let checksum = checksum.ok_or_else(|| s3_error!(IncompleteBody, "the trailer {name} is missing"))?;
        if crc.is_some_and(|(digest, bytes)| {
            checksum != BASE64_STANDARD.encode(&digest.finalize().to_be_bytes()[8 - bytes..])
        }) {
            return Err(s3_error!(BadDigest, "the bytes do not have their {name}"));
        }
        headers.insert(name, checksum);
    }
    headers.insert(header::CONTENT_LENGTH, received.into());
    remove_own_encoding(headers);
    kept.rewind().map_err(not_kept)?;
    Ok(body_of(kept))
}

fn remove_own_encoding(headers: &mut HeaderMap) {
    let lists = headers.get_all(header::CONTENT_ENCODING).iter().filter_map(|list| list.to_str().ok());
    let others: Vec<&str> =
        lists.flat_map(|list| list.split(',')).map(str::trim).filter(|name| *name != "aws-chunked").collect();
    match HeaderValue::try_from(others.join(",")) {
        Ok(others) if !others.is_empty() => headers.insert(header::CONTENT_ENCODING, others),
        _ => headers.remove(header::CONTENT_ENCODING),
    };
}

fn body_of(kept: SpooledTempFile) -> reqwest::Body {
    let step = |mut kept: SpooledTempFile| {
        let mut piece = Vec::with_capacity(STEP_BYTES);
        (&mut kept)
            .take(STEP_BYTES as u64)
            .read_to_end(&mut piece)
            .map(|length| (length > 0).then_some((piece, kept)))
    };
    reqwest::Body::wrap_stream(stream::try_unfold(kept, move |kept| async move {
        spawn_blocking(move || step(kept)).await?
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_length_may_be_missing_but_not_malformed() {
        let length = |value| {
            let header = (HeaderName::from_static(DECODED_LENGTH), HeaderValue::from_static(value));
            announced_length(&HeaderMap::from_iter([header]))
        };
        assert_eq!(announced_length(&HeaderMap::new()).unwrap(), None);
        assert_eq!(length("13").unwrap(), Some(13));
        for wrong in ["", "-1", "13 bytes", "18446744073709551616"] {
            assert_eq!(*length(wrong).unwrap_err().code(), s3s::S3ErrorCode::InvalidArgument, "{wrong}");
        }
    }

    #[test]
    fn fuzz_it_does_not_matter_where_a_body_is_cut() {
        let decode = |body: &[u8], step| {
            let mut decoder = Decoder::default();
            let data: Option<Vec<_>> =
                body.chunks(step).map(|piece| decoder.decode(piece.to_vec().into())).collect();
            data.map(|data| (data.concat().concat(), decoder.trailers))
        };
        let sound =
            b"3;chunk-signature=0a\r\na\r\n\r\nA\r\n0123456789\r\n0\r\nx-amz-checksum-crc32:AA==\n\r\n\r\n";
        let (data, trailers) = decode(sound, 7).unwrap();
        assert_eq!((&data[..], text(&trailers, "x-amz-checksum-crc32")), (&b"a\r\n0123456789"[..], "AA=="));
        // The parser of continuation tokens shares this target.
        lsfs_proof::fuzz_target(&[&sound[..], &b"MTIgYS9i"[..]], |body| {
            assert_eq!(decode(body, 1), decode(body, 1000));
            let _token = crate::s3::list::read_token(&String::from_utf8_lossy(body));
        });
    }
}
