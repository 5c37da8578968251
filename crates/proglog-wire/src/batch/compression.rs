//! How the records of a batch are compressed.

use std::io::{self, Read, Write};

use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use super::BATCH_HEADER_BYTES;

/// The compressions that batches may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
pub enum Compression {
    /// None.
    #[default]
    None = 0,
    /// Gzip: the slowest.
    Gzip = 1,
    /// Snappy, as one raw block or in the frames of the Java client.
    Snappy = 2,
    /// LZ4 in its frame format: the fastest.
    Lz4 = 3,
    /// Zstandard: the smallest.
    Zstd = 4,
}

const ZSTD_LEVEL: i32 = 3;

/// The Java client's frames begin with this, two versions of 4 bytes, and then have blocks after their lengths. No raw
/// block begins so: its first element would copy from before the beginning.
const SNAPPY_FRAMES_MAGIC: &[u8] = b"\x82SNAPPY\0";
const SNAPPY_FRAMES_HEADER_BYTES: usize = 16;
/// No raw block grows more than this: 3 bytes become 64 at most.
const SNAPPY_GROWTH_MAX: usize = 22;

/// The first allocation for decompressed bytes.
const FIRST_BYTES: usize = 16 << 10;

/// Why records could not be decompressed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecompressFault {
    /// Not valid compressed data.
    #[error("records do not decompress: {0}")]
    Invalid(String),
    /// There are more bytes than allowed.
    #[error("records decompress to more than the limit of {0} bytes")]
    OverLimit(usize),
}

impl From<io::Error> for DecompressFault {
    fn from(error: io::Error) -> Self {
        DecompressFault::Invalid(error.to_string())
    }
}

impl From<snap::Error> for DecompressFault {
    fn from(error: snap::Error) -> Self {
        DecompressFault::Invalid(error.to_string())
    }
}

impl Compression {
    /// All of them, in the order of their codes.
    pub const ALL: [Compression; 5] =
        [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

    /// The code in a batch's attributes.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// The compression with this code.
    pub fn from_code(code: u8) -> Option<Self> {
        Compression::ALL.into_iter().find(|compression| compression.code() == code)
    }

    /// Fills `out` with the batch `plain`, compressed, but for its header. Returns whether that has made it shorter.
    pub(super) fn shortens(self, plain: &[u8], out: &mut Vec<u8>) -> bool {
        if self == Compression::None {
            return false;
        }
        out.clear();
        out.resize(BATCH_HEADER_BYTES, 0);
        self.compress(&plain[BATCH_HEADER_BYTES..], None, out).is_ok() && out.len() < plain.len()
    }

    /// Appends `raw` to `out`, compressed. Only gzip and Zstandard have levels.
    pub(super) fn compress(self, raw: &[u8], level: Option<i32>, out: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Compression::None => out.extend_from_slice(raw),
            Compression::Gzip => {
                let level = level.and_then(|level| u32::try_from(level).ok()).map(flate2::Compression::new);
                let mut encoder = flate2::write::GzEncoder::new(out, level.unwrap_or_default());
                encoder.write_all(raw)?;
                encoder.finish()?;
            }
            Compression::Snappy => {
                let start = out.len();
                out.resize(start + snap::raw::max_compress_len(raw.len()), 0);
                let compressed = snap::raw::Encoder::new().compress(raw, &mut out[start..])?;
                out.truncate(start + compressed);
            }
            Compression::Lz4 => {
                // As the Java client writes it. It reads no blocks that refer to earlier ones.
                let info = FrameInfo::new().block_mode(BlockMode::Independent).block_size(BlockSize::Max64KB);
                let mut encoder = FrameEncoder::with_frame_info(info, out);
                encoder.write_all(raw)?;
                // Otherwise a frame of one block would have its content size, which is 8 bytes more.
                encoder.flush()?;
                encoder.finish()?;
            }
            Compression::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(out, level.unwrap_or(ZSTD_LEVEL))?;
                encoder.set_pledged_src_size(Some(raw.len() as u64))?;
                encoder.write_all(raw)?;
                encoder.finish()?;
            }
        }
        Ok(())
    }

    /// Decompresses `stored` into `out`, whose old content goes. More than `limit_bytes` are a fault, and `out` never
    /// allocates more than one byte beyond them.
    ///
    /// Zstandard also reserves its window, at most 128 MiB, but uses only as much as it has decompressed.
    pub fn decompress(
        self,
        stored: &[u8],
        limit_bytes: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), DecompressFault> {
        out.clear();
        match self {
            Compression::None => read_to_limit(stored, limit_bytes, out),
            Compression::Gzip => {
                read_to_limit(flate2::bufread::MultiGzDecoder::new(stored), limit_bytes, out)
            }
            Compression::Snappy => decompress_snappy(stored, limit_bytes, out),
            Compression::Lz4 => decompress_lz4(stored, limit_bytes, out),
            Compression::Zstd => {
                read_to_limit(zstd::stream::read::Decoder::with_buffer(stored)?, limit_bytes, out)
            }
        }
    }
}

/// Appends all that `reader` has.
fn read_to_limit(
    mut reader: impl Read,
    limit_bytes: usize,
    out: &mut Vec<u8>,
) -> Result<(), DecompressFault> {
    // One byte more shows that there is more.
    let end = limit_bytes.saturating_add(1);
    while out.len() < end {
        // Doubles the buffer, as a vector does, but never beyond the end.
        let room = out.len().max(FIRST_BYTES).min(end - out.len());
        out.reserve_exact(room);
        if reader.by_ref().take(room as u64).read_to_end(out)? < room {
            return Ok(());
        }
    }
    Err(DecompressFault::OverLimit(limit_bytes))
}

fn decompress_lz4(stored: &[u8], limit_bytes: usize, out: &mut Vec<u8>) -> Result<(), DecompressFault> {
    let mut rest = stored;
    read_to_limit(Lz4Blocks { frame: stored, decoder: FrameDecoder::new(&mut rest) }, limit_bytes, out)?;
    match rest.len() {
        0 => Ok(()),
        more => Err(DecompressFault::Invalid(format!("{more} bytes follow the LZ4 frame"))),
    }
}

/// Reads an LZ4 frame, even one whose producer has not closed it: released versions accept and store those.
struct Lz4Blocks<'a, R: Read> {
    frame: &'a [u8],
    decoder: FrameDecoder<R>,
}

impl<R: Read> Read for Lz4Blocks<'_, R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        match self.decoder.read(buf) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && lacks_end_mark(self.frame) => Ok(0),
            read => read,
        }
    }
}

/// Whether an LZ4 frame has whole blocks, and no end mark after them.
fn lacks_end_mark(frame: &[u8]) -> bool {
    const IS_UNCOMPRESSED: u32 = 1 << 31;
    let [0x04, 0x22, 0x4D, 0x18, flags, ..] = frame else { return false };
    let [content_size, dictionary_id, block_checksum] =
        [(0x08, 8), (0x01, 4), (0x10, 4)].map(|(flag, bytes)| if flags & flag == 0 { 0 } else { bytes });
    let mut rest = frame.get(7 + content_size + dictionary_id..);
    while let Some((size, after)) = rest.and_then(<[u8]>::split_first_chunk) {
        rest = match u32::from_le_bytes(*size) {
            0 => None,
            size => after.get((size & !IS_UNCOMPRESSED) as usize + block_checksum..),
        };
    }
    rest.is_some()
}

fn decompress_snappy(stored: &[u8], limit_bytes: usize, out: &mut Vec<u8>) -> Result<(), DecompressFault> {
    let mut raw_bytes = 0;
    for block in snappy_blocks(stored) {
        let block = block?;
        let grown = snap::raw::decompress_len(block)?;
        if grown / SNAPPY_GROWTH_MAX > block.len() {
            let lie = format!("a snappy block of {} bytes says that it becomes {grown}", block.len());
            return Err(DecompressFault::Invalid(lie));
        }
        raw_bytes += grown;
        if raw_bytes > limit_bytes {
            return Err(DecompressFault::OverLimit(limit_bytes));
        }
    }
    out.reserve_exact(raw_bytes);
    out.resize(raw_bytes, 0);
    let mut at = 0;
    for block in snappy_blocks(stored) {
        at += snap::raw::Decoder::new().decompress(block?, &mut out[at..])?;
    }
    Ok(())
}

/// The raw blocks in `stored`: all of it, or those in the Java client's frames.
fn snappy_blocks(stored: &[u8]) -> impl Iterator<Item = Result<&[u8], DecompressFault>> {
    let in_frames = stored.starts_with(SNAPPY_FRAMES_MAGIC);
    let mut rest =
        if in_frames { stored.get(SNAPPY_FRAMES_HEADER_BYTES..).unwrap_or_default() } else { stored };
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        if !in_frames {
            return Some(Ok(std::mem::take(&mut rest)));
        }
        let split = rest.split_first_chunk().and_then(|(block_bytes, after)| {
            after.split_at_checked(u32::from_be_bytes(*block_bytes) as usize)
        });
        let Some((block, after)) = split else {
            let left = std::mem::take(&mut rest).len();
            let cut = format!("a snappy frame is cut short at {left} bytes");
            return Some(Err(DecompressFault::Invalid(cut)));
        };
        rest = after;
        Some(Ok(block))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT_BYTES: usize = 1 << 20;

    fn compressed(compression: Compression, raw: &[u8]) -> Vec<u8> {
        let mut stored = b"before".to_vec();
        compression.compress(raw, None, &mut stored).unwrap();
        stored.split_off(b"before".len())
    }

    #[test]
    fn what_is_as_long_as_the_limit_is_read_back() {
        let text = b"the same words, ".repeat(LIMIT_BYTES / 16);
        let mut out = Vec::new();
        for compression in Compression::ALL {
            for raw in [&b"x"[..], &text[..100_000], &text] {
                let stored = compressed(compression, raw);
                assert_eq!(compression.decompress(&stored, LIMIT_BYTES, &mut out), Ok(()), "{compression:?}");
                assert!(out == raw, "{compression:?}");
                let short = compression.decompress(&stored, raw.len() - 1, &mut out);
                assert_eq!(short, Err(DecompressFault::OverLimit(raw.len() - 1)), "{compression:?}");
            }
        }
    }

    #[test]
    fn lz4_blocks_are_independent() {
        for bytes in [100, 200_000] {
            let stored = compressed(Compression::Lz4, &vec![7; bytes]);
            assert_eq!(stored[..6], [0x04, 0x22, 0x4D, 0x18, 0x60, 0x40], "magic, flags, largest block");
        }
    }

    #[test]
    fn an_lz4_frame_may_lack_its_end_mark_but_no_part_of_a_block() {
        for (raw, is_checked) in [(&b"x"[..], false), (&[7; 1000], false), (&[7; 1000], true)] {
            let info = FrameInfo::new().block_checksums(is_checked).content_checksum(is_checked);
            let info = info.content_size(is_checked.then_some(raw.len() as u64));
            let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
            encoder.write_all(raw).unwrap();
            encoder.flush().unwrap();
            let stored = encoder.finish().unwrap();
            let (first_block, end_mark) =
                if is_checked { (15, stored.len() - 8) } else { (7, stored.len() - 4) };
            for cut in first_block + 4..=stored.len() {
                let mut out = Vec::new();
                let read = Compression::Lz4.decompress(&stored[..cut], LIMIT_BYTES, &mut out).map(|()| out);
                let is_whole = (end_mark..end_mark + 4).contains(&cut) || cut == stored.len();
                assert_eq!(read.ok().as_deref(), is_whole.then_some(raw), "{cut} of {}", stored.len());
            }
        }
    }

    #[test]
    fn a_bomb_allocates_no_more_than_the_limit() {
        for compression in Compression::ALL {
            let bomb = compressed(compression, &vec![0; 8 * LIMIT_BYTES]);
            let mut out = vec![0; 3 * LIMIT_BYTES / 4];
            let fault = compression.decompress(&bomb, LIMIT_BYTES, &mut out);
            assert_eq!(fault, Err(DecompressFault::OverLimit(LIMIT_BYTES)), "{compression:?}");
            assert!(out.capacity() <= LIMIT_BYTES + 1, "{compression:?}: {}", out.capacity());
        }
        // A block that says that it becomes 1 MiB.
        let mut out = Vec::new();
        let lie = Compression::Snappy.decompress(b"\x80\x80\x40\0x", LIMIT_BYTES, &mut out);
        assert!(matches!(lie, Err(DecompressFault::Invalid(_))), "{lie:?}");
        assert_eq!(out.capacity(), 0);
    }

    #[test]
    fn snappy_in_the_frames_of_the_java_client_is_read() {
        let mut stored = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
        for part in [&b"one, "[..], &b"two, ".repeat(1000)] {
            let block = compressed(Compression::Snappy, part);
            stored.extend((block.len() as u32).to_be_bytes());
            stored.extend(block);
        }
        let mut out = Vec::new();
        Compression::Snappy.decompress(&stored, LIMIT_BYTES, &mut out).unwrap();
        assert_eq!(out, [&b"one, "[..], &b"two, ".repeat(1000)].concat());
        for cut in SNAPPY_FRAMES_HEADER_BYTES + 1..stored.len() {
            let fault = Compression::Snappy.decompress(&stored[..cut], LIMIT_BYTES, &mut out);
            // The first block is followed by the length of the second.
            let is_whole = cut == SNAPPY_FRAMES_HEADER_BYTES + 4 + 7;
            assert_eq!(fault.is_ok(), is_whole, "{cut}");
        }
    }
}
