//! `seekfs publish`: a directory becomes the next version of a namespace.

mod bucket;
mod directory;
mod hashes;
mod selection;

use std::io::{self, IsTerminal};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs};

use anyhow::{Context, anyhow};
use futures_util::{StreamExt, TryStreamExt, stream};
use lsfs_terminal::node::refuse_root_in;
use lsfs_terminal::summary::{Stopwatch, SummaryArgs, transferred};
use lsfs_terminal::{output, progress};
use seekfs::Error;
use seekfs::layout::Version;
use seekfs::publish::{FileCounts, KnownHashes, Publisher, Staging, UploadOptions};
use seekfs::store::S3Url;
use serde::Serialize;
use tokio::sync::Semaphore;

use super::NamespaceArg;
use super::exit::WrongUsage;
use super::settings::Settings;
use super::uploading::unless_stopped;
use directory::{Walk, is_node};
use selection::{Exclusion, SelectedFolder, Selection};

/// Files on their way at the same time: a store takes many small ones. Each large one may hold some parts of 16 MiB.
const AT_ONCE: usize = 16;
const LARGE_AT_ONCE: usize = 8;
const LARGE_BYTES: u64 = 1 << 20;

/// Publish a directory or a file
///
/// The new version has the files and folders of the directory, and no others. Readers see it all at once. Unchanged files are not read
/// again, and bytes that the namespace has are not sent again. Earlier versions stay as they are, until `lsfs seekfs gc` removes them.
///
/// Symbolic links are followed. If anything cannot be published, such as a socket or a file that keeps changing, nothing is published.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs publish ./dataset --ns training
  seekfs publish ./today --ns logs --to 2026/01/31 --json
  seekfs publish model.bin --ns models
  seekfs publish . --ns site --exclude .git --exclude '*.tmp'
  seekfs publish --adopt s3://lake/orders --ns orders")]
pub(super) struct PublishArgs {
    /// The directory. A single file is added to the files of the current version
    path: PathBuf,
    /// PATH is s3://BUCKET/PREFIX: reference its objects in place. They are read once, and not copied
    #[arg(long)]
    adopt: bool,
    #[command(flatten)]
    namespace: NamespaceArg,
    /// The folder in the namespace; only its contents are replaced
    #[arg(long, value_name = "FOLDER")]
    to: Option<String>,
    /// Keep files that are not in the directory
    #[arg(long)]
    keep: bool,
    /// Exclude matching paths, as in .gitignore: `*.tmp`, `cache/`, `/logs/**/*.gz`; may be repeated
    #[arg(long, value_name = "PATTERN", value_parser = Exclusion::parse)]
    exclude: Vec<Exclusion>,
    /// Leave out broken links, links to parent folders, special files and node directories, with a warning
    #[arg(long, conflicts_with = "adopt")]
    skip_unsupported: bool,
    /// Read all files, also those whose size, times and inode are as at the last publish
    #[arg(long)]
    checksum: bool,
    /// Upload unchanged files too, for an object store that has lost or corrupted files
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

/// Uploads what was selected into a folder, and returns it staged, with its bytes.
async fn stage<T>(
    settings: &Settings,
    args: &PublishArgs,
    selection: Selection<'_, T>,
    size_of: impl Fn(&T) -> u64,
    add: impl AsyncFn(&Staging, &str, &T) -> seekfs::Result<()>,
) -> anyhow::Result<(Staging, u64)> {
    let config = settings.config()?;
    // Only here: for who reads, a directory that is not there is a store that is away.
    if let Some(dir) = config.store_directory() {
        fs::create_dir_all(dir).with_context(|| format!("could not create {}", dir.display()))?;
    }
    let publisher =
        Publisher::new(settings.namespace_to_change(&args.namespace.ns).await?, Duration::ZERO).await?;
    let mut options =
        UploadOptions { page_bytes: config.cache.slab_size_mib << 20, ..UploadOptions::default() };
    if args.again {
        options.resume_within = Duration::ZERO;
    }
    let staging = Staging::begin(&publisher, options).await?;
    for folder in &selection.folders {
        staging.add_folder(&format!("{}{}", selection.to, folder.path), folder.mode, folder.is_empty);
    }
    let bytes = selection.files.iter().map(|(_, source)| size_of(source)).sum();
    let (bar, large) = (progress::bar("publishing", bytes), Semaphore::new(LARGE_AT_ONCE));
    let each = selection.files.into_iter().map(async |(path, source)| {
        let _turn = if size_of(&source) > LARGE_BYTES { large.acquire().await.ok() } else { None };
        let added = add(&staging, &path, &source).await;
        bar.inc(size_of(&source));
        added.map_err(|error| match error {
            Error::Changed(_) | Error::Local { .. } | Error::Replaced(_) => {
                anyhow!("{error}. Nothing was published; --exclude PATTERN leaves a file out")
            }
            error => error.into(),
        })
    });
    let uploaded =
        unless_stopped(&publisher, stream::iter(each).buffer_unordered(AT_ONCE).try_collect()).await;
    bar.finish_and_clear();
    uploaded.map(|()| (staging, bytes))
}

async fn stage_objects(settings: &Settings, args: &PublishArgs, to: &str) -> anyhow::Result<(Staging, u64)> {
    let url = args.path.to_str().and_then(S3Url::parse).filter(|url| url.endpoint.is_none());
    let wrong = "--adopt takes s3://BUCKET/PREFIX; --s3-endpoint or AWS_ENDPOINT_URL names its server";
    let url = url.ok_or_else(|| WrongUsage(wrong.to_string()))?;
    let store = settings.with_store().await?.s3_store().map(|store| store.bucket);
    let mut selection = Selection::new(to, &args.exclude);
    bucket::select(&settings.namespace(&args.namespace.ns).await?, &url, store.as_deref(), &mut selection)
        .await?;
    let add = async |staging: &Staging, path: &str, object: &_| {
        staging.add_object(&format!("{to}{path}"), &url.bucket, object).await
    };
    stage(settings, args, selection.finish(args.path.display())?, |object| object.size, add).await
}

async fn stage_files(
    settings: &Settings,
    args: &PublishArgs,
    to: &str,
    store: Option<PathBuf>,
) -> anyhow::Result<(Staging, u64)> {
    let source = &args.path;
    let advice = if source.starts_with("s3:") { " (the objects of a bucket need --adopt)" } else { "" };
    let real =
        source.canonicalize().with_context(|| format!("could not read {}{advice}", source.display()))?;
    if let Some(node) = real.ancestors().find(|dir| is_node(dir)) {
        let reason = "is the directory of a node, with all its records and secrets; publish nothing from it";
        return Err(WrongUsage(format!("{} {reason}", node.display())).into());
    }
    let (mut selection, about) = (Selection::new(to, &args.exclude), real.metadata()?);
    if about.is_dir() {
        let own =
            store.into_iter().chain(hashes::directory().and_then(|dir| dir.canonicalize().ok())).collect();
        Walk { selection: &mut selection, own, entered: Vec::new(), skip_unsupported: args.skip_unsupported }
            .enter(&real, "")?;
        if !to.is_empty() {
            selection.folders.push(SelectedFolder {
                path: String::new(),
                mode: about.mode() & 0o777,
                is_empty: false,
            });
        }
    } else {
        let name =
            source.file_name().and_then(|name| name.to_str()).context("the file needs a name in UTF-8")?;
        if !selection.excludes(name, false) && selection.admits(name)? {
            selection.files.push((name.into(), about.len()));
        }
    }
    let known = if args.checksum || args.again { KnownHashes::default() } else { hashes::load(&real) };
    let add = async |staging: &Staging, path: &str, _: &u64| {
        let local = if about.is_dir() { &real.join(path) } else { &real };
        staging.add_file(&format!("{to}{path}"), local, &known).await
    };
    let staged = stage(settings, args, selection.finish(source.display())?, |size| *size, add).await?;
    if let Err(error) = hashes::save(&real, known) {
        tracing::info!(%error, "the hashes were not kept, so the next publish reads all files");
    }
    Ok(staged)
}

pub(super) async fn run(settings: &Settings, args: &PublishArgs) -> anyhow::Result<()> {
    let stopwatch = Stopwatch::start();
    // Nothing may fail once the version is there.
    let place = settings.place().await?;
    let store = settings.directory().await?.and_then(|store| store.canonicalize().ok());
    if settings.config()?.store_directory().is_none() {
        // The store of a node lies in its directory.
        store.as_deref().and_then(Path::parent).map(refuse_root_in).transpose()?;
    }
    let to = args.to.as_deref().map(|folder| folder.trim_matches('/')).filter(|folder| !folder.is_empty());
    let to = to.map(|folder| format!("{folder}/")).unwrap_or_default();
    let replaces = !args.keep && (args.adopt || args.path.is_dir());
    let (staging, bytes) = match args.adopt {
        true => stage_objects(settings, args, &to).await?,
        false => stage_files(settings, args, &to, store).await?,
    };
    if replaces {
        staging.remove_others(&to);
    }
    let (version, FileCounts { added, changed, removed, unchanged, .. }) = staging.publish().await?;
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
