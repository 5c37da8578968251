//! The hash of a file, and the checksums of its pages and extents.

use std::io::{self, Read};

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, TryStreamExt};
use ring::digest::{Context, SHA256};

use crate::error::Result;
use crate::layout::FileHash;
use crate::manifest::{EXTENT_BYTES, Page, combined_crc32c, crc32c};
use crate::silence::unless_silent;

/// What was found out about bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Digested {
    pub(super) size: u64,
    pub(super) hash: FileHash,
    pub(super) pages: Vec<Page>,
    /// CRC-32C of each extent.
    pub(super) extents: Vec<u32>,
}

/// Takes the extents of a file one after the other.
struct Digester {
    /// ring uses vector instructions on processors that have none for SHA.
    sha: Context,
    page_bytes: u32,
    digested: Digested,
}

impl Digester {
    fn new(page_bytes: u32) -> Digester {
        let digested = Digested { size: 0, hash: FileHash([0; 32]), pages: Vec::new(), extents: Vec::new() };
        // Pages begin at extents.
        let page_bytes = page_bytes.next_multiple_of(EXTENT_BYTES as u32);
        Digester { sha: Context::new(&SHA256), page_bytes, digested }
    }

    fn add(&mut self, extent: &[u8]) {
        let Digested { size, pages, extents, .. } = &mut self.digested;
        let (checksum, length) = (crc32c(extent), extent.len() as u32);
        self.sha.update(extent);
        extents.push(checksum);
        match pages.last_mut().filter(|page| page.len < self.page_bytes) {
            Some(page) => {
                page.crc32c = combined_crc32c(page.crc32c, checksum, length.into());
                page.len += length;
            }
            None => pages.push(Page { start: *size, len: length, crc32c: checksum }),
        }
        *size += u64::from(length);
    }

    fn finish(mut self) -> Digested {
        self.digested.hash.0.copy_from_slice(self.sha.finish().as_ref());
        self.digested
    }
}

/// Reads everything once.
pub(super) fn digest(mut source: impl Read, page_bytes: u32) -> io::Result<Digested> {
    let (mut digester, mut extent) = (Digester::new(page_bytes), vec![0; EXTENT_BYTES as usize]);
    loop {
        match read_full(&mut source, &mut extent)? {
            0 => return Ok(digester.finish()),
            length => digester.add(&extent[..length]),
        }
    }
}

/// Fills a buffer, or reads to the end.
pub(super) fn read_full(source: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match source.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// Reads an object of a store once.
pub(super) async fn digest_pieces(
    key: &str,
    mut pieces: impl Stream<Item = Result<Bytes>> + Unpin,
    page_bytes: u32,
) -> Result<Digested> {
    let (mut digester, mut received) = (Digester::new(page_bytes), BytesMut::new());
    while let Some(piece) = unless_silent(key, pieces.try_next()).await?? {
        received.extend_from_slice(&piece);
        while received.len() >= EXTENT_BYTES as usize {
            digester.add(&received.split_to(EXTENT_BYTES as usize));
        }
    }
    if !received.is_empty() {
        digester.add(&received);
    }
    Ok(digester.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_of_extents_make_those_of_pages() {
        let bytes: Vec<u8> = (0..300_000u32).map(|at| (at * 7 / 3) as u8).collect();
        let digested = digest(&bytes[..], 128 << 10).unwrap();
        assert_eq!((digested.size, digested.pages.len(), digested.extents.len()), (300_000, 3, 5));
        for page in &digested.pages {
            assert_eq!(page.crc32c, crc32c(&bytes[page.start as usize..page.end() as usize]));
        }
        assert_eq!(digested.hash.0, FileHash::of(&bytes).0);
        assert_eq!(digest(&b""[..], 1 << 20).unwrap().pages, []);
    }
}
