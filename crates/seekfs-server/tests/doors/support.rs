//! A directory to work in, and the processes that run there.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use lsfs_proof::has_programs;
pub(crate) use lsfs_proof::skip;
use rustix::process::{Pid, Signal, kill_process};

use crate::s3_server::KEYS;
use crate::store::{Line, start_s3};

pub(crate) const PATIENCE: Duration = Duration::from_secs(90);
pub(crate) const SEEKFS: &str = env!("CARGO_BIN_EXE_seekfs");

/// Whether this user can mount, and has the programs that read mounts. If not, the test says so.
pub(crate) fn can_mount() -> bool {
    let device = File::options().read(true).write(true).open("/dev/fuse");
    device.inspect_err(|error| skip(&format!("/dev/fuse: {error}"))).is_ok()
        && has_programs(&["curl", "fusermount3", "getfattr", "git", "python3", "rsync"])
}

pub(crate) fn is_root() -> bool {
    rustix::process::getuid().is_root()
}

#[track_caller]
pub(crate) fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < PATIENCE, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Numbers that follow from a seed.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % end
    }
}

pub(crate) fn body(seed: usize, length: usize) -> Vec<u8> {
    let mut random = lsfs_proof::Choices::new(seed as u64);
    let words: Vec<_> = (0..length.div_ceil(8)).map(|_| random.next().to_le_bytes()).collect();
    words.as_flattened()[..length].to_vec()
}

/// A directory with a store, and `mnt` to mount on.
pub(crate) struct Place {
    dir: tempfile::TempDir,
    endpoint: String,
}

impl Place {
    /// The store is a directory.
    pub(crate) fn new() -> Place {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("mnt")).unwrap();
        Place { endpoint: dir.path().join("store").display().to_string(), dir }
    }

    /// The store is a server of S3, with the buckets `seekfs` and `raw`.
    pub(crate) fn on_s3() -> (Place, Line) {
        let place = Place::new();
        for bucket in ["store/seekfs", "store/raw"] {
            fs::create_dir_all(place.path(bucket)).unwrap();
        }
        let line = start_s3(&place.path("store"));
        (place.with_store(&line), line)
    }

    pub(crate) fn with_store(mut self, line: &Line) -> Place {
        self.endpoint.clone_from(&line.url);
        self
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), bytes).unwrap();
    }

    /// A program that runs here, finds `seekfs`, and has the store in its environment.
    pub(crate) fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = lsfs_proof::command(program.as_ref());
        let path =
            format!("{}:{}", Path::new(SEEKFS).parent().unwrap().display(), std::env::var("PATH").unwrap());
        command
            .current_dir(self.dir.path())
            .env_clear()
            .env("PATH", path + ":/sbin")
            .env("HOME", self.dir.path());
        command.env("SEEKFS_S3_ENDPOINT", &self.endpoint).env("SEEKFS_S3_GET_BUDGET_PER_SEC", "100000");
        command.env("AWS_ACCESS_KEY_ID", KEYS.0).env("AWS_SECRET_ACCESS_KEY", KEYS.1);
        command.env("AWS_EC2_METADATA_DISABLED", "true");
        command
    }

    /// Runs a script of the shell, and returns its exit code and all that it has printed.
    pub(crate) fn run(&self, script: &str) -> (i32, String) {
        let mut command = self.command("timeout");
        command.args([
            &PATIENCE.as_secs().to_string(),
            "bash",
            "-eo",
            "pipefail",
            "-c",
            &format!("exec 2>&1; {script}"),
        ]);
        let output = command.output().unwrap();
        (output.status.code().unwrap(), String::from_utf8_lossy(&output.stdout).into_owned())
    }

    #[track_caller]
    pub(crate) fn ok(&self, script: &str) -> String {
        let (code, said) = self.run(script);
        assert_eq!(code, 0, "{script}: {said}");
        said
    }

    /// Starts `seekfs`, and returns when it has said its first line.
    pub(crate) fn start(&self, arguments: &str) -> Running {
        self.start_command(self.command(SEEKFS).args(arguments.split_whitespace()))
    }

    pub(crate) fn start_command(&self, command: &mut Command) -> Running {
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut child = command.stdout(Stdio::piped()).stderr(log.reopen().unwrap()).spawn().unwrap();
        let out = BufReader::new(child.stdout.take().unwrap());
        let mut running = Running { child, out, said: String::new(), log };
        running.said = running.next_line();
        running
    }

    pub(crate) fn serve(&self, arguments: &str) -> Running {
        self.start(&format!("serve --api-listen 127.0.0.1:0 {arguments}"))
    }

    /// What is mounted in this directory.
    pub(crate) fn mounts(&self) -> Vec<String> {
        let table = fs::read_to_string("/proc/self/mounts").unwrap();
        let points =
            table.lines().filter_map(|line| line.split(' ').nth(1)).map(|point| point.replace("\\040", " "));
        points.filter(|point| Path::new(point).starts_with(self.dir.path())).collect()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        for point in self.mounts().iter().rev() {
            let _gone = lsfs_proof::command("sh")
                .args(["-c", "fusermount3 -uz \"$0\" || umount -l \"$0\"", point])
                .output();
        }
    }
}

/// A process that is killed on drop.
pub(crate) struct Running {
    child: Child,
    out: BufReader<std::process::ChildStdout>,
    /// Its first line.
    pub(crate) said: String,
    log: tempfile::NamedTempFile,
}

/// An answer over HTTP.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HashMap<String, String>,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The texts of all elements of a name.
    pub(crate) fn all(&self, element: &str) -> Vec<String> {
        let (text, begin) = (self.text(), format!("<{element}>"));
        text.split(&begin).skip(1).map(|rest| rest.split('<').next().unwrap().to_string()).collect()
    }
}

impl Running {
    pub(crate) fn next_line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.out.read_line(&mut line).unwrap() > 0, "it has ended: {}", self.log());
        line
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.log.path()).unwrap()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Bytes that it has written so far.
    pub(crate) fn written(&self) -> u64 {
        self.io_count("wchar: ")
    }

    pub(crate) fn bytes_read(&self) -> u64 {
        self.io_count("rchar: ")
    }

    fn io_count(&self, label: &str) -> u64 {
        let counts = fs::read_to_string(format!("/proc/{}/io", self.child.id())).unwrap();
        counts.lines().find_map(|line| line.strip_prefix(label)).unwrap().parse().unwrap()
    }

    /// Its exit code.
    pub(crate) fn wait(&mut self) -> Option<i32> {
        wait_until("the process ends", || self.child.try_wait().unwrap().is_some());
        self.child.wait().unwrap().code()
    }

    pub(crate) fn stop(mut self) {
        self.signal(Signal::TERM);
        assert_eq!(self.wait(), Some(0), "{}", self.log());
    }

    /// Where a server is.
    pub(crate) fn address(&self) -> &str {
        self.said.split("http://").nth(1).unwrap().split(';').next().unwrap()
    }

    /// Sends a request. `headers` are lines, and the body may be shorter than they say.
    pub(crate) fn ask(&self, request: &str, headers: &[&str], body: &[u8]) -> Answer {
        let mut stream = TcpStream::connect(self.address()).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut headers: String = headers.iter().flat_map(|line| [line, "\r\n"]).collect();
        if !body.is_empty() {
            headers += &format!("Content-Length: {}\r\n", body.len());
        }
        let head = format!("{request} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n{headers}\r\n");
        stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).unwrap();
        let end = answer.windows(4).position(|four| four == b"\r\n\r\n").unwrap();
        let (body, head) = (answer.split_off(end + 4), String::from_utf8(answer).unwrap());
        let headers = head.lines().filter_map(|line| line.split_once(": "));
        let headers = headers.map(|(name, value)| (name.to_string(), value.to_string())).collect();
        Answer { status: head[9..12].parse().unwrap(), headers, body }
    }

    pub(crate) fn get(&self, target: &str) -> Answer {
        self.ask(&format!("GET {target}"), &[], b"")
    }

    pub(crate) fn metric(&self, name: &str) -> u64 {
        let (metrics, name) = (self.get("/metrics").text(), format!("seekfs_{name} "));
        metrics.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ended = (self.child.kill(), self.child.wait());
        if std::thread::panicking() {
            eprintln!("{}{}", self.said, self.log());
        }
    }
}
