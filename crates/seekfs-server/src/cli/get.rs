//! `seekfs get`: files of a version as files of this machine.

use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use lsfs_terminal::progress;
use lsfs_terminal::summary::{Stopwatch, bytes_in_time, counted};
use rustix::fs::Mode;
use seekfs::{OpenFile, View};

use super::ViewArgs;
use super::exit::No;
use super::settings::Settings;

/// Files on their way at the same time.
const AT_ONCE: usize = 8;

/// Copy files to this machine
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs get --ns models model.bin
  seekfs get --ns training images/ ./images")]
pub(super) struct GetArgs {
    /// A file, or a folder with its contents. `/` is everything
    path: String,
    /// The destination: a file name, or the directory for a folder [default: the working directory]
    to: Option<PathBuf>,
    #[command(flatten)]
    view: ViewArgs,
}

impl GetArgs {
    /// What paths begin with, if a folder is meant.
    fn folder(&self) -> String {
        let path = self.path.trim_end_matches('/');
        if path.is_empty() { String::new() } else { format!("{path}/") }
    }
}

/// Makes the folders that are empty or have unusual permissions, unless they exist. Their owner may always write to them.
fn make_folders(view: &View, args: &GetArgs) -> anyhow::Result<()> {
    let folder = args.folder();
    for (path, mode) in view.tree().recorded_folders(&folder) {
        let dir = args.to.clone().unwrap_or_default().join(&path[folder.len()..]);
        let parents = dir.parent().map_or(Ok(()), std::fs::create_dir_all);
        let made =
            parents.and_then(|()| std::fs::DirBuilder::new().recursive(true).mode(mode | 0o700).create(&dir));
        made.with_context(|| format!("could not create {}", dir.display()))?;
    }
    Ok(())
}

/// What is copied to where.
fn plan(view: &View, args: &GetArgs) -> anyhow::Result<Vec<(OpenFile, PathBuf)>> {
    let path = args.path.trim_end_matches('/');
    if let Some(file) = view.tree().file(path).filter(|_| path == args.path) {
        let name = file.path.rsplit('/').next().unwrap_or_default();
        let to = match &args.to {
            Some(to) if to.is_dir() => to.join(name),
            Some(to) => to.clone(),
            None => name.into(),
        };
        return Ok(vec![(view.file(path)?, to)]);
    }
    let folder = args.folder();
    let to = args.to.clone().unwrap_or_default();
    let files = view.tree().files_from(&folder).take_while(|file| file.path.starts_with(&folder));
    // Paths of a version have no `..`: nothing is written elsewhere.
    let planned = files.map(|file| Ok((view.file(&file.path)?, to.join(&file.path[folder.len()..]))));
    let planned: Vec<_> = planned.collect::<seekfs::Result<_>>()?;
    match !view.tree().has_folder(&folder) {
        true => {
            Err(No(format!("there is neither a file nor a folder {} in {}", args.path, view.version()))
                .into())
        }
        false => Ok(planned),
    }
}

/// Copies a file. Under its name it is there only when it is whole.
async fn copy(file: &OpenFile, to: &Path, bar: &ProgressBar) -> anyhow::Result<()> {
    let shown = || format!("could not write {}", to.display());
    let dir = to.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    std::fs::create_dir_all(dir).with_context(shown)?;
    let mut part = tempfile::NamedTempFile::new_in(dir).with_context(shown)?;
    let mut pieces = Box::pin(file.read(0..u64::MAX));
    while let Some(piece) = pieces.try_next().await? {
        part.write_all(&piece).with_context(shown)?;
        bar.inc(piece.len() as u64);
    }
    // A temporary file is for its owner alone.
    // Nobody gets the rights of others by a manifest.
    let mode = file.about().mode.unwrap_or(0o666) & 0o777 & !umask();
    part.as_file().set_permissions(PermissionsExt::from_mode(mode)).with_context(shown)?;
    if let Some(changed_ms) = file.about().mtime_ms.and_then(|time| u64::try_from(time).ok()) {
        part.as_file().set_modified(UNIX_EPOCH + Duration::from_millis(changed_ms)).with_context(shown)?;
    }
    part.persist(to).with_context(shown)?;
    Ok(())
}

/// The permissions that this process takes away from new files.
fn umask() -> u32 {
    /// Without `/proc`, the mask is learned by setting one. That one is strict, since other threads may create files meanwhile.
    static PROBED: std::sync::LazyLock<u32> = std::sync::LazyLock::new(|| {
        let mask = rustix::process::umask(Mode::RWXG | Mode::RWXO);
        rustix::process::umask(mask);
        mask.as_raw_mode() as _
    });
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("Umask:"));
    line.and_then(|mask| u32::from_str_radix(mask.trim(), 8).ok()).unwrap_or_else(|| *PROBED)
}

pub(super) async fn run(settings: &Settings, args: &GetArgs) -> anyhow::Result<()> {
    let view = args.view.open(settings).await?;
    let planned = plan(&view, args)?;
    make_folders(&view, args)?;
    let bytes = planned.iter().map(|(file, _)| file.about().size).sum();
    let (bar, watch) = (progress::bar("copying", bytes), Stopwatch::start());
    let copies = planned.iter().map(|(file, to)| copy(file, to, &bar));
    stream::iter(copies).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
    bar.finish_and_clear();
    let files = counted(planned.len() as u64, "file");
    // Nobody misses it if standard error is closed.
    let _closed = writeln!(std::io::stderr(), "{files}, {}", bytes_in_time(bytes, watch.seconds()));
    Ok(())
}
