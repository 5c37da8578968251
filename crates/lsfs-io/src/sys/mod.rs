//! The system calls that differ between systems. Both backends have the same items.
//!
//! `linux` is the default on Linux. `posix` serves macOS, and Linux with the feature `portable`, where its tests run. A call that a
//! backend lacks fails with `EOPNOTSUPP`, as on a file system that lacks it, so callers have one fallback for both.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[path = "linux.rs"]
mod backend;
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
#[path = "posix.rs"]
mod backend;

use std::io;

pub(crate) use backend::*;

/// A random number that the kernel draws when it starts. Nothing is made up where there is none: the clock can repeat itself, and
/// after a power failure, a repeated id would vouch for writes that were lost.
pub(crate) fn boot_id() -> io::Result<u64> {
    #[cfg(target_vendor = "apple")]
    let text = boot_session()?;
    #[cfg(not(target_vendor = "apple"))]
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(u128::from_str_radix(&text.trim().replace('-', ""), 16).map_err(io::Error::other)? as u64)
}

#[cfg(target_vendor = "apple")]
fn boot_session() -> io::Result<String> {
    let mut text = [0u8; 64];
    let (name, mut len) = (c"kern.bootsessionuuid", text.len());
    // SAFETY: the name ends with a zero, at most `len` bytes are written, and no value is set.
    let result = unsafe {
        libc::sysctlbyname(name.as_ptr(), text.as_mut_ptr().cast(), &raw mut len, std::ptr::null_mut(), 0)
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(std::ffi::CStr::from_bytes_until_nul(&text).map_err(io::Error::other)?.to_string_lossy().into_owned())
}
