//! Names of the objects in a store. Whoever knows them can read a namespace without this program.

use std::fmt;
use std::str::FromStr;

use object_store::path::Path;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The longest path of a file. With everything around it, its key is no longer than S3 allows.
const PATH_BYTES_MAX: usize = 850;
/// The longest name of a namespace or of a pin.
const NAME_BYTES_MAX: usize = 64;
/// The longest key that S3 allows.
const KEY_BYTES_MAX: usize = 1024;
/// In a namespace while it is being deleted: nobody publishes then.
pub(crate) const DELETING: &str = "deleting";
/// What the paths of all doors begin with. The S3 door has the paths that are left, so no bucket can have one of these names.
pub const ROUTES: [&str; 18] = [
    "advisor",
    "blob",
    "console",
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "grpc.reflection.v1alpha.ServerReflection",
    "healthz",
    "hints",
    "list",
    "log.v1.Log",
    "metrics",
    "peer",
    "readv",
    "readyz",
    "store",
    "test_head",
    "test_stream",
    "v1",
];

/// A namespace with this file holds the old records of a cluster. Only its nodes may change it.
pub const CLUSTER_ID: &str = "@cluster/id";

/// Why a name cannot be one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameFault {
    /// The path of a file.
    #[error("{path:?} is no path of a file: {reason}")]
    Path {
        /// What was given, at most its beginning.
        path: String,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The name of a namespace or pin.
    #[error(
        "{0:?} cannot be the name of a {1}: use 1 to {NAME_BYTES_MAX} of the letters a-z, A-Z, 0-9, '.', '_' and '-'"
    )]
    Name(String, &'static str),
    /// The name of a namespace, under which S3 clients could not reach it.
    #[error("{0:?} cannot be the name of a namespace or bucket: {1}; choose another one")]
    Reserved(String, &'static str),
    /// A header of a request to a bucket.
    #[error("the value of {0} is not UTF-8, so it cannot be signed")]
    Header(String),
    /// The text of HEAD or of a pin.
    #[error("{0:?} is no version: expected a number, as in v-12")]
    Version(String),
}

fn beginning(text: &str) -> String {
    text.chars().take(100).collect()
}

/// Checks the path of a file, before anybody is asked for it.
///
/// # Errors
/// If it is empty, absolute or too long, or has a part that is empty, `.` or `..`, or a control character.
pub fn check_path(path: &str) -> Result<(), NameFault> {
    let reason = if path.is_empty() {
        "it is empty"
    } else if path.len() > PATH_BYTES_MAX {
        "it is longer than 850 bytes"
    } else if path.starts_with('/') {
        "it begins with /"
    } else if path.split('/').any(str::is_empty) {
        "one of its parts is empty"
    } else if path.split('/').any(|part| part == "." || part == "..") {
        "one of its parts is . or .."
    } else if path.chars().any(char::is_control) {
        "it has a control character"
    } else {
        return Ok(());
    };
    Err(NameFault::Path { path: beginning(path), reason })
}

fn check_name(name: &str, what: &'static str) -> Result<(), NameFault> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_name = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed);
    match is_name && name != "." && name != ".." {
        true => Ok(()),
        false => Err(NameFault::Name(beginning(name), what)),
    }
}

/// Checks the name of a namespace.
///
/// # Errors
/// If it has other characters than letters, digits, `.`, `_` and `-`, or too many.
pub fn check_namespace(namespace: &str) -> Result<(), NameFault> {
    check_name(namespace, "namespace")
}

/// Checks the name of a namespace in which something is to be published.
///
/// # Errors
/// As for [`check_namespace`], and if it is one of [`ROUTES`] or ends like a version.
pub fn check_new_namespace(namespace: &str) -> Result<(), NameFault> {
    check_namespace(namespace)?;
    let reason = if ROUTES.contains(&namespace) {
        "servers have a path of that name"
    } else if split_bucket(namespace).1.is_some() {
        "S3 clients name a version of a namespace so"
    } else {
        return Ok(());
    };
    Err(NameFault::Reserved(namespace.to_string(), reason))
}

/// The namespace that a bucket of the S3 door is, and the version if it ends in one: `data.v12`, or `data.v-12`.
pub fn split_bucket(bucket: &str) -> (&str, Option<Version>) {
    let split = || {
        let (namespace, end) =
            bucket.rsplit_once('.').filter(|(_, end)| end.starts_with('v') && end.trim() == *end)?;
        Some((namespace, Some(end.parse().ok()?)))
    };
    split().unwrap_or((bucket, None))
}

/// Checks the key of an object that nobody has published.
///
/// # Errors
/// If it is empty or too long, or has a part that is `.` or `..`: in a URL, that leads to another object, or out of the bucket.
pub(crate) fn check_key(key: &str) -> Result<(), NameFault> {
    let reason = if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
        "a key has 1 to 1024 bytes"
    } else if key.split('/').any(|part| part == "." || part == "..") {
        "one of its parts is . or .."
    } else {
        return Ok(());
    };
    Err(NameFault::Path { path: beginning(key), reason })
}

/// Checks the name of a pin.
///
/// # Errors
/// As for [`check_namespace`].
pub(crate) fn check_pin(pin: &str) -> Result<(), NameFault> {
    check_name(pin, "pin")
}

/// The number of a version. Greater ones are newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Version(pub u64);

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("v-{}", self.0))
    }
}

impl FromStr for Version {
    type Err = NameFault;

    /// Reads `v-12`, and `12` and `v12` as others write it.
    fn from_str(text: &str) -> Result<Version, NameFault> {
        let trimmed = text.trim();
        let digits = trimmed.strip_prefix("v-").or_else(|| trimmed.strip_prefix('v')).unwrap_or(trimmed);
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        let number = digits.parse().ok().filter(|_| is_number);
        number.map(Version).ok_or_else(|| NameFault::Version(beginning(text)))
    }
}

/// The SHA-256 of a file's bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileHash(pub [u8; 32]);

/// What a hash in a manifest begins with.
const SHA_256: &str = "sha256:";

impl FileHash {
    /// The hash of a file with these bytes.
    pub fn of(bytes: &[u8]) -> FileHash {
        FileHash(Sha256::digest(bytes).into())
    }
}

impl fmt::Display for FileHash {
    /// 64 digits.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";

        // In one piece: it is written for each request.
        let mut text = [0; 64];
        for (pair, byte) in text.as_chunks_mut::<2>().0.iter_mut().zip(self.0) {
            *pair = [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]];
        }
        f.write_str(std::str::from_utf8(&text).unwrap_or_default())
    }
}

impl fmt::Debug for FileHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SHA_256}{self}")
    }
}

impl FromStr for FileHash {
    type Err = &'static str;

    /// Reads 64 digits, with `sha256:` before them or without.
    fn from_str(text: &str) -> Result<FileHash, &'static str> {
        let wrong = "expected sha256: and 64 hexadecimal digits";
        let digits = text.strip_prefix(SHA_256).unwrap_or(text).as_bytes();
        let mut hash = [0; 32];
        if digits.len() != 2 * hash.len() {
            return Err(wrong);
        }
        for (byte, pair) in hash.iter_mut().zip(digits.as_chunks::<2>().0) {
            let digit = |digit: u8| char::from(digit).to_digit(16).ok_or(wrong);
            *byte = (digit(pair[0])? << 4 | digit(pair[1])?) as u8;
        }
        Ok(FileHash(hash))
    }
}

/// What all keys of a namespace begin with.
pub fn namespace_prefix(namespace: &str) -> String {
    format!("namespaces/{namespace}/")
}

/// Names the present version: `v-12` and a new line.
pub fn manifest_head_key(namespace: &str) -> String {
    format!("namespaces/{namespace}/HEAD")
}

/// Where the manifest of a version is.
pub fn manifest_version_key(namespace: &str, version: Version) -> String {
    format!("namespaces/{namespace}/manifests/{version}.json.gz")
}

/// What the keys of all manifests begin with.
pub fn manifests_prefix(namespace: &str) -> String {
    format!("namespaces/{namespace}/manifests")
}

/// Where the bytes of a file are. Only their hash decides, so a file that stays the same is there once.
pub fn file_key(namespace: &str, path: &str, hash: &FileHash) -> String {
    format!("namespaces/{namespace}/files/{path}/v-{hash}")
}

/// Where they are if there is an object with the name of that folder.
pub fn root_key(namespace: &str, hash: &FileHash) -> String {
    format!("namespaces/{namespace}/files/v-{hash}")
}

/// Where the checksums of the extents are, beside the bytes with this key.
pub fn checksums_key(file_key: &str) -> String {
    format!("{file_key}.crc32c")
}

/// Whether publishing gives such names to the bytes of files. Other programs may have put theirs there, too.
pub(crate) fn is_of_file(location: &Path) -> bool {
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let Some(rest) = location.filename().and_then(|name| name.strip_prefix("v-")) else { return false };
    let rest = rest.strip_suffix(".crc32c").unwrap_or(rest);
    let (hash, again) = rest.split_once('-').unwrap_or((rest, "2"));
    hash.parse::<FileHash>().is_ok() && digits(again)
}

/// A version that garbage collection keeps.
pub fn pin_key(namespace: &str, pin: &str) -> String {
    format!("namespaces/{namespace}/pins/{pin}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked_before_anybody_is_asked() {
        for path in ["a", "a/b.txt", "données/ü", "a b", "...", "a/..b", &"x".repeat(850)] {
            assert_eq!(check_path(path), Ok(()), "{path}");
        }
        for (path, hint) in [
            ("", "empty"),
            ("/etc/passwd", "begins with /"),
            ("a//b", "part"),
            ("a/", "part"),
            ("../a", ".."),
            ("a/./b", ".."),
            ("a\0b", "control"),
            ("a\nb", "control"),
            (&"x".repeat(851), "longer"),
        ] {
            assert!(check_path(path).unwrap_err().to_string().contains(hint), "{path:?}");
        }
        assert_eq!(check_namespace("training-data_2.1"), Ok(()));
        for namespace in ["", "a/b", "..", "a b", &"x".repeat(65)] {
            assert!(check_namespace(namespace).is_err(), "{namespace:?}");
        }
    }

    #[test]
    fn every_namespace_is_a_bucket() {
        assert_eq!(split_bucket("a.v1.v12"), ("a.v1", Some(Version(12))));
        for name in ["data", "my_data", "Train", "ab", "data.v", "data.v2x", "data.2", "v2", "blobs"] {
            assert_eq!((check_new_namespace(name), split_bucket(name)), (Ok(()), (name, None)));
        }
        for name in ["blob", "v1", "console", "data.v2", "data.v-2"] {
            assert!(matches!(check_new_namespace(name), Err(NameFault::Reserved(..))), "{name}");
        }
    }

    #[test]
    fn versions_are_read_as_others_write_them() {
        for (text, version) in [("v-12\n", 12), ("12", 12), ("v12", 12), (" v-0 ", 0)] {
            assert_eq!(text.parse(), Ok(Version(version)), "{text:?}");
        }
        for text in ["", "v-", "v--1", "-1", "+1", "v-1.0", "99999999999999999999", "HEAD"] {
            assert!(text.parse::<Version>().is_err(), "{text:?}");
        }
        assert_eq!(format!("{} {:<5}!", Version(12), Version(9)), "v-12 v-9  !");
    }

    #[test]
    fn keys_are_as_documented() {
        let hash: FileHash = format!("sha256:{}", "0a".repeat(32)).parse().unwrap();
        let key = file_key("ns", "a/b.txt", &hash);
        assert_eq!(key, format!("namespaces/ns/files/a/b.txt/v-{}", "0a".repeat(32)));
        assert_eq!(checksums_key(&key), format!("{key}.crc32c"));
        assert_eq!(manifest_head_key("ns"), "namespaces/ns/HEAD");
        assert_eq!(manifest_version_key("ns", Version(3)), "namespaces/ns/manifests/v-3.json.gz");
        assert_eq!(pin_key("ns", "model-7"), "namespaces/ns/pins/model-7");
        for text in ["", "sha256:", &"0a".repeat(31), &"zz".repeat(32), &"é".repeat(32)] {
            assert!(text.parse::<FileHash>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn only_names_that_publishing_gives_are_touched() {
        let is_ours = |name: &str| is_of_file(&Path::from(format!("namespaces/ns/files/a/{name}")));
        let hash = "0a".repeat(32);
        for name in [format!("v-{hash}"), format!("v-{hash}-2"), format!("v-{hash}-2.crc32c")] {
            assert!(is_ours(&name), "{name}");
        }
        for name in [
            "notes.txt",
            "clock-speeds.csv",
            "try-1.parquet",
            "v-7.json.gz",
            "v-",
            "v-7",
            &hash,
            &format!("v-{hash}.txt"),
            &format!("v-{hash}-x"),
        ] {
            assert!(!is_ours(name), "{name}");
        }
    }
}
