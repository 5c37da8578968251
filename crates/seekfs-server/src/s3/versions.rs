//! `ListObjectVersions`: the contents that each path of a namespace has had, the newest first.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use s3s::dto::{
    CommonPrefix, DeleteMarkerEntry, ETag, ListObjectVersionsInput, ListObjectVersionsOutput, ObjectVersion,
    ObjectVersionStorageClass,
};
use s3s::{S3ErrorCode, S3Result, s3_error};
use seekfs::layout::{FileHash, Version, split_bucket};
use seekfs::manifest::Entry;
use seekfs::{Error, SeekFs, View};

use super::list::{Listing, timestamp};
use super::{Door, failed};
use crate::paths::Paths;

/// So many of the newest versions are looked at, and all that are pinned.
const VERSIONS_MAX: usize = 100;

/// A state of a path. A content has the number of the last version with it, as a GET tells it.
#[derive(Clone, Copy)]
struct State {
    version: Version,
    since_ms: Option<i64>,
    /// Hash and size, or `None` while there was no such file.
    content: Option<(FileHash, u64)>,
}

/// The first names of all versions. A folder has no states.
#[derive(Default)]
struct Histories {
    /// With the oldest version so far that has the name.
    by_name: BTreeMap<String, (Vec<State>, Option<Version>)>,
    /// The state of a path that the version before in this walk, which is the next newer one, does not have.
    deleted: Option<State>,
}

impl Histories {
    fn add_older<'a>(&mut self, view: &View, entries: impl Iterator<Item = Entry<'a>>, names_max: usize) {
        let (version, tree) = (view.version(), view.tree());
        for Entry { name, file, is_folder } in entries.take(names_max) {
            let (states, last_in) = self.by_name.entry(name.to_string()).or_default();
            if is_folder {
                continue;
            }
            states.extend(self.deleted.filter(|newer| Some(newer.version) != *last_in));
            let content = Some((file.hash, file.size));
            if states.last().is_none_or(|newer| newer.content != content) {
                states.push(State { version, since_ms: tree.published_ms(file), content });
            }
            *last_in = Some(version);
        }
        while self.by_name.len() > names_max {
            self.by_name.pop_last();
        }
        self.deleted = Some(State { version, since_ms: tree.manifest().created_ms(), content: None });
    }
}

/// The versions of a namespace before one, the newest first. They are opened one at a time.
#[derive(Default)]
struct Older {
    left: BTreeSet<Version>,
    steps: Range<usize>,
}

impl Older {
    async fn than(fs: &SeekFs, name: &str, present: &View) -> seekfs::Result<Older> {
        let mut left = BTreeSet::from_iter(fs.namespace(name)?.pins().await?.into_values());
        left.retain(|pinned| *pinned < present.version());
        left.extend(present.tree().manifest().follows);
        Ok(Older { left, steps: 2..VERSIONS_MAX })
    }

    async fn open_next(&mut self, fs: &SeekFs, name: &str) -> seekfs::Result<Option<View>> {
        while let Some(version) = self.left.pop_last() {
            let view = match fs.view(name, Some(version)).await {
                Err(Error::NotFound(_)) => continue,
                view => view?,
            };
            let before = view.tree().manifest().follows.filter(|before| *before < version);
            if before.is_some() && self.steps.next().is_some() {
                self.left.extend(before);
            }
            return Ok(Some(view));
        }
        Ok(None)
    }
}

pub(super) async fn list(
    door: &Door,
    paths: &Paths,
    input: ListObjectVersionsInput,
) -> S3Result<ListObjectVersionsOutput> {
    let (prefix, delimiter) = (input.prefix.as_deref(), input.delimiter.as_deref());
    let listing = Listing::new(prefix, delimiter, input.max_keys, input.encoding_type.as_ref())?;
    let (after, most) = (input.key_marker.as_deref().unwrap_or_default(), listing.most as usize);
    let below =
        input.version_id_marker.as_deref().filter(|id| !id.is_empty()).map(str::parse::<Version>).transpose();
    let below = below.map_err(|fault| s3_error!(InvalidArgument, "{fault}"))?;
    let ((name, fixed), fs) = (split_bucket(&input.bucket), &door.buckets.fs);
    let present = door.view(&input.bucket, None).await?;
    let mut older = match fixed {
        Some(_) => Older::default(),
        None => Older::than(fs, name, &present).await.map_err(failed(S3ErrorCode::NoSuchBucket))?,
    };
    let (mut histories, mut next) = (Histories::default(), Some(present));
    while let Some(view) = next {
        let begun =
            below.and_then(|_| Entry::of(view.tree().file(after)?, listing.prefix, listing.delimiter));
        let entries = begun.into_iter().chain(view.tree().list(listing.prefix, listing.delimiter, after));
        // The marker's own name may have nothing left, and one more shows that the listing goes on.
        let shown = paths.first_shown(name, &view, entries, most + 2).await;
        histories.add_older(&view, shown.map_err(failed(S3ErrorCode::InternalError))?.into_iter(), most + 2);
        next = older.open_next(fs, name).await.map_err(failed(S3ErrorCode::NoSuchBucket))?;
    }

    let mut rows = histories.by_name.iter().flat_map(|(name, (states, _))| {
        let left =
            states.iter().enumerate().filter(move |(_, state)| name != after || Some(state.version) < below);
        left.map(Some).chain(states.is_empty().then_some(None)).map(move |state| (name, state))
    });
    let (mut output, mut last) = (ListObjectVersionsOutput::default(), None);
    for (name, state) in rows.by_ref().take(most) {
        let (key, version_id) =
            (Some(listing.text(name)), state.map(|(_, state)| state.version.0.to_string()));
        last = Some((key.clone(), version_id.clone()));
        let Some((age, state)) = state else {
            output.common_prefixes.get_or_insert_default().push(CommonPrefix { prefix: key });
            continue;
        };
        let (is_latest, last_modified) = (Some(age == 0), Some(timestamp(state.since_ms).into()));
        match state.content {
            Some((hash, size)) => output.versions.get_or_insert_default().push(ObjectVersion {
                key,
                version_id,
                is_latest,
                last_modified,
                size: Some(size as i64),
                e_tag: Some(ETag::Strong(hash.to_string())),
                storage_class: Some(ObjectVersionStorageClass::from_static(
                    ObjectVersionStorageClass::STANDARD,
                )),
                ..Default::default()
            }),
            None => {
                let marker = DeleteMarkerEntry { key, version_id, is_latest, last_modified, owner: None };
                output.delete_markers.get_or_insert_default().push(marker);
            }
        }
    }
    let (next_key_marker, next_version_id_marker) = rows.next().and(last).unwrap_or_default();
    Ok(ListObjectVersionsOutput {
        prefix: Some(listing.text(listing.prefix)),
        delimiter: delimiter.map(|delimiter| listing.text(delimiter)),
        key_marker: Some(listing.text(after)),
        max_keys: Some(listing.most),
        is_truncated: Some(next_key_marker.is_some()),
        next_key_marker,
        next_version_id_marker,
        name: Some(input.bucket),
        version_id_marker: input.version_id_marker,
        encoding_type: input.encoding_type,
        ..output
    })
}
