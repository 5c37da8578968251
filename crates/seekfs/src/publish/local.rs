//! Files of this machine, read in a state that they really had.

use std::fs::Metadata;
use std::io::{self, Read, Seek};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use sha2::{Digest, Sha256};

use super::digest::{Digested, digest, read_full};
use crate::chance::blocking;
use crate::error::{Error, Result};
use crate::manifest::EXTENT_BYTES;

/// A longer file is not held in memory, and goes up in parts.
pub(super) const PART_BYTES: u64 = 16 << 20;
/// A file that keeps changing is read so often.
const READS_MAX: u32 = 3;
/// Two changes within this time may get the same timestamp. Some file systems keep only even seconds.
const TICK: Duration = Duration::from_millis(20);
const COARSE_TICK: Duration = Duration::from_secs(2);

/// The bytes of a file that is published.
#[derive(Clone, Debug)]
pub enum Content {
    /// They are in memory.
    Bytes(Bytes),
    /// They are in a file of this machine.
    File(PathBuf),
}

/// Stands for one state of one file. It includes the inode's change time, which `cp -p` and `touch` cannot set back.
pub(super) type Stamp = [u8; 16];

/// What the file system says about a file. Bytes in memory have none of it.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Attributes {
    pub(super) mode: Option<u32>,
    pub(super) mtime_ms: Option<i64>,
    /// `None` for a pipe, and for the files of `/proc`, which have no size.
    pub(super) stamp: Option<Stamp>,
}

impl Attributes {
    pub(super) fn of(about: &Metadata) -> Attributes {
        let times =
            [about.mtime(), about.mtime_nsec(), about.ctime(), about.ctime_nsec()].map(i64::to_le_bytes);
        let identity = [about.dev(), about.ino(), about.len()].map(u64::to_le_bytes);
        let stamp = Sha256::new().chain_update(times.as_flattened()).chain_update(identity.as_flattened());
        Attributes {
            mode: Some(about.mode() & 0o777),
            mtime_ms: Some(about.mtime().saturating_mul(1000).saturating_add(about.mtime_nsec() / 1_000_000)),
            stamp: stamp.finalize().first_chunk().copied().filter(|_| about.is_file() && about.len() > 0),
        }
    }
}

/// Content that was read once. Only that of a large file is not in memory.
pub(super) struct Examined {
    pub(super) content: Content,
    pub(super) digested: Digested,
    pub(super) attributes: Attributes,
}

impl Content {
    pub(super) async fn examine(self, page_bytes: u32) -> Result<Examined> {
        blocking(move || match &self {
            Content::Bytes(bytes) => {
                let digested = digest(&bytes[..], page_bytes).expect("memory can be read");
                Ok(Examined { content: self, digested, attributes: Attributes::default() })
            }
            Content::File(path) => {
                let read = (0..READS_MAX).find_map(|_| read_unchanged(path, page_bytes).transpose());
                read.ok_or_else(|| Error::Changed(path.display().to_string()))?.map_err(Error::local(path))
            }
        })
        .await
    }
}

/// `None` if the file has changed meanwhile. Writes to a mapping change no timestamp, so the bytes are compared with a second
/// reading, too: here, or while the parts of a large file are sent.
fn read_unchanged(path: &Path, page_bytes: u32) -> io::Result<Option<Examined>> {
    let mut file = std::fs::File::open(path)?;
    let before = file.metadata()?;
    wait_for_next_tick(&before);
    let attributes = Attributes::of(&before);
    let (digested, content) = if before.len() > PART_BYTES {
        (digest((&file).take(before.len()), page_bytes)?, Content::File(path.to_path_buf()))
    } else {
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        if attributes.stamp.is_some() && !has_again(&mut file, &bytes)? {
            return Ok(None);
        }
        (digest(&bytes[..], page_bytes)?, Content::Bytes(bytes.into()))
    };
    let is_same = Attributes::of(&file.metadata()?).stamp == attributes.stamp;
    Ok(is_same.then_some(Examined { content, digested, attributes }))
}

/// After this, any further change gives the file another stamp.
fn wait_for_next_tick(about: &Metadata) {
    let tick = if about.ctime_nsec() == 0 { COARSE_TICK } else { TICK };
    let changed = jiff::Timestamp::new(about.ctime(), about.ctime_nsec() as i32).unwrap_or_default();
    if let Some(wait) = tick.checked_sub(jiff::Timestamp::now().duration_since(changed).unsigned_abs()) {
        std::thread::sleep(wait);
    }
}

fn has_again(file: &mut std::fs::File, bytes: &[u8]) -> io::Result<bool> {
    file.rewind()?;
    let mut buffer = vec![0; bytes.len().min(EXTENT_BYTES as usize)];
    for expected in bytes.chunks(EXTENT_BYTES as usize) {
        let length = read_full(file, &mut buffer)?;
        if buffer[..length] != *expected {
            return Ok(false);
        }
    }
    Ok(true)
}
