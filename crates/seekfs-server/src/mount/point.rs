//! The directory to mount on.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use rustix::io::Errno;
use rustix::mount::UnmountFlags;

use super::MountError;

/// The type of our mounts is `fuse.seekfs`.
pub(super) const SUBTYPE: &str = "seekfs";
/// A mount that does not answer within this time is alive, and stands still.
const ANSWER_TIME: Duration = Duration::from_secs(2);
/// Links that are followed.
const LINKS_MAX: usize = 40;

/// A directory, by the path that the kernel has for it.
pub(super) struct MountPoint(PathBuf);

/// A line of the table of mounts.
struct Mounted {
    /// As in `0:52`.
    device: String,
    path: PathBuf,
    kind: String,
    /// It is no bind mount of a folder.
    is_whole: bool,
}

/// All mounts, the last one first.
fn mounts() -> io::Result<Vec<Mounted>> {
    let read = |line: &[u8]| {
        let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let text = |field: &[u8]| String::from_utf8_lossy(field).into_owned();
        let kind = text(fields.iter().skip_while(|field| **field != b"-").nth(1)?);
        Some(Mounted {
            device: text(fields.get(2)?),
            path: unescaped(fields.get(4)?)?,
            kind,
            is_whole: fields[3] == b"/",
        })
    };
    Ok(fs::read("/proc/self/mountinfo")?.rsplit(|byte| *byte == b'\n').filter_map(read).collect())
}

/// The table writes a space as `\040`.
fn unescaped(field: &[u8]) -> Option<PathBuf> {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut path = parts.next()?.to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(3)?;
        path.push(u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok()?);
        path.extend(rest);
    }
    Some(OsString::from_vec(path).into())
}

/// Takes the mount with this number away from wherever it is by now, and no other: after `umount --lazy`, another one may have its place.
///
/// # Errors
/// If the table of mounts cannot be read. What else goes wrong is logged.
pub(super) fn remove(device: &str, has_ended: bool) -> io::Result<()> {
    let Some(own) = mounts()?.into_iter().rfind(|mounted| mounted.device == device && mounted.is_whole)
    else {
        return Ok(());
    };
    let point = MountPoint(own.path);
    let removed = match point.device().as_deref() == Some(device) {
        // The kernel has given the number to another mount. One whose connection was aborted is still there, and dead.
        _ if has_ended && !point.is_dead() => Ok(()),
        true => point.detach(),
        false => Err(io::Error::other("something else is mounted on top of it")),
    };
    if let Err(error) = removed {
        tracing::warn!(%error, path = %point.0.display(), "could not unmount");
    }
    Ok(())
}

impl MountPoint {
    /// Follows links without entering the directory: what is mounted there may be dead.
    pub(super) fn find(given: &Path) -> Result<MountPoint, MountError> {
        let resolve = || {
            let mut path = std::path::absolute(given)?;
            for _ in 0..LINKS_MAX {
                let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { break };
                let parent = parent.canonicalize()?;
                match fs::read_link(parent.join(name)) {
                    Ok(target) => path = parent.join(target),
                    Err(_) => return Ok(parent.join(name)),
                }
            }
            path.canonicalize()
        };
        resolve().map(MountPoint).map_err(|error| MountPoint(given.to_path_buf()).unusable(&error))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    fn refused(&self, reason: impl ToString) -> MountError {
        MountError::Point { path: self.0.clone(), reason: reason.to_string() }
    }

    fn unusable(&self, error: &io::Error) -> MountError {
        match error.kind() {
            ErrorKind::NotFound => self.refused("there is no such directory; make it first with mkdir"),
            ErrorKind::NotADirectory => self.refused("it is no directory; choose an empty one"),
            _ => self.refused(error),
        }
    }

    /// What is mounted here, if that is FUSE.
    fn mounted(&self) -> Option<Mounted> {
        let top = mounts().ok()?.into_iter().find(|mounted| mounted.path == self.0);
        top.filter(|mounted| mounted.kind == "fuse" || mounted.kind.starts_with("fuse."))
    }

    /// The number of what is mounted here, as in `0:52`.
    pub(super) fn device(&self) -> Option<String> {
        self.mounted().map(|mounted| mounted.device)
    }

    /// Whether the process of the mount is gone. The kernel answers `stat` from its cache, but not this.
    fn is_dead(&self) -> bool {
        let (path, (answer, answered)) = (self.0.clone(), mpsc::channel());
        std::thread::spawn(move || answer.send(rustix::fs::statfs(path).err()));
        matches!(answered.recv_timeout(ANSWER_TIME), Ok(Some(Errno::NOTCONN | Errno::CONNABORTED)))
    }

    /// Takes a mount away, also one that is in use.
    fn detach(&self) -> io::Result<()> {
        match rustix::mount::unmount(&self.0, UnmountFlags::DETACH) {
            Err(Errno::PERM) => {
                let done = Command::new("fusermount3").args(["-u", "-z", "--"]).arg(&self.0).output()?;
                let said = String::from_utf8_lossy(&done.stderr).trim().to_string();
                done.status.success().then_some(()).ok_or_else(|| io::Error::other(said))
            }
            done => Ok(done?),
        }
    }

    /// Removes what a killed process has left, and checks the directory. Nobody else mounts on it while the result is held.
    pub(super) fn prepare(&self) -> Result<File, MountError> {
        let busy = || MountError::Busy(self.0.display().to_string());
        while let Some(mounted) = self.mounted() {
            if mounted.kind != format!("fuse.{SUBTYPE}") || !self.is_dead() {
                return Err(busy());
            }
            self.detach()
                .map_err(|error| self.refused(format!("a dead mount cannot be removed: {error}")))?;
            tracing::warn!(path = %self.0.display(), "a mount whose process was gone has been removed");
        }
        let mut entries = fs::read_dir(&self.0).map_err(|error| self.unusable(&error))?;
        let turn = File::open(&self.0).map_err(|error| self.unusable(&error))?;
        if matches!(turn.try_lock(), Err(TryLockError::WouldBlock)) || self.mounted().is_some() {
            return Err(busy());
        }
        match entries.find_map(|entry| {
            Some(entry.ok()?.file_name()).filter(|name| !lsfs::io::volume::is_harmless(name))
        }) {
            Some(name) => {
                Err(self.refused(format!("a mount would hide {name:?}; choose an empty directory")))
            }
            None => Ok(turn),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_escaped_paths() {
        lsfs_proof::fuzz_target(&[r"/mnt/a\040b", "/mnt/a b\n"], |path| {
            let _any = unescaped(path);
            let escape = |&byte: &u8| match byte {
                b' ' | b'\t' | b'\n' | b'\\' => format!("\\{byte:03o}").into_bytes(),
                _ => vec![byte],
            };
            let field: Vec<u8> = path.iter().flat_map(escape).collect();
            assert_eq!(unescaped(&field).unwrap().into_os_string().into_vec(), path);
        });
    }
}
