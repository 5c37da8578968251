//! A range of a file as the body of an answer.

use std::ops::Range;

use axum::body::Body;
use futures_util::{StreamExt, stream};
use seekfs::manifest::EXTENT_BYTES;
use seekfs::{Error, Objects, OpenFile};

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

/// The same for an object that nobody has published. If the store has another one by now, that shows before the answer begins, and the
/// next look asks the store.
pub(crate) async fn body_of_object(
    objects: &Objects,
    file: &OpenFile,
    range: Range<u64>,
) -> seekfs::Result<Body> {
    let body = match body_of(file, range.clone()).await {
        Ok(body) => file.confirm(range).await.map(|()| body),
        failed => failed,
    };
    if let Err(Error::Replaced(key)) = &body {
        objects.forget(key);
    }
    body
}
