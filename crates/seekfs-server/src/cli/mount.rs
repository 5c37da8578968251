//! `seekfs mount`, and `mount.seekfs` for mount(8).

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::{Component, Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use lsfs_terminal::output;
use lsfs_terminal::stop::StopRequest;
use object_store::memory::InMemory;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use seekfs::SeekFs;
use seekfs::store::{Directory, ObjectStore};
use tokio::runtime::Runtime;

use super::TIDY_EVERY;
use super::exit::WrongUsage;
use super::settings::Settings;
use crate::config::{self, Config, MountOptions};
use crate::mount::{ALL, Mount, check_supported};

/// The name under which mount(8) looks for it.
pub(super) const HELPER: &str = "mount.seekfs";
/// Set for the process that stays after `--detach`.
const DETACHED: &str = "SEEKFS_DETACHED";
/// Requests a second to a bucket that is mounted as it is, if nobody says. Amazon allows 5,500 for each prefix.
const BUCKET_REQUESTS: u32 = 5000;
/// Options of fstab that mount(8) has seen to, or that change nothing for files that are only read.
const OF_OTHERS: &str = "_netdev async atime auto default_permissions defaults dev diratime exec group lazytime noatime noauto \
    nodev nodiratime nofail norelatime nosuid nouser owner relatime remount ro rw strictatime suid sync user users";

/// Mount a version or a bucket as a read-only file system
///
/// The mount stays until Ctrl-C, SIGTERM or `fusermount3 -u MOUNTPOINT`. Users other than root need fusermount3. Data is cached in
/// memory, and on disk if --cache-l2-segment-path names a directory. If a server uses that directory, reads go through the server.
///
/// A link to seekfs that is named /sbin/mount.seekfs lets `mount -t seekfs NS MOUNTPOINT` and fstab do the same.
#[derive(Debug, clap::Args)]
#[command(
    disable_version_flag = true,
    after_long_help = "\
Examples:
  seekfs mount s3://lake/orders /mnt/orders
  seekfs mount training /mnt/training
  seekfs mount training/images /mnt/images --version 12 --detach
  seekfs mount /mnt/all --follow --config /etc/seekfs.toml
  seekfs mount logs /mnt/logs -o follow,allow_other,s3-bucket=data"
)]
pub(super) struct MountArgs {
    /// A namespace, NAMESPACE/FOLDER, or any bucket as s3://BUCKET/PREFIX [default: each namespace is a folder]
    // A single operand is the mount point. clap's `allow_missing_positional` would refuse flags between the two.
    #[arg(value_name = "NS")]
    first: Option<PathBuf>,
    /// An empty directory; required
    #[arg(value_name = "MOUNTPOINT", required_unless_present = "first")]
    second: Option<PathBuf>,
    /// The version, such as 12, or the name of a pin [default: the version that is current at mount time]
    #[arg(long, visible_alias = "at", value_name = "VERSION", conflicts_with = "follow")]
    version: Option<String>,
    /// Switch to each new version; open files keep their contents
    #[arg(long)]
    follow: bool,
    /// Return once mounted, and continue in the background
    #[arg(long)]
    detach: bool,
    /// The log file after --detach [default: syslog]
    #[arg(long, value_name = "FILE")]
    log_file: Option<PathBuf>,
    /// Allow access by other users, subject to the files' permissions
    #[arg(long)]
    allow_other: bool,
    /// The owner of all files [default: the user who mounts]
    #[arg(long)]
    uid: Option<u32>,
    /// The group of all files
    #[arg(long)]
    gid: Option<u32>,
    /// Do not allow files to be executed
    #[arg(long)]
    noexec: bool,
    /// How long a read waits for the object store before it fails with EIO [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = config::duration)]
    deadline: Option<Duration>,
    /// Flags as mount options, as in fstab: follow,allow_other,config=FILE
    #[arg(short, value_name = "OPTIONS", value_delimiter = ',')]
    options: Vec<String>,
    // mount(8) passes them on.
    #[arg(short = 's', short_aliases = ['n', 'v'], hide = true, action = clap::ArgAction::Count)]
    _unheeded: u8,
    #[arg(short = 'f', hide = true)]
    is_fake: bool,
}

impl MountArgs {
    /// The flags that `-o` stands for. `is_helper` says that the command was called `mount.seekfs`.
    pub(super) fn flags(&self, is_helper: bool) -> Vec<OsString> {
        let is_ours = |option: &&String| {
            let name = option.split('=').next().unwrap_or_default();
            !(name.is_empty()
                || name.starts_with("x-")
                || name == "comment"
                || OF_OTHERS.split(' ').any(|other| other == name))
        };
        let flag = |option: &String| {
            let (name, value) = option.split_at(option.find('=').unwrap_or(option.len()));
            OsString::from(format!("--{}{value}", name.replace(['_', '.'], "-")))
        };
        let mut flags: Vec<OsString> = self.options.iter().filter(is_ours).map(flag).collect();
        // mount(8) always passes -o, and waits.
        if is_helper
            && !self.options.is_empty()
            && !self.detach
            && !flags.iter().any(|flag| flag == "--detach")
        {
            flags.push("--detach".into());
        }
        flags
    }

    fn mount_options(&self) -> MountOptions {
        let mut operands = self.first.iter().chain(&self.second).rev();
        let path = operands.next().cloned().unwrap_or_default();
        let namespace = operands.next().map(|name| name.to_string_lossy().into_owned());
        // mount(8) makes a path of a name if the working directory has something of that name.
        let name = |named: &String| match named.starts_with('/') && !self.options.is_empty() {
            true => named.rsplit('/').next().unwrap_or_default().to_string(),
            false => named.clone(),
        };
        MountOptions {
            ns: namespace.as_ref().map(name).filter(|name| name != ALL),
            path,
            version: self.version.clone(),
            follow: self.follow,
            allow_other: self.allow_other,
            uid: self.uid,
            gid: self.gid,
            noexec: self.noexec,
            deadline: self.deadline.unwrap_or(config::DEADLINE),
        }
    }
}

/// Mounts, and says so.
pub(super) fn start(
    fs: &SeekFs,
    config: &Config,
    options: &MountOptions,
    runtime: &Runtime,
) -> anyhow::Result<Mount> {
    // This process would wait for itself.
    let is_inside = |dir: &Path| {
        Some(std::path::absolute(dir).ok()?.starts_with(std::path::absolute(&options.path).ok()?))
    };
    if config.store_directory().and_then(is_inside) == Some(true) {
        let reason =
            format!("{}: a mount would hide the store; choose another directory", options.path.display());
        return Err(WrongUsage(reason).into());
    }
    let mount = Mount::start(fs, options, config.passthrough_bytes(), runtime.handle())?;
    let through =
        fs.cache_owner().map(|owner| format!("; it reads through {owner}, which has the disk cache"));
    output::print(
        format!("seekfs shows {}{}\n", mount.description(), through.unwrap_or_default()).as_bytes(),
    )?;
    Ok(mount)
}

pub(super) fn run(runtime: &Runtime, settings: &Settings, args: &MountArgs) -> anyhow::Result<()> {
    let (mut config, mut options) = (settings.config()?, args.mount_options());
    check_supported(&options)?;
    if let Some(url) = options.bucket() {
        if url.endpoint.is_some() || config.s3_store().is_none() {
            config = settings.config_for(options.ns.as_deref())?;
        }
        config.s3.get_budget_per_sec.get_or_insert(BUCKET_REQUESTS);
        if url.endpoint.is_some() {
            options.ns = Some(format!("s3://{}", url.path()));
        }
    }
    options.check()?;
    let is_detached = std::env::var_os(DETACHED).is_some();
    match (args.is_fake, args.detach, is_detached) {
        (true, ..) => return Ok(()),
        (_, true, false) => return detach(),
        // Ctrl-C and the end of the terminal are not for it.
        (_, true, true) => drop(rustix::process::setsid()),
        _ => {}
    }
    let log = args.detach.then(|| open_log(args.log_file.as_deref())).transpose()?;
    let stop = StopRequest::install_for_server()?;
    // It may leave the working directory.
    config.cache.l2.segment_path = config.cache.l2.segment_path.as_deref().map(from_root).transpose()?;
    let store: Arc<dyn ObjectStore> = match config.store_directory() {
        // No namespace is read.
        _ if options.bucket().is_some() => Arc::new(InMemory::new()),
        Some(dir) => Arc::new(Directory::new(from_root(dir)?)),
        None => runtime.block_on(settings.store_for_cache())?,
    };
    let buckets = match options.bucket() {
        Some(_) => config.other_buckets(false),
        None => runtime.block_on(settings.other_buckets(false))?,
    };
    let mut reading = config.options();
    if reading.peer_token.is_none() {
        reading.peer_token =
            config.tokens().of(options.root().as_ref().map_or(ALL, |(name, _)| name)).map(str::to_string);
    }
    let fs = {
        let _entered = runtime.enter();
        SeekFs::new(store, &reading).with_buckets(&buckets)
    };
    let mount = start(&fs, &config, &options, runtime)?;
    if let Some(log) = log {
        // The file system that it was started in can be unmounted.
        std::env::set_current_dir("/")?;
        // Who has started it returns when these end.
        rustix::stdio::dup2_stderr(log)?;
        rustix::stdio::dup2_stdout(File::create("/dev/null")?)?;
    }
    let tidy_every = Timespec::try_from(TIDY_EVERY)?;
    loop {
        let mut waited = [PollFd::new(&stop, PollFlags::IN), PollFd::new(&mount, PollFlags::IN)];
        match poll(&mut waited, Some(&tidy_every)) {
            Ok(0) | Err(rustix::io::Errno::INTR) => lsfs::io::return_freed_memory(),
            ended => return Ok(ended.map(drop)?),
        }
    }
}

/// An absolute path. That of `../store` does not lead through the working directory, which may be gone later.
fn from_root(path: &Path) -> io::Result<PathBuf> {
    let mut parts = path.components().filter(|part| *part != Component::CurDir).peekable();
    if parts.peek() != Some(&Component::ParentDir) {
        return std::path::absolute(path);
    }
    // It has no links, so its parent is what `..` is.
    let mut dir = std::env::current_dir()?;
    while parts.next_if_eq(&Component::ParentDir).is_some() {
        dir.pop();
    }
    dir.extend(parts);
    Ok(dir)
}

fn open_log(file: Option<&Path>) -> anyhow::Result<OwnedFd> {
    if let Some(file) = file {
        let opened = File::options().append(true).create(true).open(file);
        return Ok(opened.with_context(|| format!("could not open {}", file.display()))?.into());
    }
    let syslog = UnixDatagram::unbound()?;
    // Lines are lost if it does not keep up; readers do not wait for it.
    match syslog.connect("/dev/log").and_then(|()| syslog.set_nonblocking(true)) {
        Ok(()) => Ok(syslog.into()),
        Err(_) => Ok(File::create("/dev/null")?.into()),
    }
}

/// Starts the same command again, and passes on what it says until the tree is there, or it has failed.
fn detach() -> anyhow::Result<()> {
    let mut arguments = std::env::args_os();
    let mut command = Command::new(std::env::current_exe()?);
    command.arg0(arguments.next().unwrap_or_default()).args(arguments).env(DETACHED, "1");
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut said = Vec::new();
    child.stderr.take().map(|mut errors| io::copy(&mut errors, &mut io::stderr())).transpose()?;
    child.stdout.take().map(|mut out| out.read_to_end(&mut said)).transpose()?;
    if said.is_empty() {
        std::process::exit(
            child.wait()?.code().filter(|code| *code != 0).unwrap_or(lsfs_terminal::exit::FAILURE.into()),
        );
    }
    // The exit code says whether it is mounted.
    let _unheard = output::print(&said);
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::cli::{Cli, Command};

    #[test]
    fn flags_stand_before_between_and_after_the_operands() {
        let parse = |line: &str| match Cli::try_parse_from(format!("seekfs mount {line}").split(' ')) {
            Ok(Cli { command: Command::Mount(args), .. }) => Some(args.mount_options()),
            _ => None,
        };
        for (line, namespace) in [
            ("--follow ns mnt", Some("ns")),
            ("ns --follow mnt", Some("ns")),
            ("ns --store dir mnt --follow", Some("ns")),
            ("--follow mnt", None),
            ("mnt --follow", None),
        ] {
            let options = parse(line).unwrap();
            assert_eq!((options.ns.as_deref(), options.path.to_str()), (namespace, Some("mnt")), "{line}");
            assert!(options.follow, "{line}");
        }
        assert!(parse("--follow").is_none() && parse("a b c").is_none());
    }
}
