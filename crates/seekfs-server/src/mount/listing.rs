//! Folders that are open. A *place* is the number by which the kernel goes on with a listing, or goes back in it.

use std::sync::Arc;

use seekfs::manifest::Entry;
use seekfs::{BucketTree, FolderPage, PageStart};
use tokio::sync::Mutex;

use super::inodes::Found;
use super::shown::Current;

/// Places that `.` and `..` take.
pub(super) const DOTS: u64 = 2;

pub(super) enum Listing {
    Namespaces(Vec<String>),
    /// It keeps its version. `fileless` are the folders in it that no file implies.
    Folder {
        namespace: Arc<str>,
        prefix: Arc<str>,
        current: Current,
        fileless: Vec<Box<str>>,
        is_caching: bool,
    },
    /// It holds one page at a time.
    Bucket {
        name: Arc<str>,
        prefix: Arc<str>,
        tree: BucketTree,
        paging: Mutex<Paging>,
    },
}

/// A page of a bucket's folder, with the number of entries before it.
pub(super) type PageAt = (usize, Arc<FolderPage>);

#[derive(Default)]
pub(super) struct Paging {
    /// Of the pages after the first.
    starts: Vec<(usize, PageStart)>,
    held: Option<PageAt>,
}

/// A line of a listing.
pub(super) struct Line<'a> {
    /// Where the listing goes on after it.
    pub(super) place: u64,
    pub(super) name: &'a str,
    pub(super) namespace: Arc<str>,
    pub(super) found: Found<'a>,
}

impl Listing {
    pub(super) fn of_version(
        namespace: Arc<str>,
        prefix: Arc<str>,
        current: Current,
        is_caching: bool,
    ) -> Listing {
        let tree = current.view.tree();
        let mut children: Vec<&str> = tree
            .recorded_folders(&prefix)
            .filter_map(|(path, _)| Some(&path[..=prefix.len() + path[prefix.len()..].find('/')?]))
            .collect();
        children.dedup();
        let fileless = children
            .into_iter()
            .filter(|path| tree.list(path, "", "").next().is_none())
            .map(Box::from)
            .collect();
        Listing::Folder { namespace, prefix, current, fileless, is_caching }
    }

    /// For a bucket, the page with the line after a place.
    pub(super) async fn page(&self, place: u64) -> seekfs::Result<Option<PageAt>> {
        let Listing::Bucket { prefix, tree, paging, .. } = self else { return Ok(None) };
        let (done, Paging { starts, held }) =
            (place.saturating_sub(DOTS) as usize, &mut *paging.lock().await);
        if place == 0 || held.as_ref().is_some_and(|(before, _)| done < *before) {
            starts.retain(|(before, _)| *before < done);
            *held = None;
        }
        loop {
            if let Some((before, page)) = held.take() {
                let end = before + page.entries.len();
                let Some(next) = page.next.clone().filter(|_| done >= end) else {
                    return Ok(Some(held.insert((before, page)).clone()));
                };
                starts.push((end, next));
            }
            let (before, start) = starts.last().cloned().unwrap_or_default();
            *held = Some((before, tree.page(prefix, &start).await?));
        }
    }

    /// The lines after a place. In a version, a place has the number of a file, so a reader can go back to any.
    pub(super) fn lines<'a>(
        &'a self,
        place: u64,
        page: Option<&'a PageAt>,
    ) -> Box<dyn Iterator<Item = Line<'a>> + 'a> {
        let done = place.saturating_sub(DOTS) as usize;
        let line = |number: usize, name: &'a str, namespace: &Arc<str>, found| Line {
            place: DOTS + 1 + number as u64,
            name: name.trim_end_matches('/'),
            namespace: Arc::clone(namespace),
            found,
        };
        match self {
            Listing::Namespaces(names) => {
                let names = names.iter().enumerate().skip(done);
                Box::new(
                    names.map(move |(number, name)| {
                        line(number, name, &name.as_str().into(), Found::Folder(""))
                    }),
                )
            }
            Listing::Folder { namespace, prefix, current, fileless, .. } => {
                let folders = fileless.iter().enumerate().skip(done);
                let folders = folders.map(move |(number, path)| {
                    line(number, &path[prefix.len()..], namespace, Found::Folder(path))
                });
                let tree = current.view.tree();
                let last = |number| Some(Entry::of(tree.numbered(number)?, prefix, "/")?.name);
                let after = done.checked_sub(fileless.len() + 1).map_or(Some(""), last);
                let entries = after.into_iter().flat_map(|after| tree.list(prefix, "/", after));
                Box::new(folders.chain(entries.filter_map(move |entry| {
                    let number = fileless.len() + tree.number_of(&entry.file.path)?;
                    Some(line(number, &entry.name[prefix.len()..], namespace, Found::of(entry, current)))
                })))
            }
            Listing::Bucket { name, prefix, .. } => {
                let entries = page
                    .into_iter()
                    .flat_map(move |(before, page)| (*before..).zip(&page.entries).skip(done - before));
                Box::new(entries.map(move |(number, entry)| {
                    line(number, &entry.key()[prefix.len()..], name, Found::in_bucket(entry))
                }))
            }
        }
    }
}
