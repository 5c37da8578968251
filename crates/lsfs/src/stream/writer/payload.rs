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
        Payload::join(raw, &[], options)
    }

    /// The same for a payload that lies in several places.
    pub(crate) fn of_parts(parts: &'a [&'a [u8]], options: &StreamOptions) -> Result<Payload<'a>> {
        match parts {
            [first, later @ ..] => Payload::join(first, later, options),
            [] => Payload::new(&[], options),
        }
    }

    fn join(first: &'a [u8], later_parts: &'a [&'a [u8]], options: &StreamOptions) -> Result<Payload<'a>> {
        let size_bytes = later_parts.iter().fold(first.len() as u64, |bytes, part| bytes + part.len() as u64);
        let limit_bytes = u64::from(options.record_limit_bytes);
        if size_bytes > limit_bytes {
            return Err(Error::TooLarge { size_bytes, limit_bytes });
        }
        let compressed = match (options.compression, later_parts) {
            (Compression::None, _) => None,
            (compression, []) => compression.compress(first),
            (compression, _) => compression.compress(&[&[first], later_parts].concat().concat()),
        };
        let (stored_bytes, first_part, later_parts, compression) = match compressed {
            Some(stored) => (stored.len(), stored.into(), &[][..], options.compression),
            None => (size_bytes as usize, first.into(), later_parts, Compression::None),
        };
        Ok(Payload { first_part, later_parts, compression, stored_bytes, raw_bytes: size_bytes as u32 })
    }

    pub(super) fn pending(&self, index: u64, type_code: u64) -> PendingRecord<'_> {
        let parts = (&*self.first_part, self.later_parts);
        PendingRecord::of_parts(index, type_code, self.compression, parts, self.raw_bytes)
    }
}
