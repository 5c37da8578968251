//! Manifests as gzipped JSON.

use std::fmt;
use std::io::{self, BufWriter, Read};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use object_store::path::Path;
use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Adopted, Annex, File, Folders, Manifest, ManifestFault, Page};
use crate::layout::{FileHash, Version, check_path, file_key};

/// What is written. A manifest that names none has layout 1.
const LAYOUT: u32 = 2;
/// The longest JSON: some 300,000 files. Tests need not wait for that many.
const JSON_BYTES_MAX: u64 = if cfg!(test) { 4 << 20 } else { 256 << 20 };

/// A manifest as others read it. Fields that we do not know are passed over.
#[derive(Serialize, Deserialize)]
struct ManifestJson<F> {
    version: Version,
    #[serde(default)]
    layout: u32,
    files: F,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    folders: Option<Folders>,
    #[serde(default)]
    parents: Vec<Version>,
    #[serde(default)]
    tombstones: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    created_at: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    follows: Option<Version>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    namespace_id: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct FileJson {
    path: String,
    size: u64,
    hash: String,
    page_table: Vec<PageJson>,
    storage: StorageJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mode: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mtime: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    published: Option<i64>,
}

#[derive(Serialize, Deserialize)]
struct PageJson {
    page_id: u64,
    off: u64,
    len: u32,
    crc32c: u32,
}

#[derive(Serialize, Deserialize)]
struct StorageJson {
    key: String,
    #[serde(default)]
    etag: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    crc32c_key: Option<String>,
}

impl FileJson {
    fn read(self, namespace: &str, layout: u32) -> Result<File, ManifestFault> {
        let FileJson { path, size, hash, page_table, storage, mode, mtime, .. } = self;
        let hash: FileHash =
            hash.parse().map_err(|reason| ManifestFault::Json(format!("the hash of {path}: {reason}")))?;
        let mut pages = Vec::with_capacity(page_table.len());
        for (number, page) in page_table.into_iter().enumerate() {
            if page.page_id != number as u64 {
                let reason = format!("has the number {}", page.page_id);
                return Err(ManifestFault::Page { path, page: number, reason });
            }
            pages.push(Page { start: page.off, len: page.len, crc32c: page.crc32c });
        }
        // Some write a page for an empty file.
        pages.retain(|page| size > 0 || page.len > 0);
        let StorageJson { key, etag, crc32c_key } = storage;
        let key: String = match layout > 1 && Adopted::parse(&key).is_some() {
            true => key,
            // As the store writes it: others compare it with what is there.
            false => Path::parse(&key)
                .map_err(|reason| ManifestFault::Json(format!("the key of {path}: {reason}")))?
                .into(),
        };
        let mut file = File {
            size,
            hash,
            pages: pages.into(),
            key: (key != file_key(namespace, &path, &hash)).then(|| key.into()),
            has_checksums: false,
            etag: etag.map(Into::into),
            mode,
            mtime_ms: mtime,
            path: path.into(),
        };
        file.has_checksums =
            crc32c_key.is_some_and(|found| file.checksums_keys_in(namespace).any(|key| key == found));
        Ok(file)
    }

    fn of(file: &File, published: Option<i64>, namespace: &str) -> FileJson {
        let key = file.key_in(namespace);
        let page = |(number, page): (usize, &Page)| PageJson {
            page_id: number as u64,
            off: page.start,
            len: page.len,
            crc32c: page.crc32c,
        };
        FileJson {
            path: file.path.to_string(),
            size: file.size,
            hash: format!("{:?}", file.hash),
            page_table: file.pages.iter().enumerate().map(page).collect(),
            storage: StorageJson {
                crc32c_key: file.has_checksums.then(|| file.checksums_key_in(namespace)),
                key,
                etag: file.etag.as_deref().map(str::to_string),
            },
            mode: file.mode,
            mtime: file.mtime_ms,
            published,
        }
    }
}

/// Hands over the `files` of a manifest one by one: as [`FileJson`], all of them would take three times the memory.
struct EachFile<F>(F);

impl<'de, F: FnMut(FileJson)> DeserializeSeed<'de> for &mut EachFile<F> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, files: D) -> Result<(), D::Error> {
        files.deserialize_seq(self)
    }
}

impl<'de, F: FnMut(FileJson)> Visitor<'de> for &mut EachFile<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of files")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut manifest: M) -> Result<(), M::Error> {
        while let Some(name) = manifest.next_key::<String>()? {
            match name.as_str() {
                "files" => manifest.next_value_seed(&mut *self)?,
                _ => manifest.next_value().map(|IgnoredAny| ())?,
            }
        }
        Ok(())
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut files: S) -> Result<(), S::Error> {
        while let Some(file) = files.next_element()? {
            self.0(file);
        }
        Ok(())
    }
}

/// Writes the files of a namespace in the same way.
struct FilesOf<'a>(&'a str, &'a [(&'a File, Option<i64>)]);

impl Serialize for FilesOf<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.1.iter().map(|(file, published)| FileJson::of(file, *published, self.0)))
    }
}

/// A manifest that is about to be written. It borrows its files.
pub(crate) struct Draft<'a> {
    /// All but the files.
    pub(crate) head: Manifest,
    /// Sorted, each with the second at which it was published.
    pub(crate) files: Vec<(&'a File, Option<i64>)>,
    pub(crate) folders: Option<Folders>,
}

impl Draft<'_> {
    /// Checks each file and folder by itself.
    pub(crate) fn check(&self) -> Result<(), ManifestFault> {
        check_folders(self.folders.as_ref())?;
        self.files.iter().try_for_each(|(file, _)| {
            check_path(&file.path)?;
            file.check_pages()
        })
    }

    pub(crate) fn encode(&self, namespace: &str) -> Result<Vec<u8>, ManifestFault> {
        self.head.encode_with(FilesOf(namespace, &self.files), self.folders.clone())
    }
}

fn check_folders(folders: Option<&Folders>) -> Result<(), ManifestFault> {
    folders.into_iter().flat_map(Folders::keys).try_for_each(|path| match path.strip_suffix('/') {
        Some(path) => Ok(check_path(path)?),
        None => Err(ManifestFault::Json(format!("the folder {path:?} has no slash at its end"))),
    })
}

/// Whether a manifest is readable and names its layout, which those of `fa46388` do not.
pub(crate) fn has_layout_field(gzipped: &[u8]) -> bool {
    let json = io::BufReader::new(GzDecoder::new(gzipped).take(JSON_BYTES_MAX));
    serde_json::from_reader::<_, ManifestJson<IgnoredAny>>(json).is_ok_and(|read| read.layout > 0)
}

/// Takes bytes until its room is used up.
struct Limited<W>(W, u64);

impl<W: io::Write> io::Write for Limited<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1 = self.1.checked_sub(bytes.len() as u64).ok_or(io::ErrorKind::FileTooLarge)?;
        self.0.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Manifest {
    /// Reads the manifest of a version, and checks it.
    ///
    /// # Errors
    /// The first thing that is wrong with it.
    pub fn decode(namespace: &str, version: Version, gzipped: &[u8]) -> Result<Manifest, ManifestFault> {
        Ok(Manifest::decode_with_annex(namespace, version, gzipped)?.0)
    }

    pub(crate) fn decode_with_annex(
        namespace: &str,
        version: Version,
        gzipped: &[u8],
    ) -> Result<(Manifest, Annex), ManifestFault> {
        let mut json = Vec::new();
        let read = GzDecoder::new(gzipped).take(JSON_BYTES_MAX + 1).read_to_end(&mut json);
        read.map_err(|error| ManifestFault::Gzip(error.to_string()))?;
        if json.len() as u64 > JSON_BYTES_MAX {
            return Err(ManifestFault::TooLarge(JSON_BYTES_MAX));
        }
        let unreadable = |error: serde_json::Error| ManifestFault::Json(error.to_string());
        let read: ManifestJson<IgnoredAny> = serde_json::from_slice(&json).map_err(unreadable)?;
        if read.layout > LAYOUT {
            return Err(ManifestFault::Json(format!("its layout {} needs a later release", read.layout)));
        }
        if read.version != version {
            return Err(ManifestFault::Version { found: read.version, expected: version });
        }
        if read.parents.len() > 1 {
            return Err(ManifestFault::Parents(read.parents.len()));
        }
        check_folders(read.folders.as_ref())?;
        let (mut files, mut published, mut first_fault) = (Vec::new(), Vec::new(), None);
        let mut each = EachFile(|file: FileJson| {
            published.push(file.published.unwrap_or(0));
            match file.read(namespace, read.layout) {
                Ok(file) => files.push(file),
                Err(fault) => first_fault = first_fault.take().or(Some(fault)),
            }
        });
        serde_json::Deserializer::from_slice(&json).deserialize_map(&mut each).map_err(unreadable)?;
        files.shrink_to_fit();
        published.shrink_to_fit();
        let manifest = Manifest {
            version,
            files: first_fault.map_or(Ok(files), Err)?,
            parent: read.parents.first().copied(),
            tombstones: read.tombstones,
            created_at: read.created_at,
            follows: read.follows,
            namespace_id: read.namespace_id,
        };
        manifest.check()?;
        Ok((manifest, Annex { published, folders: read.folders }))
    }

    /// The manifest's bytes.
    ///
    /// # Errors
    /// If it has so many files that nobody would read it.
    pub fn encode(&self, namespace: &str) -> Result<Vec<u8>, ManifestFault> {
        let files: Vec<_> = self.files.iter().map(|file| (file, None)).collect();
        self.encode_with(FilesOf(namespace, &files), None)
    }

    fn encode_with(&self, files: FilesOf<'_>, folders: Option<Folders>) -> Result<Vec<u8>, ManifestFault> {
        let json = ManifestJson {
            version: self.version,
            layout: LAYOUT,
            files,
            folders,
            parents: self.parent.into_iter().collect(),
            tombstones: self.tombstones.clone(),
            created_at: self.created_at.clone(),
            follows: self.follows,
            namespace_id: self.namespace_id.clone(),
        };
        let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
        let mut text = BufWriter::new(Limited(&mut gzip, JSON_BYTES_MAX));
        let fits = serde_json::to_writer(&mut text, &json).is_ok() & text.into_inner().is_ok();
        gzip.finish().ok().filter(|_| fits).ok_or(ManifestFault::TooLarge(JSON_BYTES_MAX))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use serde_json::{Value, json};

    use super::*;

    const VERSION: Version = Version(12);

    fn zip(json: &[u8]) -> Vec<u8> {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
        gzip.write_all(json).unwrap();
        gzip.finish().unwrap()
    }

    fn file(path: &str, size: u64, pages: &[(u64, u32)]) -> Value {
        let pages = pages
            .iter()
            .enumerate()
            .map(|(number, (off, len))| json!({"page_id": number, "off": off, "len": len, "crc32c": 7}));
        json!({
            "path": path,
            "size": size,
            "hash": format!("sha256:{}", "0a".repeat(32)),
            "page_table": pages.collect::<Vec<_>>(),
            "storage": {"key": format!("elsewhere/{}", path.replace("../", "")), "etag": "\"x\"", "sse": null},
        })
    }

    fn stored_at(key: &str) -> Value {
        let mut file = file("a", 0, &[]);
        file["storage"]["key"] = key.into();
        file
    }

    #[test]
    fn keys_are_as_the_store_writes_them() {
        let manifest = decode(json!([stored_at("/elsewhere/a")]), json!({})).unwrap();
        assert_eq!(manifest.files[0].key_in("ns"), "elsewhere/a");
    }

    fn decode(files: Value, more: Value) -> Result<Manifest, ManifestFault> {
        let mut manifest = json!({"version": 12, "files": files, "unknown": [1]});
        manifest.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        Manifest::decode("ns", VERSION, &zip(manifest.to_string().as_bytes()))
    }

    #[test]
    fn a_manifest_of_others_is_read_and_written_back() {
        const MIB: u64 = 1 << 20;
        let files = json!([
            file("a", 0, &[]),
            file("a-b", 5, &[(0, 5)]),
            file("b/c", 8 * MIB + 1, &[(0, 8 << 20), (8 * MIB, 1)])
        ]);
        let more = json!({"parents": [9], "tombstones": ["x", "y"], "follows": 11, "created_at": "today"});
        let manifest = decode(files, more).unwrap();
        assert_eq!((manifest.parent, manifest.follows), (Some(Version(9)), Some(Version(11))));
        assert_eq!(manifest.files[1].key_in("ns"), "elsewhere/a-b");
        assert!(!manifest.files[1].has_checksums);
        assert_eq!(manifest.files.capacity(), 3);
        assert_eq!(Manifest::decode("ns", VERSION, &manifest.encode("ns").unwrap()), Ok(manifest.clone()));

        let mut own = manifest;
        (own.files[1].key, own.files[1].has_checksums) = (None, true);
        let read = Manifest::decode("ns", VERSION, &own.encode("ns").unwrap()).unwrap();
        assert_eq!(read, own, "the usual names take no memory");
        let third = &read.files[2];
        assert_eq!(third.page_at(8 * MIB).map(|(number, _)| number), Some(1));
        assert_eq!((third.page_at(0).map(|(number, _)| number), third.page_at(8 * MIB + 1)), (Some(0), None));
    }

    #[test]
    fn what_readers_could_not_rely_on_is_refused_by_name() {
        let none = || json!({});
        for (files, more, hint) in [
            (json!([file("b", 0, &[]), file("a", 0, &[])]), none(), "a follows b"),
            (json!([file("a", 0, &[]), file("a", 0, &[])]), none(), "a follows a"),
            (json!([file("../a", 0, &[])]), none(), "no path of a file"),
            (
                json!([file("a", 0, &[]), file("a-b", 0, &[]), file("a/b", 0, &[])]),
                none(),
                "a is a file, and a",
            ),
            (json!([file("a", 5, &[])]), none(), "page 0 is missing: the file has 5 bytes"),
            (json!([file("a", 9, &[(0, 5), (4, 5)])]), none(), "page 1 begins at 4, not at 5"),
            (json!([file("a", 10, &[(0, 5), (5, 5)])]), none(), "page 1 begins at 5, within an extent"),
            (json!([file("a", 1 << 30, &[(0, 1 << 30)])]), none(), "page 0 has 1073741824 bytes"),
            (json!([{"path": "a"}]), none(), "missing field"),
            (json!([stored_at("s3://bucket/a")]), none(), "the key of a"),
            (json!([]), json!({"version": 13}), "it is version v-13, not v-12"),
            (json!([]), json!({"layout": 3}), "layout 3 needs a later release"),
            (json!([]), json!({"folders": {"../a/": 448}}), "no path of a file"),
            (json!([]), json!({"parents": [1, 2]}), "2 parents"),
            (json!([]), json!({"tombstones": ["b", "a"]}), "a follows b"),
        ] {
            let fault = decode(files, more).unwrap_err().to_string();
            assert!(fault.contains(hint), "{fault:?} does not say {hint:?}");
        }
        let sound = zip(b"{\"version\": 12, \"files\": []}");
        assert!(Manifest::decode("ns", VERSION, &sound).is_ok());
        for length in 0..sound.len() - 1 {
            assert!(Manifest::decode("ns", VERSION, &sound[..length]).is_err(), "{length}");
        }
    }

    #[test]
    fn nothing_is_written_that_nobody_would_read() {
        let files = (0..12_000).map(|number| file(&format!("{number:06}"), 0, &[])).collect();
        let mut manifest = decode(Value::Array(files), json!({})).unwrap();
        let more = manifest
            .files
            .clone()
            .into_iter()
            .map(|file| File { path: format!("x{}", file.path).into(), ..file });
        assert!(manifest.encode("ns").is_ok());
        manifest.files.extend(more);
        let written = manifest.encode("ns").map(|bytes| bytes.len());
        assert_eq!(written, Err(ManifestFault::TooLarge(JSON_BYTES_MAX)));
    }

    #[test]
    fn a_bomb_does_not_go_off() {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::best());
        let spaces = vec![b' '; 1 << 20];
        for _ in 0..300 {
            gzip.write_all(&spaces).unwrap();
        }
        let bomb = gzip.finish().unwrap();
        assert!(bomb.len() < 1 << 20);
        assert_eq!(Manifest::decode("ns", VERSION, &bomb), Err(ManifestFault::TooLarge(JSON_BYTES_MAX)));
    }
}
