//! Iceberg's files, in format 2 and without partitions. A snapshot's id is also its sequence number.

mod container;
mod manifest;
mod metadata;
mod metrics;

use crate::error::FormatError;

pub(crate) use manifest::{Manifest, ManifestEntry, Status, encode_list, read_metrics};
pub(crate) use metadata::{Counts, Operation, Schema, Snapshot, encode_metadata};
pub use metrics::Metrics;

pub const VERSION_HINT: &str = "metadata/version-hint.text";

pub fn metadata_path(version: u64) -> String {
    format!("metadata/v{version}.metadata.json")
}

/// Readers cache these files by their paths, and so a later table in the folder must not have the same ones.
pub(crate) fn list_path(snapshot: u64, uuid: &str) -> String {
    format!("metadata/snap-{snapshot}-{uuid}.avro")
}

pub(crate) fn manifest_path(number: u64, uuid: &str) -> String {
    format!("metadata/manifest-{number}-{uuid}.avro")
}

/// A metadata file of the table at the URL `from`, for a copy at `to`. `locate` gives the URL and the size that a path has there.
pub fn relocate(
    path: &str,
    bytes: &[u8],
    [from, to]: [&str; 2],
    locate: &dyn Fn(&str) -> Option<(String, u64)>,
) -> Result<Vec<u8>, FormatError> {
    let locate = |url: &str| locate(url.strip_prefix(from)?.strip_prefix('/')?);
    if path.starts_with("metadata/manifest-") {
        manifest::relocate_entries(bytes, &locate)
    } else if path.starts_with("metadata/snap-") {
        manifest::relocate_list(bytes, &locate)
    } else {
        // The beginning of a JSON member, whose string is not closed yet.
        let opening = |member: &str, url: &str| {
            let text = format!("\"{member}\":{}", serde_json::Value::from(url));
            text[..text.len() - 1].to_string()
        };
        let replace = |text: String, member: &str| text.replace(&opening(member, from), &opening(member, to));
        Ok(["location", "manifest-list"]
            .into_iter()
            .fold(String::from_utf8_lossy(bytes).into(), replace)
            .into_bytes())
    }
}
