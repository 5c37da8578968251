//! A range of a file as the body of an answer.

use std::ops::Range;

use axum::BoxError;
use axum::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use seekfs::manifest::EXTENT_BYTES;
use seekfs::{Error, Objects, OpenFile};

use crate::paths::Paths;

/// A range of this length is sent in one piece. That is a copy, unless it lies in one extent.
const PIECE_BYTES: u64 = 16 << 10;

/// The right to download a file, which its caller can lose while the download runs.
pub(crate) struct Permit {
    paths: Paths,
    namespace: String,
    file: OpenFile,
}

impl Permit {
    pub(crate) fn new(paths: &Paths, namespace: &str, file: &OpenFile) -> Permit {
        Permit { paths: paths.clone(), namespace: namespace.to_string(), file: file.clone() }
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        self.paths.0.as_ref().map_or(Ok(()), |rules| rules.readmit(&self.namespace, &self.file.about().path))
    }

    /// A piece of the file, if the caller may still have it. An error aborts the response, so no client takes it for complete.
    pub(crate) fn pass(&self, piece: Bytes) -> Result<Bytes, BoxError> {
        self.check()?;
        Ok(piece)
    }
}

/// Returns when the first bytes are there. What goes wrong until then can have a status; later, the end of the connection says it.
pub(crate) async fn body_of(
    paths: &Paths,
    namespace: &str,
    file: &OpenFile,
    range: Range<u64>,
) -> seekfs::Result<Body> {
    if range.is_empty() {
        return Ok(Body::empty());
    }
    let is_in_extent = range.start / EXTENT_BYTES == (range.end - 1) / EXTENT_BYTES;
    if is_in_extent || range.end - range.start <= PIECE_BYTES {
        return Ok(Body::from(file.read_whole(range).await?));
    }
    let mut pieces = Box::pin(file.read(range));
    let first = pieces.next().await.transpose()?;
    let permit = Permit::new(paths, namespace, file);
    Ok(Body::from_stream(stream::iter(first.map(Ok)).chain(pieces).map(move |piece| permit.pass(piece?))))
}

/// The same for an object that nobody has published. If the store has another one by now, that shows before the answer begins, and the
/// next look asks the store.
pub(crate) async fn body_of_object(
    paths: &Paths,
    bucket: &str,
    objects: &Objects,
    file: &OpenFile,
    range: Range<u64>,
) -> seekfs::Result<Body> {
    let body = match body_of(paths, bucket, file, range.clone()).await {
        Ok(body) => file.confirm(range).await.map(|()| body),
        failed => failed,
    };
    if let Err(Error::Replaced(key)) = &body {
        objects.forget(key);
    }
    body
}
