//! The built command, on a directory as its store.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use seekfs::Namespace;
use seekfs::publish::{Changes, Content, Publisher, UploadOptions};
use seekfs::store::Directory;
use serde_json::Value;

struct Shell {
    dir: tempfile::TempDir,
}

impl Shell {
    fn new() -> Shell {
        Shell { dir: tempfile::tempdir().unwrap() }
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), bytes).unwrap();
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = lsfs_proof::command(env!("CARGO_BIN_EXE_seekfs"));
        command.current_dir(self.dir.path()).args(arguments.split(' ')).env_clear();
        command.env("SEEKFS_S3_ENDPOINT", "store").env("SEEKFS_NS", "data");
        command
    }

    fn run(&self, arguments: &str) -> (i32, String, String) {
        let Output { status, stdout, stderr } = self.command(arguments).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (status.code().unwrap(), text(stdout), text(stderr))
    }

    fn ok(&self, arguments: &str) -> String {
        let (code, out, err) = self.run(arguments);
        assert_eq!(code, 0, "{arguments}: {err}");
        out
    }

    /// Starts a server, and returns where it is reached.
    fn serve(&self, arguments: &str) -> (Server, String) {
        let arguments = format!("serve --api-listen 127.0.0.1:0 {arguments}");
        let mut child = self.command(arguments.trim_end()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let address = line.split("http://").nth(1).unwrap_or_else(|| panic!("{line:?}"));
        (Server(child), address.split(';').next().unwrap().to_string())
    }
}

struct Server(Child);

impl Server {
    fn signal(mut self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
        self.0.wait().unwrap();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _stopped = self.0.kill();
        let _waited = self.0.wait();
    }
}

fn random(length: usize) -> Vec<u8> {
    let mut state = length as u64 + 1;
    let next = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    (0..length).map(next).collect()
}

#[test]
fn a_directory_is_published_read_and_collected() {
    let shell = Shell::new();
    let large = random(3 << 20);
    shell.write("in/a/large", &large);
    shell.write("in/small", b"one\n");
    fs::set_permissions(shell.path("in/small"), Permissions::from_mode(0o755)).unwrap();
    let changed = fs::metadata(shell.path("in/a/large")).unwrap().mtime();
    assert_eq!(shell.ok("publish in"), "v-1\n");
    shell.write("in/small", b"two\n");
    shell.write("in/new", b"");
    fs::remove_dir_all(shell.path("in/a")).unwrap();
    let (_, version, summary) = shell.run("publish in --json");
    let summary: Value = serde_json::from_str(&summary).unwrap();
    assert_eq!(version, "v-2\n");
    assert_eq!(
        (&summary["added"], &summary["changed"], &summary["removed"]),
        (&1.into(), &1.into(), &1.into())
    );

    assert_eq!(
        shell.run("diff v-1"),
        (
            1,
            "- a/large\n+ new\n~ small\n".to_string(),
            "seekfs: 3 paths differ between v-1 and v-2\n".to_string()
        )
    );
    assert_eq!(shell.ok("cat small"), "two\n");
    assert_eq!(shell.ok("cat small --at v-1 --off 1 --len 2"), "ne");
    shell.ok("get / out --at v-1");
    assert_eq!(fs::metadata(shell.path("out/small")).unwrap().mode() & 0o700, 0o700);
    assert_eq!(fs::metadata(shell.path("out/a/large")).unwrap().mtime(), changed);
    assert_eq!(fs::read(shell.path("out/a/large")).unwrap(), large);
    shell.ok("get a/large --at v-1");
    assert_eq!(fs::read(shell.path("large")).unwrap(), large);
    assert_eq!(shell.ok("stat a/large --at v-1 --json").matches("3145728").count(), 1);
    // One file is added to the others, and a folder replaces itself only.
    assert_eq!(shell.ok("publish large --to b"), "v-3\n");
    assert_eq!(shell.ok("publish out/a --to c"), "v-4\n");
    let paths: Vec<String> = shell.ok("ls").lines().map(|line| line[14..].to_string()).collect();
    assert_eq!(paths, ["b/large", "c/large", "new", "small"]);

    assert_eq!(shell.ok("pin first --at v-1"), "v-1\n");
    assert_eq!(shell.ok("cat small --at first"), "one\n");
    let versions = shell.ok("versions");
    assert!(versions.starts_with("v-4 ") && versions.trim_end().ends_with("  first"), "{versions}");
    // A publisher was killed while it wrote.
    let unfinished = format!("store/namespaces/data/files/x/v-{}#1", "0a".repeat(32));
    shell.write(&unfinished, b"half");
    // And somebody else has a file that is called alike.
    shell.write("store/namespaces/data/files/track#7", b"music");
    shell.ok("gc");
    assert!(shell.path(&unfinished).exists(), "it may still be written");
    for _ in 0..2 {
        shell.ok("gc --grace 0s --versions 0");
    }
    assert!(!shell.path(&unfinished).exists() && shell.path("store/namespaces/data/files/track#7").exists());
    shell.ok("verify");
    shell.ok("verify --at v-1");
    assert_eq!(shell.run("cat small --at v-2").0, 1);
    assert_eq!(shell.ok("restore first"), "v-5\n");
    assert_eq!(shell.run("diff first"), (0, String::new(), String::new()));
    shell.ok("get / again");
    assert_eq!(fs::read(shell.path("again/a/large")).unwrap(), large);
    // Another program has put an object into the bucket.
    shell.write("store/elsewhere/object", &large);
    assert_eq!(shell.run("gen-manifest --path d --object elsewhere/object --version v-9").0, 1);
    assert_eq!(shell.ok("gen-manifest --path d --object elsewhere/object --version v-6"), "v-6\n");
    shell.write("store/namespaces/data/files/e", b"bytes");
    assert_eq!(shell.ok("gen-manifest --path e --path in/small"), "v-7\n");
    assert_eq!(shell.run("gen-manifest --path none").0, 1);
    shell.ok("get d d");
    assert_eq!(fs::read(shell.path("d")).unwrap(), large);
    assert_eq!(shell.ok("cat e") + &shell.ok("cat in/small"), "bytestwo\n");
    // The object has the name of the folder in which a new one would be.
    shell.write("e", b"other");
    shell.ok("publish e");
    assert_eq!(shell.ok("cat e"), "other");
    shell.ok("verify");
    // Somebody damages the store.
    let stored = shell.path("store/namespaces/data/files/a/large");
    let file = fs::read_dir(stored).unwrap().map(|file| file.unwrap().path());
    let file = { file }.find(|file| !file.to_string_lossy().ends_with("crc32c")).unwrap();
    let mut bytes = fs::read(&file).unwrap();
    bytes[70_000] ^= 1;
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    fs::write(&file, bytes).unwrap();
    let (code, out, _) = shell.run("verify --s3-retry-initial-backoff-ms 1");
    assert!(code == 4 && out.starts_with("a/large: page 0 is damaged"), "{code} {out}");
}

#[test]
fn files_with_the_same_bytes_are_verified_each() {
    let shell = Shell::new();
    shell.write("in/a", b"same");
    shell.write("in/b", b"same");
    shell.ok("publish in/a");
    shell.ok("publish in/b --again");
    shell.ok("verify");
    fs::remove_dir_all(shell.path("store/namespaces/data/files/b")).unwrap();
    let (code, out, _) = shell.run("verify");
    assert!(code == 4 && out.contains("files/b/") && !out.contains("files/a/"), "{code} {out}");
    let (code, json, _) = shell.run("verify --json");
    let expected = serde_json::json!({"version": 2, "files": 2, "damage": [out.trim_end()]});
    assert_eq!((code, serde_json::from_str::<serde_json::Value>(&json).unwrap()), (4, expected));
    shell.ok("publish in/a --to shares");
    fs::remove_dir_all(shell.path("store/namespaces/data/files/a")).unwrap();
    assert!(shell.run("verify").1.contains("shares/a: "));
}

#[test]
fn nobody_gets_the_rights_of_others_by_a_manifest() {
    let shell = Shell::new();
    let publish = async {
        fs::create_dir(shell.path("store")).unwrap();
        let namespace = Namespace::new(Arc::new(Directory::new(shell.path("store"))), "data").unwrap();
        let publisher = Publisher::new(namespace, Duration::ZERO).await.unwrap();
        let (content, options) = (Content::Bytes("#!/bin/sh".into()), UploadOptions::default());
        let mut file = publisher.upload("run", content, None, &options).await.unwrap();
        file.mode = Some(0o6755);
        let mut changes = Changes::default();
        changes.put(file);
        publisher.publish(changes, None).await.unwrap()
    };
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(publish);
    shell.ok("get run run");
    assert_eq!(fs::metadata(shell.path("run")).unwrap().mode() & 0o7700, 0o700);
}

#[test]
fn a_version_that_others_are_changes_of_stays_whole() {
    let shell = Shell::new();
    for number in 0..50 {
        shell.write(&format!("in/{number}"), b"the same");
    }
    for number in 1..=5 {
        shell.write("in/0", format!("{number}").as_bytes());
        shell.ok("publish in");
    }
    for _ in 0..2 {
        shell.ok("gc --grace 0s --versions 0");
    }
    assert_eq!(shell.run("cat 0 --at v-3").0, 1);
    let listed = |arguments: &str| -> Vec<String> {
        shell.ok(arguments).lines().map(|line| line[..3].to_string()).collect()
    };
    assert_eq!(listed("versions"), ["v-5", "v-1"], "all that are kept");
    assert_eq!(listed("versions --count 1"), ["v-5"]);
    for version in shell.ok("versions").lines() {
        let version = version.split(' ').next().unwrap();
        assert_eq!(shell.ok(&format!("cat 0 --at {version}")), version[2..]);
    }
    assert!(["1", ""].contains(&shell.run("cat 0 --at v-1").1.as_str()));
    shell.ok("verify");

    assert_eq!(shell.run("delete").0, 2);
    shell.ok("delete --yes");
    assert_eq!(
        (shell.run("ls").0, shell.run("delete --yes").0, shell.ok("publish in").as_str()),
        (1, 1, "v-1\n")
    );
}

#[test]
fn nothing_that_is_published_makes_a_namespace_unusable() {
    let shell = Shell::new();
    shell.write("d/x", b"in a folder");
    shell.write("a", b"a file");
    std::os::unix::fs::symlink("nowhere", shell.path("d/dangling")).unwrap();
    shell.ok("publish d --to a --exclude dangling");
    let (code, _, err) = shell.run("publish a");
    assert!(code == 3 && err.contains("a would be a file, and a folder"), "{code} {err}");
    fs::remove_file(shell.path("d/dangling")).unwrap();
    shell.ok("publish d --to b");
    assert_ne!(shell.run("publish a --to b/x").0, 0);
    assert_eq!(shell.ok("cat a/x"), "in a folder");

    // Somebody has lost HEAD: nothing is collected, and nothing begins anew.
    let head = shell.path("store/namespaces/data/HEAD");
    let kept = fs::read(&head).unwrap();
    fs::remove_file(&head).unwrap();
    for arguments in ["gc --grace 0s", "publish d --to c"] {
        let (code, _, err) = shell.run(arguments);
        assert!(code == 3 && err.contains("HEAD is missing"), "{arguments}: {code} {err}");
    }
    fs::write(&head, kept).unwrap();
    shell.ok("verify");
}

#[test]
fn what_the_store_has_lost_is_published_again() {
    let shell = Shell::new();
    shell.write("in/a", b"bytes");
    shell.write("in/b", b"others");
    shell.ok("publish in");
    for (file, damage) in [("a", None), ("b", Some(b"0thers"))] {
        let object = fs::read_dir(shell.path(&format!("store/namespaces/data/files/{file}"))).unwrap().next();
        let object = object.unwrap().unwrap().path();
        fs::remove_file(&object).unwrap();
        if let Some(damage) = damage {
            fs::write(object, damage).unwrap();
        }
    }
    let (code, _, err) = shell.run("verify --s3-retry-initial-backoff-ms 1");
    assert!(code == 4 && err.contains("seekfs publish --again"), "{code} {err}");
    shell.ok("publish in --again");
    shell.ok("verify");
}

#[test]
fn wrong_usage_says_what_to_do() {
    let shell = Shell::new();
    shell.write("seekfs.toml", b"[cache]\nl1_memroy_gib = 1\n");
    for (arguments, code, hint) in [
        ("ls --config seekfs.toml", 2, "seekfs.toml: "),
        ("ls --config none.toml", 3, "none.toml"),
        ("publish none", 3, "none"),
        ("ls", 3, "store is not there"),
        ("cat ../x", 3, "store is not there"),
        ("serve --api-listen 0.0.0.0:0", 2, "api.tokens"),
        ("serve --api-listen nowhere", 2, "HOST:PORT"),
        ("health --api-listen 127.0.0.1:1", 3, "is the server running?"),
        ("cache stats", 2, "--cache-l2-segment-path"),
    ] {
        let (found, _, err) = shell.run(arguments);
        assert!(found == code && err.contains(hint), "{arguments}: {found}: {err}");
    }
}

#[test]
fn a_server_keeps_what_it_read_over_restarts() {
    let shell = Shell::new();
    let large = random(2 << 20);
    shell.write("in/large", &large);
    shell.ok("publish in");
    let cache = "--cache-l2-segment-path cache --cache-l2-ssd-gib 0.1";
    let (server, address) = shell.serve(cache);
    shell.ok(&format!("health --api-listen {address}"));
    assert!(shell.ok(&format!("warm --api-listen {address}")).starts_with("1 file, 2 MiB"));
    server.signal(Signal::TERM);
    assert!(shell.ok(&format!("cache stats {cache}")).starts_with("32 extents"));
    assert_eq!(shell.ok(&format!("cache verify {cache}")), "32 extents intact\n");
    // Only HEAD, the manifest and the cache are left.
    fs::remove_dir_all(shell.path("store/namespaces/data/files")).unwrap();
    let (server, address) = shell.serve(cache);
    shell.ok(&format!("warm --api-listen {address}"));
    assert_eq!(shell.run(&format!("cache clear {cache}")).0, 5);
    server.signal(Signal::KILL);
    shell.ok(&format!("cache clear {cache}"));
    assert!(!Path::new(&shell.path("cache/segments")).exists());
    shell.write("cache/segments/customers.csv", b"not a cache");
    assert_eq!(shell.run(&format!("cache clear {cache}")).0, 1);
    assert!(shell.path("cache/segments/customers.csv").exists());
    shell.write("home/known/hosts", b"not of a cache");
    let _server = shell.serve("--cache-l2-segment-path home --cache-l2-ssd-gib 0.1");
    assert!(shell.path("home/segments").exists() && shell.path("home/known/hosts").exists());
}

#[test]
fn without_a_store_files_go_to_the_node_on_this_machine() {
    let shell = Shell::new();
    shell.write("in/a", b"one");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let gate = Arc::new(seekfs_server::tokens::Tokens::default());
    let objects = shell.path("node-data/objects");
    std::fs::create_dir_all(&objects).unwrap();
    let (router, _) = seekfs_server::node::doors(objects.to_str().unwrap(), gate).unwrap();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    runtime.spawn(async move { axum::serve(listener, router).await });
    let run = |arguments: &str, server: &str| {
        let mut command = shell.command(arguments);
        let output = command.env_remove("SEEKFS_S3_ENDPOINT").env("PROGLOG_SERVER", server).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap(), output.stderr)
    };
    assert_eq!(run("publish in", &address).1, "v-1\n");
    assert_eq!(run("cat a", &address).1, "one");
    assert!(shell.path("node-data/objects/namespaces/data/HEAD").exists());
    // What was just published is seen at once.
    shell.write("in/a", b"two");
    assert_eq!(run("publish in", &address).1, "v-2\n");
    assert_eq!(run(&format!("warm --api-listen {address}"), &address).0, 0);
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let secured = listener.local_addr().unwrap().to_string();
    let refusing = axum::Router::new().fallback(async || axum::http::StatusCode::UNAUTHORIZED);
    runtime.spawn(async move { axum::serve(listener, refusing).await });
    assert!(String::from_utf8_lossy(&run("ls", &secured).2).contains("has TLS or ACLs"));
    let (code, _, err) = run("ls", "127.0.0.1:1");
    assert!(code == 2 && String::from_utf8(err).unwrap().contains("lsfs up"));
}
