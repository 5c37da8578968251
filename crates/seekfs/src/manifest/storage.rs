//! Where the bytes of a file are, and their checksums.

use percent_encoding::{AsciiSet, percent_decode_str, utf8_percent_encode};

use super::File;
use crate::layout::{self, checksums_key, file_key, namespace_prefix, root_key};

const SCHEME: &str = "s3://";
const VERSION: &str = "?versionId=";
const ESCAPED: &AsciiSet = &AsciiSet::EMPTY.add(b'%').add(b'?');

/// An object in a user's bucket that a version names. In a manifest, its key is `s3://BUCKET/KEY?versionId=ID`.
#[derive(Debug, PartialEq)]
pub(crate) struct Adopted {
    pub(crate) bucket: String,
    pub(crate) key: String,
    /// If the bucket keeps versions.
    pub(crate) version: Option<String>,
}

impl Adopted {
    pub(crate) fn parse(url: &str) -> Option<Adopted> {
        let (bucket, rest) = url.strip_prefix(SCHEME)?.split_once('/')?;
        let (key, version) =
            rest.split_once(VERSION).map_or((rest, None), |(key, id)| (key, Some(id.to_string())));
        let key = percent_decode_str(key).decode_utf8().ok()?.into_owned();
        layout::check_namespace(bucket).and(layout::check_key(&key)).ok()?;
        Some(Adopted { bucket: bucket.to_string(), key, version })
    }

    pub(crate) fn url(&self) -> String {
        let version = self.version.as_ref().map(|id| format!("{VERSION}{id}")).unwrap_or_default();
        format!("{SCHEME}{}/{}{version}", self.bucket, utf8_percent_encode(&self.key, ESCAPED))
    }
}

impl File {
    /// The key of its bytes in the store, or the URL of an object that was adopted.
    pub fn key_in(&self, namespace: &str) -> String {
        match &self.key {
            Some(key) => key.to_string(),
            None => file_key(namespace, &self.path, &self.hash),
        }
    }

    pub(crate) fn adopted(&self) -> Option<Adopted> {
        Adopted::parse(self.key.as_ref()?)
    }

    /// Whether a publisher has written its bytes, so that only garbage collection removes them.
    pub(crate) fn is_owned_by(&self, namespace: &str) -> bool {
        let is_own =
            |key: &str| key.starts_with(&namespace_prefix(namespace)) && layout::is_of_file(&key.into());
        self.key.as_deref().is_none_or(is_own)
    }

    /// Whether a reader of either would ask for the same object.
    pub(crate) fn is_stored_as(&self, other: &File) -> bool {
        self.key == other.key && (self.etag == other.etag || self.adopted().is_none())
    }

    /// Where the checksums of its extents are written: never beside an object of others.
    pub(crate) fn checksums_key_in(&self, namespace: &str) -> String {
        checksums_key(&if self.is_owned_by(namespace) {
            self.key_in(namespace)
        } else {
            root_key(namespace, &self.hash)
        })
    }

    /// Where they may be found. Layout 1 has them beside any object.
    pub(crate) fn checksums_keys_in(&self, namespace: &str) -> impl Iterator<Item = String> + use<> {
        let may_be_beside = !self.is_owned_by(namespace) && self.adopted().is_none();
        let beside = may_be_beside.then(|| checksums_key(&self.key_in(namespace)));
        std::iter::once(self.checksums_key_in(namespace)).chain(beside)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_the_url_of_an_object_names_it_again() {
        lsfs_proof::fuzz("s3://lake/100%25 ü%3FversionId=/a?versionId=x+y".as_bytes(), |text| {
            if let Some(object) = Adopted::parse(&String::from_utf8_lossy(text)) {
                assert_eq!(Adopted::parse(&object.url()), Some(object));
            }
        });
    }

    #[test]
    fn fuzz_manifests_and_the_names_in_them() {
        use std::io::Write;

        use crate::layout::{Version, check_key, check_namespace, check_pin, split_bucket};
        use crate::manifest::Manifest;

        let decode = |json: &[u8]| {
            let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
            gzip.write_all(json).unwrap();
            Manifest::decode("ns", Version(12), &gzip.finish().unwrap())
        };
        let manifest = r#"{"version":12,"layout":2,"parents":[9],"tombstones":["x"],"follows":11,"files":[
            {"path":"b/c","size":5,"hash":"sha256:HASH","page_table":[{"page_id":0,"off":0,"len":5,"crc32c":7}],
            "storage":{"key":"elsewhere/c","etag":"x"},"mode":420,"mtime":1}]}"#
            .replace("HASH", &"0a".repeat(32));
        decode(manifest.as_bytes()).unwrap();
        let adopted = manifest.replace("elsewhere/c", "s3://lake/c?versionId=1");
        let rounds = lsfs_proof::budget("PROGLOG_FUZZ_ROUNDS", 300, 20_000);
        lsfs_proof::fuzz_with_rounds(&[manifest.as_str(), adopted.as_str(), "ns.v-12"], rounds, |input| {
            if let Ok(manifest) = decode(input) {
                for file in manifest.files.iter().filter(|file| file.size > 0) {
                    assert!(file.page_at(0).is_some() && file.page_at(file.size - 1).is_some());
                }
            }
            let name = String::from_utf8_lossy(input);
            let _names = (split_bucket(&name), check_namespace(&name), check_key(&name), check_pin(&name));
        });
    }
}
