//! The servers, how each is started, and how it is asked.

use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpRequest, HttpRequestBody};
use serde_json::json;

use crate::load::Load;
use crate::origin::{BUCKET, Origin};

/// A server that can be measured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The least that is possible.
    Sendfile,
    /// The store itself.
    Direct,
    /// seekfs as it is used, with caches in memory and on a disk; or with only one of them.
    Seekfs,
    SeekfsMemory,
    SeekfsDisk,
    /// Its S3 door, from memory.
    SeekfsS3 {
        is_signed: bool,
    },
    /// Its mount.
    Mount {
        ns: &'static str,
        on_disk: bool,
        passes_through: bool,
    },
    /// nginx with the files in a directory.
    Nginx(PathBuf),
    /// nginx with a cache of slices.
    NginxCache(PathBuf),
    /// cachey, its cache in memory, or in memory and on a disk.
    Cachey {
        program: PathBuf,
        on_disk: bool,
    },
    /// A mount of s3fs, which may keep files on a disk.
    S3fs {
        on_disk: bool,
    },
}

impl Kind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Kind::Sendfile => "sendfile by hand",
            Kind::Direct => "the store itself",
            Kind::Seekfs => "seekfs",
            Kind::SeekfsMemory => "seekfs, memory",
            Kind::SeekfsDisk => "seekfs, disk",
            Kind::SeekfsS3 { is_signed: false } => "seekfs, S3",
            Kind::SeekfsS3 { is_signed: true } => "seekfs, S3 signed",
            Kind::Mount { .. } => "seekfs, mount",
            Kind::Nginx(_) => "nginx, files",
            Kind::NginxCache(_) => "nginx, slice cache",
            Kind::Cachey { on_disk: false, .. } => "cachey, memory",
            Kind::Cachey { on_disk: true, .. } => "cachey, disk",
            Kind::S3fs { on_disk: false } => "s3fs",
            Kind::S3fs { on_disk: true } => "s3fs, use_cache",
        }
    }
}

/// A server that runs.
pub(crate) struct Running {
    kind: Kind,
    address: SocketAddr,
    /// Where the files are, if they are mounted.
    pub(crate) mount: Option<PathBuf>,
    process: Option<Child>,
    /// What it has cached. Removed with it.
    caches: tempfile::TempDir,
    /// The headers that sign a request for each file. They are made once, so they leave the range out.
    signatures: Vec<String>,
}

fn lsfs() -> Result<Command> {
    Ok(Command::new(std::env::var_os("LSFS").context("LSFS must name the program lsfs")?))
}

fn signature(file: usize) -> Result<String> {
    let keys = AwsCredential { key_id: "b".into(), secret_key: "secret".into(), token: None };
    let mut request = HttpRequest::new(HttpRequestBody::empty());
    *request.uri_mut() = format!("http://x/b/{file}").parse()?;
    AwsAuthorizer::new(&keys, "s3", "us-east-1").try_authorize(&mut request, None)?;
    request.headers().iter().map(|(name, value)| Ok(format!("{name}: {}\r\n", value.to_str()?))).collect()
}

/// Makes files with these lengths as objects, and publishes them.
pub(crate) fn make_files(dir: &Path, lengths: &[u64]) -> Result<()> {
    let (files, objects) = (dir.join("files"), dir.join("objects"));
    fs::create_dir(&files)?;
    for (number, bytes) in lengths.iter().enumerate() {
        let body: Vec<u8> = (0..bytes / 8).flat_map(|at| (at * 31 + number as u64).to_le_bytes()).collect();
        fs::write(files.join(number.to_string()), body)?;
    }
    let mut publish = lsfs()?;
    publish.args(["seekfs", "publish", "--ns", "b", "--quiet"]).arg(&files);
    let published = publish.arg("--s3-endpoint").arg(&objects).stdout(Stdio::null()).status()?;
    if !published.success() {
        bail!("the files could not be published");
    }
    for number in 0..lengths.len() {
        fs::hard_link(files.join(number.to_string()), objects.join(number.to_string()))?;
    }
    Ok(())
}

impl Running {
    /// Starts a server with empty caches, and returns when it can be read.
    pub(crate) fn start(kind: &Kind, dir: &Path, origin: &Origin) -> Result<Running> {
        let caches = tempfile::tempdir_in(dir)?;
        let caches_dir = caches.path().to_path_buf();
        let objects = dir.join("objects");
        let mut address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let store = format!("http://{}", origin.address);
        let mut command = Command::new(std::env::current_exe()?);
        let mut mount = None;
        match kind {
            Kind::Direct => address = origin.address,
            Kind::Sendfile => drop(command.arg("sendfile").arg(objects).arg(address.to_string())),
            Kind::Seekfs
            | Kind::SeekfsMemory
            | Kind::SeekfsDisk
            | Kind::SeekfsS3 { .. }
            | Kind::Mount { .. } => {
                command = lsfs()?;
                if let Kind::Mount { ns, passes_through, .. } = kind {
                    let target = mount.insert(caches_dir.join("mount"));
                    fs::create_dir(&target)?;
                    command.args(["seekfs", "--log", "info", "mount", ns]).arg(target);
                    command.args(["--cache-passthrough-gib", if *passes_through { "2" } else { "0" }]);
                } else {
                    command.args(["seekfs", "serve", "--api-listen", &address.to_string()]);
                }
                if *kind == (Kind::SeekfsS3 { is_signed: true }) {
                    command.args(["--api-tokens", "{b = 'secret'}"]);
                }
                command.args(["--s3-engine", "sdk", "--s3-endpoint", &store, "--s3-bucket", BUCKET]);
                command.args(["--s3-access-key-id", "key", "--s3-secret-access-key", "secret"]);
                command.args(["--s3-get-budget-per-sec", "100000"]);
                if !matches!(
                    kind,
                    Kind::SeekfsMemory | Kind::SeekfsS3 { .. } | Kind::Mount { on_disk: false, .. }
                ) {
                    command.arg("--cache-l2-segment-path").arg(&caches_dir);
                    command.args(["--cache-l2-ssd-gib", "2"]);
                }
                if *kind == Kind::SeekfsDisk {
                    command.args(["--cache-l1-memory-gib", "0.001"]);
                }
            }
            Kind::Nginx(program) | Kind::NginxCache(program) => {
                let server = match kind {
                    Kind::Nginx(_) => format!("root {};", objects.display()),
                    _ => format!(
                        "location / {{ slice 1m; proxy_cache c; proxy_cache_key $uri$slice_range; proxy_cache_lock on;\n\
                         proxy_set_header Range $slice_range; proxy_http_version 1.1; proxy_set_header Connection \"\";\n\
                         proxy_cache_valid 200 206 1h; proxy_pass http://store/{BUCKET}/; }}"
                    ),
                };
                let config = caches_dir.join("nginx.conf");
                let text = format!(
                    "daemon off; master_process off; error_log stderr crit; pid {0}/pid;\n\
                     events {{ worker_connections 1024; }}\n\
                     http {{ access_log off; sendfile on; keepalive_requests 100000000; open_file_cache max=10000;\n\
                     client_body_temp_path {0}/t1; proxy_temp_path {0}/t2; fastcgi_temp_path {0}/t3;\n\
                     uwsgi_temp_path {0}/t4; scgi_temp_path {0}/t5;\n\
                     proxy_cache_path {0}/c keys_zone=c:10m max_size=2g use_temp_path=off;\n\
                     upstream store {{ server {1}; keepalive 64; }}\n\
                     server {{ listen {address}; {server} }} }}\n",
                    caches_dir.display(),
                    origin.address
                );
                fs::write(&config, text)?;
                command = Command::new(program);
                command.arg("-c").arg(config);
            }
            Kind::Cachey { program, on_disk } => {
                command = Command::new(program);
                command.args(["--port", &address.port().to_string()]);
                command.args(["--memory", if *on_disk { "64MiB" } else { "1GiB" }]);
                if *on_disk {
                    command.arg("--disk-path").arg(&caches_dir).args(["--disk-capacity", "2GiB"]);
                }
                command.env("AWS_ENDPOINT_URL", &store).env("AWS_REGION", "us-east-1");
                command.env("AWS_ACCESS_KEY_ID", "key").env("AWS_SECRET_ACCESS_KEY", "secret");
            }
            Kind::S3fs { on_disk } => {
                let (target, keys) = (caches_dir.join("mount"), caches_dir.join("keys"));
                fs::create_dir(&target)?;
                fs::write(&keys, "key:secret")?;
                fs::set_permissions(&keys, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
                command = Command::new("s3fs");
                command.arg(BUCKET).arg(&target).args(["-f", "-o", "use_path_request_style", "-o"]);
                command.arg(format!("url={store}")).arg("-o").arg(format!("passwd_file={}", keys.display()));
                if *on_disk {
                    command.arg("-o").arg(format!("use_cache={}", caches_dir.join("kept").display()));
                }
                mount = Some(target);
            }
        }
        let process = match kind {
            Kind::Direct => None,
            _ => {
                let quiet = command.stdout(Stdio::null()).stderr(fs::File::create(caches_dir.join("log"))?);
                Some(quiet.spawn().with_context(|| format!("{} does not start", kind.name()))?)
            }
        };
        let signatures = (0..crate::FILES.count).map(signature).collect::<Result<_>>()?;
        let running = Running { kind: kind.clone(), address, mount, process, caches, signatures };
        let begun = Instant::now();
        while !running.is_ready() {
            if begun.elapsed() > Duration::from_secs(20) {
                bail!("{} cannot be read", kind.name());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(running)
    }

    fn is_ready(&self) -> bool {
        match &self.mount {
            Some(mount) => ["0", "image-00000000.jpg"].iter().any(|first| mount.join(first).exists()),
            None => TcpStream::connect(self.address).is_ok(),
        }
    }

    pub(crate) fn mountpoint(&self) -> &Path {
        self.mount.as_deref().expect("only mounts are asked")
    }

    /// Returns when it has logged a text so many times.
    pub(crate) fn wait_for_log(&self, text: &str, times: usize) -> Result<()> {
        let begun = Instant::now();
        while fs::read_to_string(self.caches.path().join("log"))?.matches(text).count() < times {
            if begun.elapsed() > Duration::from_secs(60) {
                bail!("{} has not logged {text:?} {times} times", self.kind.name());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    fn is_seekfs(&self) -> bool {
        matches!(self.kind, Kind::Seekfs | Kind::SeekfsMemory | Kind::SeekfsDisk)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn takes(&self, load: &Load) -> bool {
        self.kind == Kind::Sendfile || self.is_seekfs() || matches!(load, Load::Range(_))
    }

    pub(crate) fn range_request(&self, file: usize, start: u64, length: u64) -> String {
        let (path, header) = match self.kind {
            _ if self.is_seekfs() => ("blob?ns=b&path=".to_string(), ""),
            Kind::SeekfsS3 { is_signed } => {
                ("b/".to_string(), if is_signed { &*self.signatures[file] } else { "" })
            }
            Kind::Cachey { .. } => (format!("fetch/{BUCKET}/"), "C0-Config: fps=true\r\n"),
            Kind::Direct => (format!("{BUCKET}/"), ""),
            _ => (String::new(), ""),
        };
        let last = start + length - 1;
        format!("GET /{path}{file} HTTP/1.1\r\nHost: x\r\n{header}Range: bytes={start}-{last}\r\n\r\n")
    }

    pub(crate) fn readv_request(&self, items: &[(usize, u64)], length: u64) -> String {
        let items =
            items.iter().map(|(file, start)| json!({"path": file.to_string(), "off": start, "len": length}));
        let body = serde_json::Value::from_iter(items).to_string();
        let bytes = body.len();
        format!(
            "POST /readv?ns=b HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: {bytes}\r\n\r\n{body}"
        )
    }

    /// What the server has used of the processors so far.
    pub(crate) fn processor_time(&self) -> Result<Duration> {
        let Some(process) = &self.process else { return Ok(Duration::ZERO) };
        let stat = fs::read_to_string(format!("/proc/{}/stat", process.id()))?;
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        let ticks = fields[11].parse::<u64>()? + fields[12].parse::<u64>()?;
        // The system counts in hundredths of a second for programs.
        Ok(Duration::from_millis(ticks * 10))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(mount) = &self.mount {
            let _unmounted = Command::new("umount").arg("-l").arg(mount).status();
        }
        if let Some(process) = &mut self.process {
            let _stopped = process.kill();
            let _waited = process.wait();
        }
    }
}
