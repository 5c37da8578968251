//! A payload in the form in which it is stored.

use std::borrow::Cow;

use crate::block::PendingRecord;
use crate::codec::Compression;
use crate::error::{Error, Result};
use crate::stream::options::StreamOptions;

/// A payload in the form in which it is stored.
pub(crate) struct Payload<'a> {
    first_part: Cow<'a, [u8]>,
    later_parts: &'a [&'a [u8]],
    compression: Compression,
    pub(super) stored_bytes: usize,
    pub(super) raw_bytes: u32,
}

impl<'a> Payload<'a> {
    /// Checks the size limit. Compresses the payload if that makes it smaller.
    pub(crate) fn new(raw: &'a [u8], options: &StreamOptions) -> Result<Payload<'a>> {
        Payload::uncompressed(raw, &[], options).map(|payload| payload.compressed(options.compression))
    }

    /// The same for a payload that lies in several places.
    pub(crate) fn of_parts(parts: &'a [&'a [u8]], options: &StreamOptions) -> Result<Payload<'a>> {
        let (first, later) = parts.split_first().map_or((&[][..], parts), |(first, later)| (*first, later));
        Payload::uncompressed(first, later, options).map(|payload| payload.compressed(options.compression))
    }

    fn uncompressed(
        first: &'a [u8],
        later_parts: &'a [&'a [u8]],
        options: &StreamOptions,
    ) -> Result<Payload<'a>> {
        let size_bytes = later_parts.iter().fold(first.len() as u64, |bytes, part| bytes + part.len() as u64);
        let limit_bytes = u64::from(options.record_limit_bytes);
        if size_bytes > limit_bytes {
            return Err(Error::TooLarge { size_bytes, limit_bytes });
        }
        let (stored_bytes, raw_bytes) = (size_bytes as usize, size_bytes as u32);
        Ok(Payload {
            first_part: first.into(),
            later_parts,
            compression: Compression::None,
            stored_bytes,
            raw_bytes,
        })
    }

    fn compressed(self, compression: Compression) -> Payload<'a> {
        let stored = match self.later_parts {
            _ if compression == Compression::None => None,
            [] => compression.compress(&self.first_part),
            parts => compression.compress(&[&[&*self.first_part], parts].concat().concat()),
        };
        let Some(stored) = stored else { return self };
        Payload {
            stored_bytes: stored.len(),
            first_part: stored.into(),
            later_parts: &[],
            compression,
            ..self
        }
    }

    pub(super) fn pending(&self, index: u64, type_code: u64) -> PendingRecord<'_> {
        let parts = (&*self.first_part, self.later_parts);
        PendingRecord::of_parts(index, type_code, self.compression, parts, self.raw_bytes)
    }
}
