//! `seekfs publish`: a directory becomes the next version of a namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use lsfs::{Env, FinalData};
use lsfs_terminal::node::refuse_root_in;
use lsfs_terminal::summary::{Stopwatch, SummaryArgs, transferred};
use lsfs_terminal::{output, progress};
use seekfs::layout::{self, Version};
use seekfs::manifest::{File, Tree};
use seekfs::publish::{Changes, Content, Publisher, UploadOptions};
use serde::Serialize;
use tokio::sync::Semaphore;

use super::NamespaceArg;
use super::exit::WrongUsage;
use super::settings::Settings;

/// Files on their way at the same time: a store takes many small ones. Each large one may hold some parts of 16 MiB.
const AT_ONCE: usize = 16;
const LARGE_AT_ONCE: usize = 8;
const LARGE_BYTES: u64 = 1 << 20;

/// Publish a directory or a file
///
/// The new version has the files of the directory, and no others. Readers see it all at once. What did not change is not sent
/// again. Earlier versions stay as they are, until `seekfs gc` removes them. A link becomes a copy, and empty folders are left out.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs publish ./dataset --ns training
  seekfs publish ./today --ns logs --to 2026/01/31 --json
  seekfs publish model.bin --ns models")]
pub(super) struct PublishArgs {
    /// The directory. A single file is added to the others
    path: PathBuf,
    #[command(flatten)]
    namespace: NamespaceArg,
    /// The folder in the namespace. Only what is in it is replaced
    #[arg(long, value_name = "FOLDER")]
    to: Option<String>,
    /// Keep files that are not in the directory
    #[arg(long)]
    keep: bool,
    /// Upload everything, also what did not change: for a store that has lost or damaged files
    #[arg(long)]
    again: bool,
    #[command(flatten)]
    summary: SummaryArgs,
}

/// What was published.
#[derive(Debug, Serialize)]
struct Published {
    namespace: String,
    version: Version,
    added: u64,
    changed: u64,
    removed: u64,
    unchanged: u64,
    bytes: u64,
    seconds: f64,
    /// Where it is.
    store: String,
}

impl fmt::Display for Published {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Published { namespace, version, added, changed, removed, unchanged, bytes, seconds, .. } = self;
        let files = added + changed + unchanged;
        f.write_str(&transferred(&format!("{namespace} {version}"), files, "file", *bytes, *seconds))?;
        match changed + removed + unchanged {
            0 => Ok(()),
            _ => write!(f, "\n{added} new, {changed} changed, {removed} removed"),
        }
    }
}

/// Paths in the namespace, each with the file of this machine and its length.
type Files = BTreeMap<String, (PathBuf, u64)>;

/// Whether a directory is that of a node, or its namespace in a store. Who could read its files would need no rule, and have the S3 secrets of all users.
fn is_node(dir: &Path) -> bool {
    dir.join("files").join(layout::CLUSTER_ID).is_dir()
        || dir.join("meta").is_dir() && FinalData::is_in(&Env::default(), &dir.join("node")).unwrap_or(false)
}

/// Also refuses the file by which the namespace of a cluster is known: no command would change this one again.
fn check_path(path: &str) -> anyhow::Result<()> {
    if path == layout::CLUSTER_ID {
        return Err(WrongUsage(format!("only a cluster publishes {path}; leave that file out")).into());
    }
    Ok(layout::check_path(path)?)
}

/// The files in a directory, with their paths in the namespace. The store itself is left out, and so are nodes.
fn files_in(dir: &Path, folder: &str, store: Option<&Path>, found: &mut Files) -> anyhow::Result<()> {
    let listed = fs::read_dir(dir).with_context(|| format!("could not read {}", dir.display()))?;
    for entry in listed {
        let entry = entry.with_context(|| format!("could not read {}", dir.display()))?;
        let local = entry.path();
        let shown = local.display();
        let Ok(name) = entry.file_name().into_string() else {
            bail!("{shown}: the name is not UTF-8, and programs could not ask for it; rename it");
        };
        let path = format!("{folder}{name}");
        // Links to files are followed. Those to directories could lead in circles.
        let about = match fs::metadata(&local) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                tracing::warn!("{shown} is left out: it is gone, or a link to nothing");
                continue;
            }
            about => about.with_context(|| format!("could not read {shown}"))?,
        };
        if entry.file_type()?.is_dir() {
            if store.is_some_and(|store| local.canonicalize().is_ok_and(|local| local == store)) {
                tracing::warn!("{shown} is left out: it is the store");
                continue;
            }
            if is_node(&local) {
                tracing::warn!("{shown} is left out: it is the directory of a node, with its secrets");
                continue;
            }
            files_in(&local, &format!("{path}/"), store, found)?;
        } else if about.is_file() {
            check_path(&path)?;
            found.insert(path, (local, about.len()));
        } else {
            tracing::warn!("{shown} is left out: it is neither a file nor a directory of its own");
        }
    }
    Ok(())
}

/// What is to be published, and the folder that it replaces if it is a directory.
fn find_files(args: &PublishArgs, store: Option<&Path>) -> anyhow::Result<(Files, Option<String>)> {
    let path = &args.path;
    let folder =
        args.to.as_deref().map(|folder| folder.trim_matches('/')).filter(|folder| !folder.is_empty());
    let folder = folder.map(|folder| format!("{folder}/")).unwrap_or_default();
    let about = fs::metadata(path).with_context(|| format!("could not read {}", path.display()))?;
    let mut files = Files::new();
    if let Some(node) = path.canonicalize()?.ancestors().find(|dir| is_node(dir)) {
        let reason = "is the directory of a node, with all its records and secrets; publish nothing from it";
        return Err(WrongUsage(format!("{} {reason}", node.display())).into());
    }
    if about.is_dir() {
        files_in(path, &folder, store, &mut files)?;
        if files.is_empty() {
            return Err(WrongUsage(format!(
                "there are no files in {}; `seekfs delete` removes a namespace",
                path.display()
            ))
            .into());
        }
        return Ok((files, Some(folder)));
    }
    let name = path.file_name().and_then(|name| name.to_str()).context("the file needs a name in UTF-8")?;
    let name = format!("{folder}{name}");
    check_path(&name)?;
    files.insert(name, (path.clone(), about.len()));
    Ok((files, None))
}

/// What all uploads have in common.
struct Uploads<'a> {
    publisher: &'a Publisher,
    /// What need not be sent again.
    base: Option<&'a Tree>,
    options: &'a UploadOptions,
    bar: &'a ProgressBar,
    large: Semaphore,
}

impl Uploads<'_> {
    /// Uploads a file; `None` if it is gone.
    async fn upload(&self, path: &str, local: &Path, length: u64) -> anyhow::Result<Option<File>> {
        let _turn = if length > LARGE_BYTES { self.large.acquire().await.ok() } else { None };
        let content = Content::File(local.to_path_buf());
        let uploaded = self.publisher.upload(path, content, self.base, self.options).await;
        self.bar.inc(length);
        match uploaded {
            Err(seekfs::Error::Local { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                tracing::warn!("{} is left out: it is gone", local.display());
                Ok(None)
            }
            uploaded => Ok(Some(uploaded?)),
        }
    }
}

pub(super) async fn run(settings: &Settings, args: &PublishArgs) -> anyhow::Result<()> {
    let (config, stopwatch) = (settings.config()?, Stopwatch::start());
    // Nothing may fail once the version is there.
    let place = settings.place().await?;
    let store = settings.directory().await?.and_then(|store| store.canonicalize().ok());
    if config.store_directory().is_none() {
        // The store of a node lies in its directory.
        store.as_deref().and_then(Path::parent).map(refuse_root_in).transpose()?;
    }
    let (files, folder) = find_files(args, store.as_deref())?;
    let page_bytes = config.cache.slab_size_mib << 20;
    // Only here: for who reads, a directory that is not there is a store that is away.
    if let Some(dir) = config.store_directory() {
        fs::create_dir_all(dir).with_context(|| format!("could not create {}", dir.display()))?;
    }
    let publisher =
        Publisher::new(settings.namespace_to_change(&args.namespace.ns).await?, Duration::ZERO).await?;
    let namespace = publisher.namespace();
    let base = match namespace.head().await? {
        Some(head) => Some(namespace.tree(head.version).await?),
        None => None,
    };
    let bytes = files.values().map(|(_, length)| length).sum();
    let bar = progress::bar("publishing", bytes);
    let mut options = UploadOptions { page_bytes, ..UploadOptions::default() };
    if args.again {
        options.resume_within = Duration::ZERO;
    }
    let uploads = Uploads {
        publisher: &publisher,
        base: base.as_ref().filter(|_| !args.again),
        options: &options,
        bar: &bar,
        large: Semaphore::new(LARGE_AT_ONCE),
    };
    let each = files.iter().map(|(path, (local, length))| uploads.upload(path, local, *length));
    let uploaded: Vec<_> = stream::iter(each).buffer_unordered(AT_ONCE).try_collect().await?;
    let uploaded: Vec<File> = uploaded.into_iter().flatten().collect();
    bar.finish_and_clear();
    let before = |path: &str| base.as_ref().and_then(|base: &Tree| base.file(path));
    let mut changes = Changes::default();
    let (mut added, mut changed, mut removed, mut unchanged) = (0, 0, 0, 0);
    for file in &uploaded {
        match before(&file.path) {
            None => added += 1,
            Some(old) if !old.is_same(file) || old.key != file.key => changed += 1,
            Some(_) => {
                unchanged += 1;
                continue;
            }
        }
        changes.put(file.clone());
    }
    if let (Some(folder), Some(base), false) = (&folder, &base, args.keep) {
        let here: BTreeSet<&str> = uploaded.iter().map(|file| &*file.path).collect();
        let in_folder = base.files_from(folder).take_while(|file| file.path.starts_with(folder.as_str()));
        for file in in_folder.filter(|file| !here.contains(&*file.path)) {
            changes.remove(&file.path);
            removed += 1;
        }
    }
    let version = publisher.publish(changes, base.clone()).await?;
    // For scripts. People have it in the summary.
    if !io::stdout().is_terminal() {
        output::print(format!("{version}\n").as_bytes())?;
    }
    let (namespace, seconds) = (args.namespace.ns.clone(), stopwatch.seconds());
    args.summary.print(&Published {
        namespace,
        version,
        added,
        changed,
        removed,
        unchanged,
        bytes,
        seconds,
        store: place,
    });
    Ok(())
}
