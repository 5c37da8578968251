//! The built command: a server that is started, killed and stopped, and what a shell does with it.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use lsfs_proof::SmallDisk;

use super::running::PATIENCE;

pub(crate) fn proglog(arguments: &[&str]) -> Command {
    let mut command = lsfs_proof::command(env!("CARGO_BIN_EXE_proglog"));
    command.args(arguments).env_remove("PROGLOG_SERVER").env_remove("RUST_LOG");
    command
}

fn run(arguments: &[&str]) -> Output {
    proglog(arguments).output().unwrap()
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs a command that must succeed, with this input.
pub(crate) fn pipe(arguments: &[&str], input: &[u8]) -> String {
    let mut command = proglog(arguments);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {}", text(&output.stderr));
    text(&output.stdout)
}

/// A server of its own process. It is killed on drop.
pub(crate) struct Serving {
    pub(crate) process: Child,
    pub(crate) server: String,
    pub(crate) said: String,
}

impl Drop for Serving {
    fn drop(&mut self) {
        let _ended = self.process.kill();
        let _ended = self.process.wait();
    }
}

impl Serving {
    pub(crate) fn start(dir: &Path, port: u16) -> Serving {
        let (dir, port) = (dir.display().to_string(), port.to_string());
        Serving::spawn(&mut proglog(&["serve", "--data-dir", &dir, "--rpc-port", &port]))
    }

    pub(crate) fn spawn(command: &mut Command) -> Serving {
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let (mut said, mut server) = (String::new(), String::new());
        for line in BufReader::new(process.stdout.take().unwrap()).lines().map(Result::unwrap) {
            if let Some((_, rest)) = line.split_once("records   ") {
                server = rest.split(',').next().unwrap().to_string();
            }
            said += &(line.clone() + "\n");
            if line.starts_with("Ctrl-C") {
                return Serving { process, server, said };
            }
        }
        let _ended = process.wait();
        panic!("the server does not come up: {said}");
    }

    /// Runs a command that must succeed against this server, with this input. Single spaces part the words of the line.
    pub(crate) fn call(&self, line: &str, input: &str) -> String {
        pipe(&line.split(' ').chain(["--server", &self.server]).collect::<Vec<_>>(), input.as_bytes())
    }

    /// The page for Prometheus.
    pub(crate) fn metrics(&self) -> String {
        let mut socket = TcpStream::connect(&self.server).unwrap();
        socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        std::io::read_to_string(socket).unwrap()
    }

    fn port(&self) -> u16 {
        self.server.rsplit_once(':').unwrap().1.parse().unwrap()
    }

    /// Ends it as systemd does, and returns its exit code.
    pub(crate) fn stop(mut self) -> Option<i32> {
        let id = rustix::process::Pid::from_child(&self.process);
        rustix::process::kill_process(id, rustix::process::Signal::TERM).unwrap();
        self.process.wait().unwrap().code()
    }
}

#[test]
fn the_first_minute_is_as_the_readme_shows_it() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let serving = Serving::start(&data, 0);
    assert!(
        serving.said.contains("is up, its data in") && serving.said.contains("(new)"),
        "{}",
        serving.said
    );
    let server = serving.server.clone();
    let server = server.as_str();
    pipe(&["produce", "--server", server, "greetings"], b"{\"hello\": \"world\"}\n");
    assert_eq!(pipe(&["consume", "--server", server, "greetings"], b""), "{\"hello\": \"world\"}\n");
    let keyed = ["produce", "--server", server, "--key-delimiter", ":", "-z", "zstd", "events"];
    pipe(&keyed, b"user7:signed in\nno key\n");
    let format = "{key}|{value}|{offset}\\n";
    let printed = pipe(&["consume", "--server", server, "events", "--format", format], b"");
    assert_eq!(printed, "user7|signed in|0\n|no key|1\n");
    let json = pipe(&["consume", "--server", server, "events", "--json", "--from", "-1"], b"");
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!((&json["value"], &json["offset"]), (&"no key".into(), &1.into()));
    assert!(pipe(&["topic", "list", "--server", server], b"").contains("greetings           1        1"));
    assert!(pipe(&["servers", "--server", server], b"").contains(server));

    // A second one on the same directory says that there is one.
    let again =
        run(&["serve", "--data-dir", data.to_str().unwrap(), "--rpc-port", &serving.port().to_string()]);
    assert!(again.status.success() && text(&again.stdout).contains(server), "{again:?}");
    let other = dir.path().join("other");
    let taken =
        run(&["serve", "--data-dir", other.to_str().unwrap(), "--rpc-port", &serving.port().to_string()]);
    let said = text(&taken.stderr);
    assert!(taken.status.code() == Some(3) && said.contains("is taken by proglog (process"), "{said}");
    assert!(!other.exists(), "nothing was made in vain");
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port().to_string();
    let elsewhere = run(&["serve", "--data-dir", data.to_str().unwrap(), "--rpc-port", &free]);
    let said = text(&elsewhere.stderr);
    assert!(elsewhere.status.code() == Some(5) && said.contains(server), "{said}");
    assert_eq!(serving.stop(), Some(0));

    let serving = Serving::start(&data, 0);
    assert!(!serving.said.contains("cleanly") && !serving.said.contains("new"), "{}", serving.said);
    drop(serving);
    let serving = Serving::start(&data, 0);
    assert!(serving.said.contains("was not stopped cleanly"), "{}", serving.said);
    assert_eq!(serving.stop(), Some(0));
    for name in ["state.a", "state.b"] {
        let path = data.join("node").join(name);
        let mut bytes = fs::read(&path).unwrap();
        bytes[64..].iter_mut().for_each(|byte| *byte ^= 0x55);
        fs::write(path, bytes).unwrap();
    }
    let damaged = run(&["serve", "--data-dir", data.to_str().unwrap(), "--rpc-port", "0"]);
    assert_eq!(damaged.status.code(), Some(4), "{}", text(&damaged.stderr));
}

#[test]
fn a_killed_node_without_its_identity_is_corrupt_and_not_foreign() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let serving = Serving::start(&data, 0);
    pipe(&["produce", "--server", &serving.server, "default"], b"one\n");
    drop(serving);
    ["state.a", "state.b"]
        .into_iter()
        .for_each(|name| fs::remove_file(data.join("node").join(name)).unwrap());
    let refused = run(&["serve", "--data-dir", data.to_str().unwrap(), "--rpc-port", "0"]);
    assert_eq!(refused.status.code(), Some(4), "{}", text(&refused.stderr));
    assert!(text(&refused.stderr).contains("no saved identity verifies"), "{}", text(&refused.stderr));
}

#[test]
fn a_group_prints_each_record_once_and_deleting_spares_other_partitions() {
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(&dir.path().join("data"), 0);
    let server = serving.server.as_str();
    pipe(&["topic", "create", "--server", server, "jobs", "--partitions", "3"], b"");
    let lines: Vec<String> = (100..160).map(|n| format!("{n}:job")).collect();
    pipe(&["produce", "--server", server, "-K", ":", "jobs"], (lines.join("\n") + "\n").as_bytes());
    let consume = ["consume", "--server", server, "jobs", "--format", "{key}:{value}\\n", "--group", "g"];
    let mut printed = String::new();
    for count in ["7", "1", "60"] {
        printed += &pipe(&[&consume[..], &["--count", count]].concat(), b"");
    }
    let mut printed: Vec<&str> = printed.lines().collect();
    printed.sort_unstable();
    assert_eq!(printed, lines);

    let count = |partition: &str| {
        let printed = pipe(&["consume", "--server", server, "jobs", "--format", "{partition}\\n"], b"");
        printed.lines().filter(|line| *line == partition).count()
    };
    let before = count("0");
    assert!(before > 0 && count("1") > 0);
    pipe(&["topic", "trim", "--server", server, "jobs", "--partition", "1", "--all"], b"");
    assert_eq!((count("0"), count("1")), (before, 0));
    for (arguments, code, hint) in [
        (["--partition", "9", "--all"], 1, "has no partition 9"),
        (["--partition", "0", "--before=2999-01-01T00:00Z"], 2, "still to come"),
    ] {
        let output = run(&[&["topic", "trim", "--server", server, "jobs"], &arguments[..]].concat());
        assert!(output.status.code() == Some(code) && text(&output.stderr).contains(hint), "{output:?}");
    }
    assert_eq!(count("0"), before);
}

#[test]
#[ignore = "slow"]
fn a_pipe_may_pause_for_long() {
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(&dir.path().join("data"), 0);
    let mut command = proglog(&["produce", "--server", &serving.server, "t"]);
    let mut producing = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = producing.stdin.take().unwrap();
    input.write_all(b"before\n").unwrap();
    // After this time the client looks for new partitions, with the next line.
    thread::sleep(Duration::from_secs(11));
    input.write_all(b"after\n").unwrap();
    drop(input);
    let output = producing.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(pipe(&["consume", "--server", &serving.server, "t"], b""), "before\nafter\n");
}

#[test]
fn records_without_keys_are_spread() {
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(&dir.path().join("data"), 0);
    let server = serving.server.as_str();
    pipe(&["topic", "create", "--server", server, "t", "--partitions", "3"], b"");
    for _ in 0..6 {
        pipe(&["produce", "--server", server, "t"], b"one\ntwo\n");
    }
    let partitions = pipe(&["consume", "--server", server, "t", "--format", "{partition}\\n"], b"");
    let used: std::collections::BTreeSet<&str> = partitions.lines().collect();
    assert_eq!(used.len(), 3, "{partitions}");
}

#[test]
fn a_server_that_was_told_to_ignore_the_end_of_its_terminal_does_so() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = lsfs_proof::command("nohup");
    command.args([env!("CARGO_BIN_EXE_proglog"), "serve", "--rpc-port", "0", "--data-dir"]);
    let serving = Serving::spawn(command.arg(dir.path().join("data")));
    let id = rustix::process::Pid::from_child(&serving.process);
    rustix::process::kill_process(id, rustix::process::Signal::HUP).unwrap();
    pipe(&["produce", "--server", &serving.server, "t"], b"still here\n");
    assert_eq!(serving.stop(), Some(0));
}

#[test]
fn each_outcome_has_its_exit_code() {
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(&dir.path().join("data"), 0);
    let server = serving.server.as_str();
    let config = dir.path().join("config.toml");
    fs::write(&config, "rpc-prot = 1\n[s3]\nendpoint = \"x\"\n").unwrap();
    let config = config.to_str().unwrap();
    fs::write(dir.path().join("thesis"), "x").unwrap();
    let foreign = dir.path().to_str().unwrap();
    for (arguments, code, hint) in [
        (&["topic", "describe", "--server", server, "none"][..], 1, "there is no topic none"),
        (&["consume", "--server", server, "none"], 1, "there is no such topic"),
        (&["group", "delete", "--server", server, "none"], 1, "there is no group none"),
        (&["topic", "create", "--server", server, "a/b"], 2, "cannot be the name of a topic"),
        (&["topic", "create", "--server", server, "x", "-c", "colour=red"], 2, "there is no setting"),
        (&["serve", "--bind-addr", "0.0.0.0:1"], 2, "--insecure"),
        (&["serve", "--config-file", config], 2, "the nearest is rpc-port"),
        (&["serve", "--rpc-port", "0", "--data-dir", foreign], 3, "no node has written it"),
        (&["topic", "list", "--server", "127.0.0.1:1"], 3, "is the server running?"),
        (&["produce", "--server", "127.0.0.1:1"], 3, "is the server running?"),
    ] {
        let output = proglog(arguments).stdin(Stdio::null()).output().unwrap();
        let said = text(&output.stderr);
        assert!(output.status.code() == Some(code) && said.contains(hint), "{arguments:?}: {output:?}");
        assert!(said.starts_with("proglog: "), "{said}");
    }
}

/// Lines that are all different, with their number. The documented longer run has 1 GB.
fn write_lines(path: &Path, megabytes: usize) {
    let mut file = std::io::BufWriter::new(File::create(path).unwrap());
    let rest = "x".repeat(180);
    for line in 0..megabytes * 5000 {
        writeln!(file, "{line:012} {} {}", line.wrapping_mul(0x9E37_79B9), &rest[..line % 180]).unwrap();
    }
}

/// Longer: `PROGLOG_FILE_MB=1100 cargo xtask test full killed_five`.
#[test]
fn a_file_is_read_back_identical_though_the_server_is_killed_five_times() {
    let dir = tempfile::tempdir().unwrap();
    let (data, lines) = (dir.path().join("data"), dir.path().join("lines"));
    let megabytes = lsfs_proof::budget("PROGLOG_FILE_MB", 10, 60);
    write_lines(&lines, megabytes as usize);
    let mut serving = Serving::start(&data, 0);
    let (server, port) = (serving.server.clone(), serving.port());
    let producing = proglog(&["produce", "--server", &server, "--file", lines.to_str().unwrap(), "lines"])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let length = fs::metadata(&lines).unwrap().len();
    let stored = |part: u64| {
        // In the log, each line has a few bytes more.
        let begun = Instant::now();
        while written(&data) < length * part / 8 && begun.elapsed() < PATIENCE {
            thread::sleep(Duration::from_millis(1));
        }
    };
    for kill in 1..=5 {
        stored(kill);
        drop(serving);
        serving = Serving::start(&data, port);
    }
    let ended = producing.wait_with_output().unwrap();
    let said = text(&ended.stderr);
    assert!(ended.status.success(), "{said}");
    eprintln!("{said}");
    let consumed = dir.path().join("consumed");
    let status =
        proglog(&["consume", "--server", &server, "lines"]).stdout(File::create(&consumed).unwrap()).status();
    assert!(status.unwrap().success());
    let compared = lsfs_proof::command("cmp").args([&lines, &consumed]).output().unwrap();
    assert!(compared.status.success(), "{}", text(&compared.stdout));
}

/// Bytes of the topic's segments.
fn written(data: &Path) -> u64 {
    let entries = fs::read_dir(data.join("topics/lines-1/0/entries")).into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.metadata().ok()).map(|metadata| metadata.len()).sum()
}

#[test]
fn who_follows_waits_for_the_topic_and_nothing_is_trimmed_by_mistake() {
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(&dir.path().join("data"), 0);
    let server = serving.server.as_str();
    let follow = ["consume", "--server", server, "later", "--follow", "--count", "2"];
    let mut following = proglog(&follow).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut said = BufReader::new(following.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(said.any(|line| line.contains("waiting for it")));
    pipe(&["produce", "--server", server, "later"], b"one\ntwo\n");
    let output = following.wait_with_output().unwrap();
    assert_eq!((output.status.code(), text(&output.stdout).as_str()), (Some(0), "one\ntwo\n"));

    // It goes on when its topic is deleted, and created again.
    let mut following = proglog(&["consume", "--server", server, "later", "--follow", "--count", "3"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut printed = BufReader::new(following.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(printed.by_ref().take(2).eq(["one", "two"]));
    pipe(&["topic", "delete", "--server", server, "later"], b"");
    let mut said = BufReader::new(following.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(said.any(|line| line.contains("waiting for it")));
    pipe(&["produce", "--server", server, "later"], b"one\ntwo\n");
    assert_eq!(printed.next().as_deref(), Some("one"));
    assert!(following.wait().unwrap().success());

    // Also if the new one has more records by the time it looks.
    for group in [&[][..], &["--group", "g"]] {
        let follow = [&["consume", "--server", server, "later", "--follow", "--count", "5"], group].concat();
        let mut following = proglog(&follow).stdout(Stdio::piped()).spawn().unwrap();
        let mut printed = BufReader::new(following.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert!(printed.by_ref().take(2).eq(["one", "two"]));
        pipe(&["topic", "delete", "--server", server, "later"], b"");
        pipe(&["produce", "--server", server, "later"], b"one\ntwo\nthree\n");
        assert!(printed.eq(["one", "two", "three"]));
        assert!(following.wait().unwrap().success());
        pipe(&["topic", "delete", "--server", server, "later"], b"");
        pipe(&["produce", "--server", server, "later"], b"one\ntwo\n");
    }

    let refused = run(&["topic", "trim", "--server", server, "later", "--before", "20"]);
    assert!(refused.status.code() == Some(2) && text(&refused.stderr).contains("--all"), "{refused:?}");
    assert_eq!(pipe(&["consume", "--server", server, "later"], b""), "one\ntwo\n");
    pipe(&["topic", "trim", "--server", server, "later", "--before", "1"], b"");
    assert_eq!(pipe(&["consume", "--server", server, "later"], b""), "two\n");
}

#[test]
#[ignore = "slow"]
fn a_full_disk_refuses_records_until_there_is_room_again() {
    let Some(disk) = SmallDisk::mount("200m") else { return };
    let serving = Serving::start(&disk.path("data"), 0);
    let server = serving.server.as_str();
    let dir = tempfile::tempdir().unwrap();
    let lines = dir.path().join("lines");
    write_lines(&lines, 120);
    pipe(&["produce", "--server", server, "--file", lines.to_str().unwrap(), "old"], b"");
    let mut producing = proglog(&["produce", "--server", server, "--file", lines.to_str().unwrap(), "new"])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = BufReader::new(producing.stderr.take().unwrap()).lines().map(Result::unwrap);
    let warned = said.find(|line| line.contains("the disk is nearly full"));
    assert!(warned.is_some(), "the producer hears why");
    // Reading goes on, and so does deleting. Then the producer goes on.
    assert!(pipe(&["consume", "--server", server, "old", "--count", "1"], b"").starts_with("000000000000 "));
    pipe(&["topic", "delete", "--server", server, "old"], b"");
    assert!(producing.wait().unwrap().success(), "{:?}", said.collect::<Vec<_>>());
    assert_eq!(serving.stop(), Some(0));
}

#[test]
fn a_disk_that_others_have_filled_can_be_emptied() {
    let Some(disk) = SmallDisk::mount("200m") else { return };
    let data = disk.path("data");
    let serving = Serving::start(&data, 0);
    let many = ["topic", "create", "many", "--partitions", "100", "--server", &serving.server];
    let refused = run(&many);
    assert_eq!(refused.status.code(), Some(3), "{refused:?}");
    assert!(text(&refused.stderr).contains("the disk is nearly full"), "{refused:?}");
    pipe(&["produce", "--server", &serving.server, "old"], &b"some record\n".repeat(100_000));
    assert!(fs::exists(data.join("reserve")).unwrap(), "some space is held");
    drop(serving);

    disk.fill("other");
    let serving = Serving::start(&data, 0);
    pipe(&["topic", "delete", "--server", &serving.server, "old"], b"");
    fs::remove_file(disk.path("other")).unwrap();
    // The client tries again until the server has seen that there is room.
    pipe(&["produce", "--server", &serving.server, "new"], b"record\n");
    assert_eq!(serving.stop(), Some(0));
}

#[test]
fn topics_are_made_while_there_are_files_for_them() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data").display().to_string();
    let mut command = lsfs_proof::command("sh");
    let files = if lsfs::io::process::IS_PORTABLE { 106 } else { 96 };
    command.args(["-c", &format!("ulimit -n {files} && exec \"$0\" \"$@\""), env!("CARGO_BIN_EXE_proglog")]);
    let serving = Serving::spawn(command.args(["serve", "--data-dir", &data, "--rpc-port", "0"]));
    // Each connection is a file, too. These say nothing.
    let silent = [(); 10].map(|()| TcpStream::connect(&serving.server).unwrap());
    let mut made = 0;
    let refused = loop {
        let topic = format!("t{made}");
        let created = run(&["topic", "create", &topic, "--server", &serving.server]);
        if !created.status.success() {
            break text(&created.stderr);
        }
        pipe(&["produce", "--server", &serving.server, &topic], b"record\n");
        made += 1;
    };
    assert!(made > 0, "{made} topics");
    assert!(refused.contains("raise it with ulimit -n"), "{refused}");
    for topic in 0..made {
        let topic = format!("t{topic}");
        assert_eq!(pipe(&["consume", "--server", &serving.server, &topic], b""), "record\n");
    }
    drop(silent);
    assert_eq!(serving.stop(), Some(0));
}

#[test]
fn a_node_of_a_dev_cluster_ends_when_its_parent_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = lsfs_proof::command("sh");
    command.args(["-c", "PROGLOG_ENDS_WITH_PARENT=yes \"$0\" \"$@\" & wait", env!("CARGO_BIN_EXE_proglog")]);
    let mut parent = Serving::spawn(command.args(["serve", "--rpc-port", "0", "--data-dir"]).arg(dir.path()));
    let is_running = || proglog::node::is_in_use(&lsfs::Env::default(), dir.path());
    assert!(is_running());
    parent.process.kill().unwrap();
    super::secure::wait("the node has ended", || !is_running());
}

#[test]
fn a_log_in_plain_frames_becomes_a_topic() {
    let dir = tempfile::tempdir().unwrap();
    let old = dir.path().join("old");
    let options =
        lsfs_log::LogOptions { store: lsfs_log::StoreKind::Mmap, ..lsfs_log::LogOptions::default() };
    let log = lsfs_log::Log::open(&old, options).unwrap();
    for n in 0..1000 {
        log.append_buffered(0, format!("record {n}").as_bytes()).unwrap();
    }
    log.close().unwrap();
    let serving = Serving::start(&dir.path().join("data"), 0);
    let server = serving.server.as_str();
    pipe(&["import", "--server", server, old.to_str().unwrap(), "orders"], b"");
    let expected: String = (0..1000).map(|n| format!("record {n}\n")).collect();
    assert_eq!(pipe(&["consume", "--server", server, "orders"], b""), expected);
}

#[test]
fn three_nodes_on_one_machine_go_on_when_one_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("cluster");
    let data_arg = data.to_str().unwrap();
    let cluster = Serving::spawn(&mut proglog(&["dev-cluster", "--rpc-port", "0", "--data-dir", data_arg]));
    let said = cluster.said.clone();
    let servers: Vec<&str> = said
        .lines()
        .find_map(|line| line.split_once("records   "))
        .map(|(_, rest)| rest.split(", for").next().unwrap().split(',').collect())
        .unwrap();
    assert_eq!(servers.len(), 3, "{said}");
    pipe(&["produce", "--server", servers[1], "orders"], b"one\ntwo\n");
    super::secure::wait("the third copy", || {
        let place = run(&["explain", "--server", servers[0], "orders/0", "1"]);
        text(&place.stdout).matches("checksum").count() == 3
    });
    let status = pipe(&["cluster", "status", "--wait", "30", "--server", servers[2]], b"");
    assert!(status.starts_with("1 node may fail now\n") && status.contains("orders/0"), "{status}");
    let place = pipe(&["explain", "--server", servers[0], "orders/0", "1"], b"");
    assert_eq!((place.matches("checksum").count(), place.matches("node-").count()), (3, 3), "{place}");
    pipe(&["cluster", "status", "--wait", "30", "--server", servers[0]], b"");
    let refused = run(&["cluster", "transfer", "orders/9", "1", "--server", servers[0]]);
    assert_eq!(refused.status.code(), Some(2));
    assert!(text(&refused.stderr).contains("there is no partition orders/9"), "{refused:?}");
    let added = pipe(&["cluster", "add", "--server", servers[0]], b"");
    assert!(added.contains("--start-join-addrs 127.0.0.1:"), "{added}");
    assert!(added.contains("proglog serve --") && added.ends_with("proglog cluster rebalance\n"), "{added}");

    let first: i32 =
        said.split_once("kill -9 ").unwrap().1.split_whitespace().next().unwrap().parse().unwrap();
    let first = rustix::process::Pid::from_raw(first).unwrap();
    rustix::process::kill_process(first, rustix::process::Signal::KILL).unwrap();
    pipe(&["produce", "--server", servers[1], "orders"], b"three\n");
    assert_eq!(pipe(&["consume", "--server", servers[2], "orders"], b""), "one\ntwo\nthree\n");
    let status = pipe(&["cluster", "status", "--server", servers[2]], b"");
    assert!(status.starts_with("no node may fail now") && status.contains("is down"), "{status}");
    let cluster_of = |server: &str| {
        let status = pipe(&["cluster", "status", "--json", "--server", server], b"");
        serde_json::from_str::<serde_json::Value>(&status).unwrap()["cluster_id"].clone()
    };
    let former = cluster_of(servers[2]);
    assert_eq!(cluster.stop(), Some(0));

    // One of them is all that is left.
    let survivor = data.join("2");
    let survivor = survivor.to_str().unwrap();
    assert!(pipe(&["fsck", survivor], b"").contains("in order"));
    let seen = pipe(&["cluster", "rescue", survivor], b"");
    assert!(seen.contains("Nothing was changed") && seen.contains("next offset 3"), "{seen}");
    assert!(pipe(&["cluster", "rescue", survivor, "--yes"], b"").contains("a cluster of its own now"));
    let serving = Serving::start(Path::new(survivor), 0);
    let server = serving.server.clone();
    assert_ne!(cluster_of(&server), former, "the others must not come back");
    pipe(&["cluster", "remove", "node-1", "--server", &server], b"");
    let removed = pipe(&["cluster", "remove", "node-3", "--server", &server], b"");
    assert!(removed.contains("no node may fail now"), "{removed}");
    pipe(&["produce", "--server", &server, "orders"], b"four\n");
    assert_eq!(pipe(&["consume", "--server", &server, "orders"], b""), "one\ntwo\nthree\nfour\n");
    assert_eq!(serving.stop(), Some(0));
}

#[test]
fn one_partition_can_be_read_alone() {
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(&dir.path().join("data"), 0);
    let server = serving.server.as_str();
    pipe(&["topic", "create", "orders", "--partitions", "2", "--server", server], b"");
    let lines: Vec<String> = (0..20).map(|key| format!("{key}:{key}")).collect();
    pipe(&["produce", "orders", "-K", ":", "--server", server], (lines.join("\n") + "\n").as_bytes());
    let read = |partition| pipe(&["consume", "orders", "--partition", partition, "--server", server], b"");
    let (first, second) = (read("0"), read("1"));
    assert!(!first.is_empty() && !second.is_empty());
    let mut all: Vec<u32> = (first + &second).lines().map(|line| line.parse().unwrap()).collect();
    all.sort_unstable();
    assert!(all.into_iter().eq(0..20));
    let missing = run(&["consume", "orders", "--partition", "2", "--server", server]);
    assert!(!missing.status.success());
    assert_eq!(serving.stop(), Some(0));
}
