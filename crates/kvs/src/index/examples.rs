//! The pages that docs/format.md shows.

use lsfs::codec::crc32c;

use super::directory::Directory;
use super::file::{PageImage, check_header, encode_header};
use super::page::{ExpectedPage, PAGE_BYTES, Page};

const FILE_ID: u64 = 0x1122_3344_5566_7788;
const HASH: u64 = 0xB123_4567_89AB_CDEF;
const ADDRESS: u64 = 2 << 27 | 4096;
const EXPECTED: ExpectedPage = ExpectedPage {
    file_id: FILE_ID,
    place: 5,
    depth: 3,
    prefix: 0xA000_0000,
    generation_max: 4,
    checksum: None,
};

/// The file header.
pub(crate) fn header_image() -> Vec<u8> {
    let mut image = vec![0; PAGE_BYTES];
    encode_header(&mut image, FILE_ID);
    image[..24].to_vec()
}

/// A page of slots, up to its first slot.
pub(crate) fn page_image() -> Vec<u8> {
    let mut page = Page::empty(3, 0xA000_0000);
    page.insert(HASH, ADDRESS);
    let mut image = vec![0; PAGE_BYTES];
    page.encode(&mut image, FILE_ID, 5, 4);
    assert_eq!(Page::decode(&image, &EXPECTED), Ok(page));
    assert!(image[40..].iter().all(|&byte| byte == 0));
    image[..40].to_vec()
}

/// A page of the directory, up to its last entry.
pub(crate) fn directory_image() -> Vec<u8> {
    let mut directory = Directory::of_one(5);
    directory.split(0, 0, 7);
    let mut image = vec![0; PAGE_BYTES];
    for chunk in directory.chunks() {
        chunk.encode(&mut image, FILE_ID, 6, 4);
    }
    assert!(image[40..].iter().all(|&byte| byte == 0));
    image[..40].to_vec()
}

/// Pads any bytes to a page, and decodes that as the header and, with the checksum corrected, as each kind of page.
pub(crate) fn decode_any(input: &[u8]) {
    let (mut image, len) = (vec![0; PAGE_BYTES], input.len().min(PAGE_BYTES));
    image[..len].copy_from_slice(&input[..len]);
    let _header = check_header(&image, FILE_ID);
    let checksum = crc32c(0, &image[8..]);
    image[4..8].copy_from_slice(&checksum.to_le_bytes());
    let _page = Page::decode(&image, &EXPECTED);
    let depth = image[26];
    if Directory::chunk_count(depth) == Some(1)
        && let Ok(directory) = Directory::from_chunks(depth, FILE_ID, 4, std::iter::once((6, image)))
    {
        let _extents = directory.extents();
    }
}
