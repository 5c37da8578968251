//! A range of a file as the body of an answer.

use std::ops::Range;

use axum::body::Body;
use futures_util::{StreamExt, stream};
use seekfs::OpenFile;
use seekfs::manifest::EXTENT_BYTES;

/// A range of this length is sent in one piece. That is a copy, unless it lies in one extent.
const PIECE_BYTES: u64 = 16 << 10;

/// Returns when the first bytes are there. What goes wrong until then can have a status; later, the end of the connection says it.
pub(crate) async fn body_of(file: &OpenFile, range: Range<u64>) -> seekfs::Result<Body> {
    if range.is_empty() {
        return Ok(Body::empty());
    }
    let is_in_extent = range.start / EXTENT_BYTES == (range.end - 1) / EXTENT_BYTES;
    if is_in_extent || range.end - range.start <= PIECE_BYTES {
        return Ok(Body::from(file.read_whole(range).await?));
    }
    let mut pieces = Box::pin(file.read(range));
    let first = pieces.next().await.transpose()?;
    Ok(Body::from_stream(stream::iter(first.map(Ok)).chain(pieces)))
}
