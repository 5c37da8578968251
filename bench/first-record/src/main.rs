//! From the start of a server in an empty directory to its first acknowledged record; its memory at rest; the size of its file.
//!
//! `cargo run --release -- PATH/TO/lsfs` measures it beside `nats-server` and `etcd`, if those are installed. Data goes below the
//! working directory.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

const ROUNDS: usize = 9;
/// Memory is read after this time.
const REST: Duration = Duration::from_secs(3);
const PATIENCE: Duration = Duration::from_secs(30);

struct Server {
    program: PathBuf,
    /// `{a}` is its port for clients, and `{b}` a second one.
    arguments: &'static str,
    /// Sends a record, and returns when that is acknowledged.
    send: fn(&Path, u16) -> io::Result<()>,
}

/// By the command, whose own start counts against lsfs.
fn to_lsfs(program: &Path, port: u16) -> io::Result<()> {
    converse(port, &[("GET /healthz HTTP/1.0\r\n\r\n", " 200 ")])?;
    let mut produce = Command::new(program);
    produce.args(["produce", "--quiet", "first", "--server", &format!("127.0.0.1:{port}")]);
    let mut produce = produce.stdin(Stdio::piped()).spawn()?;
    produce.stdin.take().expect("it is a pipe").write_all(b"hello\n")?;
    produce.wait()?.success().then_some(()).ok_or_else(|| io::Error::other("produce has failed"))
}

/// Sends each request, and reads lines up to one that has its answer.
fn converse(port: u16, exchanges: &[(&str, &str)]) -> io::Result<()> {
    let mut stream = BufReader::new(TcpStream::connect(("127.0.0.1", port))?);
    stream.get_ref().set_read_timeout(Some(PATIENCE))?;
    stream.get_ref().set_nodelay(true)?;
    for (request, answer) in exchanges {
        stream.get_mut().write_all(request.as_bytes())?;
        let found = (&mut stream).lines().map_while(Result::ok).find(|line| line.contains(answer));
        found.ok_or_else(|| io::Error::other(format!("no answer with {answer}")))?;
    }
    Ok(())
}

fn to_nats(_: &Path, port: u16) -> io::Result<()> {
    let create = "CONNECT {\"verbose\":false}\r\nSUB in 1\r\nPUB $JS.API.STREAM.CREATE.first in 16\r\n{\"name\":\"first\"}\r\n";
    converse(port, &[("", "INFO"), (create, "\"created\""), ("PUB first in 5\r\nhello\r\n", "\"seq\"")])
}

fn to_etcd(_: &Path, port: u16) -> io::Result<()> {
    let put =
        "POST /v3/kv/put HTTP/1.0\r\nContent-Length: 33\r\n\r\n{\"key\":\"YQ==\",\"value\":\"aGVsbG8=\"}";
    converse(port, &[(put, "\"revision\"")])
}

fn installed(name: &str) -> Option<PathBuf> {
    let path = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin";
    let found = std::env::split_paths(&path).map(|dir| dir.join(name)).find(|file| file.exists());
    found.or_else(|| {
        eprintln!("{name} is not installed, and is left out");
        None
    })
}

impl Server {
    /// Milliseconds until the record, and MB of memory later.
    fn measure(&self, dir: &Path) -> io::Result<(f64, f64)> {
        let ports = [TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?];
        let [a, b] = ports.map(|port| port.local_addr().expect("it is bound").port());
        let arguments = self.arguments.replace("{a}", &a.to_string()).replace("{b}", &b.to_string());
        let (mut command, begun) = (Command::new(&self.program), Instant::now());
        let mut server = command
            .args(arguments.split(' '))
            .current_dir(dir)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let mut sent = (self.send)(&self.program, a);
        while sent.is_err() && begun.elapsed() < PATIENCE {
            sleep(Duration::from_micros(500));
            sent = (self.send)(&self.program, a);
        }
        let ms = begun.elapsed().as_secs_f64() * 1e3;
        sleep(REST);
        let status = fs::read_to_string(format!("/proc/{}/status", server.id()))?;
        server.kill().and_then(|()| server.wait()).and(sent)?;
        let kib = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:")?.trim_end_matches("kB").trim().parse::<f64>().ok());
        Ok((ms, kib.unwrap_or(f64::NAN) * 1024.0 / 1e6))
    }
}

/// The limit: a new file with one record, and its directory, on the disk.
fn raw(dir: &Path) -> io::Result<f64> {
    let (begun, mut file) = (Instant::now(), File::create(dir.join("raw"))?);
    file.write_all(b"hello").and_then(|()| file.sync_all()).and_then(|()| File::open(dir)?.sync_all())?;
    Ok(begun.elapsed().as_secs_f64() * 1e3)
}

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

fn main() -> io::Result<()> {
    let lsfs = std::env::args().nth(1).ok_or_else(|| io::Error::other("name the file of lsfs"))?;
    let mut servers =
        vec![Server { program: fs::canonicalize(lsfs)?, arguments: "up --rpc-port {a}", send: to_lsfs }];
    let arguments = "--jetstream --store_dir data --addr 127.0.0.1 --port {a}";
    servers.extend(installed("nats-server").map(|program| Server { program, arguments, send: to_nats }));
    let arguments = "--listen-client-urls http://127.0.0.1:{a} --advertise-client-urls http://127.0.0.1:{a} --listen-peer-urls http://127.0.0.1:{b}";
    servers.extend(installed("etcd").map(|program| Server { program, arguments, send: to_etcd }));

    let dir = std::path::absolute(format!(".tmp-first-record-{}", std::process::id()))?;
    let (mut found, mut limits) = (vec![Vec::new(); servers.len()], Vec::new());
    for _ in 0..ROUNDS {
        for (server, found) in servers.iter().zip(&mut found) {
            fs::create_dir(&dir)?;
            found.push(server.measure(&dir)?);
            limits.push(raw(&dir)?);
            fs::remove_dir_all(&dir)?;
        }
    }
    println!(
        "| medians of {ROUNDS} | first record, ms | the slowest | memory at rest, MB | file, MB |\n|---|---|---|---|---|"
    );
    for (Server { program, .. }, found) in servers.iter().zip(found) {
        let (times, memory): (Vec<f64>, Vec<f64>) = found.into_iter().unzip();
        let (name, file) =
            (program.file_name().unwrap_or_default().display(), program.metadata()?.len() as f64 / 1e6);
        let slowest = times.iter().copied().fold(0.0, f64::max);
        println!("| {name} | {:.0} | {slowest:.0} | {:.1} | {file:.1} |", median(times), median(memory));
    }
    println!("| a new file, synced | {:.1} | | | |", median(limits));
    Ok(())
}
