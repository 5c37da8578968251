//! Many ranges in one request, answered in its order.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::rejection::{BytesRejection, QueryRejection};
use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream};
use seekfs::{OpenFile, SeekFs};
use serde::Deserialize;

use super::{Failed, admit, view};
use crate::body::Permit;
use crate::paths::Paths;

const ITEMS_MAX: usize = 10_000;
/// Bytes of an item in a frame: its checksum comes first, so it is in memory as long as the client reads it.
const FRAME_BYTES_MAX: u64 = 4 << 20;
/// Bytes of all items together.
const BYTES_MAX: u64 = 256 << 20;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ReadvQuery {
    ns: String,
    v: Option<String>,
    framed: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Item {
    path: String,
    off: u64,
    len: u64,
}

/// An item whose file is there. The range must lie in it.
fn with_range(file: seekfs::Result<OpenFile>, item: &Item) -> Result<(OpenFile, Range<u64>), Failed> {
    let file = file?;
    let size = file.about().size;
    match item.off.checked_add(item.len).filter(|end| *end <= size) {
        Some(end) => Ok((file, item.off..end)),
        None => {
            let Item { path, off, len } = item;
            let reason = format!("{path} has {size} bytes; {len} from {off} on were asked for");
            Err(Failed(StatusCode::RANGE_NOT_SATISFIABLE, reason))
        }
    }
}

/// Status, length and CRC-32C before the bytes, 4 bytes each, little-endian. Of an error, the bytes say what it is.
fn frame(read: Result<Bytes, Failed>) -> Bytes {
    let (status, bytes) = match read {
        Ok(bytes) => (StatusCode::OK, bytes),
        Err(Failed(status, reason)) => (status, reason.into()),
    };
    let checksum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &bytes) as u32;
    let mut framed = BytesMut::with_capacity(12 + bytes.len());
    framed.put_u32_le(status.as_u16().into());
    framed.put_u32_le(bytes.len() as u32);
    framed.put_u32_le(checksum);
    framed.extend_from_slice(&bytes);
    framed.freeze()
}

pub(super) async fn readv(
    State(fs): State<SeekFs>,
    paths: Paths,
    query: Result<Query<ReadvQuery>, QueryRejection>,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Failed> {
    let body = body.map_err(|rejection| Failed(rejection.status(), rejection.body_text()))?;
    // Whatever its type: this only reads.
    let items: Vec<Item> = serde_json::from_slice(&body)
        .map_err(|error| Failed(StatusCode::BAD_REQUEST, format!("the body is no list of items: {error}")))?;
    let Query(query) = query?;
    let too_large = |what| Err(Failed(StatusCode::PAYLOAD_TOO_LARGE, what));
    if items.len() > ITEMS_MAX {
        return too_large(format!("{} items; at most {ITEMS_MAX} are possible", items.len()));
    }
    let bytes = items.iter().fold(0u64, |sum, item| sum.saturating_add(item.len));
    if bytes > BYTES_MAX {
        return too_large(format!("{bytes} bytes; at most {BYTES_MAX} are possible"));
    }
    let is_framed = query.framed.is_some();
    if is_framed && items.iter().any(|item| item.len > FRAME_BYTES_MAX) {
        return too_large(format!(
            "an item of more than {FRAME_BYTES_MAX} bytes; ask for it in parts, or without frames"
        ));
    }
    items.iter().try_for_each(|item| admit(&paths, &query.ns, &item.path))?;
    let view = view(&fs, &query.ns, query.v.as_deref()).await?;
    let mut files = Vec::with_capacity(items.len());
    for item in &items {
        let file = paths.open(&query.ns, &view, &item.path).await;
        match with_range(file, item) {
            Err(failed) if !is_framed => return Err(failed),
            file => files.push(file),
        }
    }
    // All of them are on their way before the first is answered.
    let mut by_path = BTreeMap::<&str, (&OpenFile, Vec<Range<u64>>)>::new();
    for (file, range) in files.iter().flatten() {
        by_path.entry(&file.about().path).or_insert((file, Vec::new())).1.push(range.clone());
    }
    let ahead: Vec<_> = by_path.into_values().map(|(file, ranges)| file.fetch_ahead(ranges)).collect();
    let octets = [(header::CONTENT_TYPE, "application/octet-stream")];
    let files = files
        .into_iter()
        .map(move |file| file.map(|(file, range)| (Permit::new(&paths, &query.ns, &file), file, range)));
    let body = if is_framed {
        let frames = stream::iter(files).then(|file| async {
            let read = async {
                let (permit, file, range) = file?;
                permit.check().map_err(|reason| Failed(StatusCode::FORBIDDEN, reason))?;
                Ok(file.read_whole(range).await?)
            };
            frame(read.await)
        });
        Body::from_stream(frames.map(move |frame| {
            let _held = &ahead;
            Ok::<_, seekfs::Error>(frame)
        }))
    } else {
        let pieces = stream::iter(files.flatten()).flat_map(|(permit, file, range)| {
            let permit = Arc::new(permit);
            file.read(range).map_ok(move |piece| (Arc::clone(&permit), piece)).boxed()
        });
        let mut pieces = pieces.boxed();
        let first = pieces.try_next().await?;
        let pieces = stream::iter(first.map(Ok)).chain(pieces).map(move |read| {
            let _held = &ahead;
            let (permit, piece) = read?;
            permit.pass(piece)
        });
        let length = [(header::CONTENT_LENGTH, bytes.to_string())];
        return Ok((octets, length, Body::from_stream(pieces)).into_response());
    };
    Ok((octets, body).into_response())
}
