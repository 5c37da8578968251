//! `ListObjects` and `ListObjectsV2` of the store, for keys that need no escaping.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Result;

/// The keys that a directory had at the start, sorted, each with its XML.
pub(crate) struct Keys(Vec<(String, String)>);

impl Keys {
    pub(crate) fn of(root: &Path) -> Result<Keys> {
        let (mut keys, mut dirs) = (Vec::new(), vec![root.to_path_buf()]);
        while let Some(dir) = dirs.pop() {
            for entry in dir.read_dir()? {
                let path = entry?.path();
                let (about, key) = (path.metadata()?, path.strip_prefix(root)?.display().to_string());
                if about.is_dir() {
                    dirs.push(path);
                    continue;
                }
                let (size, time) = (about.len(), jiff::Timestamp::from_second(about.mtime())?);
                let about = format!(
                    "<LastModified>{time:.3}</LastModified><ETag>\"{size:x}\"</ETag><Size>{size}</Size>"
                );
                keys.push((key.clone(), format!("<Contents><Key>{key}</Key>{about}</Contents>")));
            }
        }
        keys.sort();
        Ok(Keys(keys))
    }

    pub(crate) fn list(&self, query: &HashMap<String, String>) -> String {
        let asked = |name| query.get(name).map_or("", String::as_str);
        let (prefix, mut last) = (asked("prefix"), asked("marker").max(asked("continuation-token")));
        let next = |last: &str| {
            let is_done =
                |key: &str| key < prefix || key <= last || last.ends_with('/') && key.starts_with(last);
            self.0
                .get(self.0.partition_point(|(key, _)| is_done(key)))
                .filter(|(key, _)| key.starts_with(prefix))
        };
        let mut xml = format!("<Prefix>{prefix}</Prefix>");
        for _ in 0..asked("max-keys").parse().unwrap_or(1000).min(1000) {
            let Some((key, object)) = next(last) else { break };
            let slash = key[prefix.len()..].find('/').filter(|_| asked("delimiter") == "/");
            last = slash.map_or(key, |slash| &key[..=prefix.len() + slash]);
            match slash {
                Some(_) => xml += &format!("<CommonPrefixes><Prefix>{last}</Prefix></CommonPrefixes>"),
                None => xml += object,
            }
        }
        let goes_on = next(last).is_some();
        if goes_on {
            let name = if asked("list-type") == "2" { "NextContinuationToken" } else { "NextMarker" };
            xml += &format!("<{name}>{last}</{name}>");
        }
        format!(
            "<?xml version=\"1.0\"?><ListBucketResult><IsTruncated>{goes_on}</IsTruncated>{xml}</ListBucketResult>"
        )
    }
}
