//! A record of the journal: the first blocks of some files in one directory. The layout is in docs/format.md, "Journals".

use std::path::Path;

use super::patch::{put_name, take, take_name};
use crate::codec::{FileHeader, FileKind};
use crate::directory;
use lsfs_io::{AlignedBuf, SECTOR_BYTES};

/// The type code of these records.
pub(super) const IMAGES: u64 = 2;
/// What the record of new files revokes: all earlier images of their directory.
pub(super) const CREATION: u64 = u64::MAX;
/// An image is stored in chunks of this size, without those that are all zeros.
const CHUNK_BYTES: usize = 64;
/// The longest file that an image may ask for: four of the largest blocks.
const FILE_BYTES_MAX: u32 = 128 << 10;

/// The beginning of a file: its header, and for final data its state.
#[derive(Clone, Debug)]
pub(crate) struct FileImage {
    pub(super) file_name: String,
    /// The file is at least this long.
    pub(super) file_bytes: u32,
    pub(super) image_bytes: u32,
    pub(super) header: FileHeader,
    chunks: Vec<(u16, [u8; CHUNK_BYTES])>,
}

impl FileImage {
    /// The image of whole blocks that begin with a file header.
    pub(crate) fn new(path: &Path, file_bytes: u64, blocks: &[u8]) -> FileImage {
        assert!(
            (blocks.len() as u64..=FILE_BYTES_MAX.into()).contains(&file_bytes),
            "only small files have images"
        );
        let chunks = (0..).zip(blocks.as_chunks().0.iter().copied());
        FileImage {
            file_name: path
                .file_name()
                .and_then(|name| name.to_str())
                .expect("the engine has named it")
                .to_string(),
            file_bytes: file_bytes as u32,
            image_bytes: blocks.len() as u32,
            header: FileHeader::decode(blocks).expect("the engine has encoded it"),
            chunks: chunks.filter(|(_, chunk)| *chunk != [0; CHUNK_BYTES]).collect(),
        }
    }

    /// The image of a new file, which has only its header.
    pub(crate) fn blank(path: &Path, file_bytes: u64, header: &FileHeader) -> FileImage {
        let mut block = vec![0; header.block_bytes as usize];
        header.encode(&mut block);
        FileImage::new(path, file_bytes, &block)
    }

    pub(super) fn is_blank(&self) -> bool {
        self.image_bytes == self.header.block_bytes
    }

    pub(super) fn blocks(&self) -> AlignedBuf {
        expand(self.image_bytes, &self.chunks).expect("its chunks lie within it")
    }

    fn decode(bytes: &mut &[u8]) -> Option<FileImage> {
        let file_name = take_name(bytes).filter(|name| !name.contains('/'))?.to_string();
        let (file_bytes, image_bytes) =
            (u32::from_le_bytes(*take(bytes)?), u32::from_le_bytes(*take(bytes)?));
        if file_bytes > FILE_BYTES_MAX
            || !(1..=file_bytes).contains(&image_bytes)
            || !image_bytes.is_multiple_of(SECTOR_BYTES as u32)
        {
            return None;
        }
        let count = u16::from_le_bytes(*take(bytes)?);
        let chunks = (0..count).map(|_| Some((u16::from_le_bytes(*take(bytes)?), *take(bytes)?)));
        let chunks = chunks.collect::<Option<Vec<_>>>()?;
        let header = FileHeader::decode(&expand(image_bytes, &chunks)?).ok()?;
        let fits_name = match header.kind {
            FileKind::FinalData => file_name.ends_with(".a") || file_name.ends_with(".b"),
            FileKind::Segment => directory::base_index_of(&file_name) == Some(header.base_index),
            _ => false,
        };
        let has_whole_blocks =
            [file_bytes, image_bytes].iter().all(|len| len.is_multiple_of(header.block_bytes));
        (fits_name && has_whole_blocks).then_some(FileImage {
            file_name,
            file_bytes,
            image_bytes,
            header,
            chunks,
        })
    }
}

fn expand(image_bytes: u32, chunks: &[(u16, [u8; CHUNK_BYTES])]) -> Option<AlignedBuf> {
    let mut blocks = AlignedBuf::zeroed(image_bytes as usize);
    for (number, chunk) in chunks {
        *blocks.as_chunks_mut().0.get_mut(usize::from(*number))? = *chunk;
    }
    Some(blocks)
}

#[derive(Debug)]
pub(super) struct ImageRecord<'a> {
    /// The directory of the files, within the one that has the journal.
    pub(super) name: &'a str,
    /// Its images in earlier records below this index no longer count.
    pub(super) revokes_below: u64,
    pub(super) images: Vec<FileImage>,
}

pub(super) fn encode(name: &str, revokes_below: u64, images: &[FileImage]) -> Vec<u8> {
    let mut out = Vec::new();
    put_name(&mut out, name);
    out.extend(revokes_below.to_le_bytes());
    for image in images {
        put_name(&mut out, &image.file_name);
        out.extend(image.file_bytes.to_le_bytes());
        out.extend(image.image_bytes.to_le_bytes());
        out.extend((image.chunks.len() as u16).to_le_bytes());
        for (number, chunk) in &image.chunks {
            out.extend(number.to_le_bytes());
            out.extend(chunk);
        }
    }
    out
}

impl<'a> ImageRecord<'a> {
    pub(super) fn decode(mut bytes: &'a [u8]) -> Option<ImageRecord<'a>> {
        let (name, revokes_below) = (take_name(&mut bytes)?, u64::from_le_bytes(*take(&mut bytes)?));
        let mut images = Vec::new();
        while !bytes.is_empty() {
            images.push(FileImage::decode(&mut bytes)?);
        }
        Some(ImageRecord { name, revokes_below, images })
    }
}
