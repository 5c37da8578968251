//! Connection profiles: which cluster a command reaches, and with whose credentials.

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::Stdio;

use crate::support::{Lsfs, Running, Scratch};
use crate::up::up;

/// Two nodes, each with a profile and a topic of its name.
struct Clusters {
    _nodes: [Running; 2],
    dev: String,
    prod: String,
    home: Scratch,
}

impl Clusters {
    fn start() -> Clusters {
        let home = Scratch::new();
        let [(dev_node, dev), (prod_node, prod)] = ["dev", "prod"].map(|name| {
            fs::create_dir(home.path(name)).unwrap();
            up(&home.path(name))
        });
        let clusters = Clusters { _nodes: [dev_node, prod_node], dev, prod, home };
        for (name, address) in [("dev", &clusters.dev), ("prod", &clusters.prod)] {
            clusters.lsfs(&format!("profile create {name} --server {address}")).run().expect(0);
            clusters.lsfs(&format!("topics create {name} --profile {name}")).run().expect(0).quietly();
        }
        clusters
    }

    fn lsfs(&self, line: &str) -> Lsfs {
        in_home(&self.home, line)
    }
}

fn in_home(home: &Scratch, line: &str) -> Lsfs {
    let words: Vec<&OsStr> = line.split(' ').map(OsStr::new).collect();
    Lsfs::new(&words).without_environment().with("HOME", home.path("")).in_dir(&home.path(""))
}

/// The name of the cluster that a `topics` command has reached.
#[track_caller]
fn reached(command: Lsfs) -> String {
    let listed = command.run().expect(0);
    listed.text().lines().nth(1).unwrap().split(' ').next().unwrap().to_string()
}

#[test]
fn a_flag_overrides_the_environment_which_overrides_the_profile() {
    let clusters = Clusters::start();
    let (dev, prod) = (&clusters.dev, &clusters.prod);
    clusters.lsfs("profile current").run().expect(1);
    clusters.lsfs("profile use prod").run().expect(0).prints(&[prod]);
    assert_eq!(reached(clusters.lsfs("topics")), "prod");
    assert_eq!(reached(clusters.lsfs("topics").with("LSFS_PROFILE", "dev")), "dev");
    assert_eq!(reached(clusters.lsfs("topics").with("LSFS_SERVER", dev)), "dev");
    assert_eq!(reached(clusters.lsfs("--profile prod topics list").with("LSFS_PROFILE", "gone")), "prod");
    assert_eq!(reached(clusters.lsfs(&format!("topics --server {prod}")).with("LSFS_SERVER", dev)), "prod");
    clusters
        .lsfs("topics --profile gone")
        .run()
        .expect(2)
        .says(&["no profile \"gone\"", "`lsfs profile list`"]);

    clusters.lsfs("topics create extra").run().expect(0).says(&["using profile prod", prod]);
    clusters.lsfs("produce -q extra").input(b"one\n").expect(0).says(&["using profile prod"]);
    clusters.lsfs("consume extra").run().expect(0).quietly();
    clusters.lsfs("topics delete extra").run().expect(0).says(&["using profile prod"]);

    let ambiguous = |line: &str| clusters.lsfs(line).with("LSFS_SERVER", dev).run();
    ambiguous("topics --profile prod").expect(0).prints(&["dev"]).says(&["overrides profile prod"]);
    clusters.lsfs("produce -q dev --profile dev").input(b"one\n").expect(0);
    clusters.lsfs("consume dev --group g --profile dev").run().expect(0);
    let (reset, delete) = ("groups reset g --topic dev --to 0", "groups delete-offsets g --topic dev");
    for change in [reset, delete] {
        ambiguous(&format!("{change} --dry-run --profile prod")).expect(0).says(&["overrides profile prod"]);
    }
    for change in ["topics delete dev", "topics trim dev --all", "produce dev", reset, delete] {
        ambiguous(&format!("{change} --profile prod"))
            .expect(2)
            .says(&["LSFS_SERVER", "nothing was changed"]);
    }
    assert_eq!(reached(clusters.lsfs("topics --profile dev")), "dev");
}

#[test]
fn credentials_stay_in_their_file_and_go_only_to_their_cluster() {
    let clusters = Clusters::start();
    let token = clusters.lsfs("user add root --profile prod").run().expect(0).text().trim().to_string();
    fs::write(clusters.home.path("root.token"), &token).unwrap();
    fs::set_permissions(clusters.home.path("root.token"), fs::Permissions::from_mode(0o644)).unwrap();
    clusters.lsfs("profile set prod --token-file root.token").run().expect(0).says(&["chmod 600"]);
    clusters.lsfs("profile use prod").run().expect(0);
    clusters.lsfs("acl add root * admin").in_dir(&clusters.home.path("dev")).run().expect(0);
    clusters.lsfs(&format!("acl list --server {}", clusters.prod)).run().expect(0).prints(&["root"]);
    clusters.lsfs("acl list").with("LSFS_TOKEN", "wrong").run().expect(3);

    // The other cluster does not know the token, and would refuse it.
    let dev = &clusters.dev;
    clusters.lsfs(&format!("topics --server {dev} --profile prod")).run().expect(3);
    assert_eq!(reached(clusters.lsfs(&format!("topics --server {dev}"))), "dev");
    assert_eq!(reached(clusters.lsfs(&format!("topics --server {dev}")).with("LSFS_PROFILE", "prod")), "dev");

    let file = clusters.home.path(".config/lsfs/profiles.toml");
    assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
    assert!(!fs::read_to_string(&file).unwrap().contains(&token));
    clusters.lsfs("profile set prod --unset token-file").run().expect(0);
    clusters.lsfs("acl list").run().expect(3);
}

#[test]
fn profiles_are_managed_and_bad_ones_are_refused() {
    let home = Scratch::new();
    let run = |line: &str| in_home(&home, line).run();
    in_home(&home, "profile create a --server 127.0.0.1:1 --use").with("LSFS_USER", "ann").run().expect(0);
    let expected = serde_json::json!({"current": "a", "profiles": [{"name": "a", "server": "127.0.0.1:1"}]});
    assert_eq!(run("profile list --json").expect(0).json(), expected);
    for (line, code, reason) in [
        ("profile create a --server 127.0.0.1:2", 2, "exists already"),
        ("profile create b", 2, "--server"),
        ("profile create b/c --server 127.0.0.1:2", 2, "letters"),
        ("profile set a --token-file missing", 3, "missing"),
        ("profile set a --token-file /dev/stdin", 2, "not a regular file"),
        ("profile set a --tls-cert-file .config/lsfs/profiles.toml", 2, "needs --tls-ca-file"),
        ("profile use b", 1, "no profile"),
        ("profile delete b", 1, "no profile"),
    ] {
        run(line).expect(code).says(&[reason]);
    }
    assert_eq!(run("profile describe").expect(0).text(), "server = \"127.0.0.1:1\"\n");
    run("profile delete a").expect(0).says(&["was the current profile"]);
    run("profile current").expect(1);

    // A broken file must not send a command to the default node, nor stop one that names its server.
    let file = home.path(".config/lsfs/profiles.toml");
    fs::write(&file, "curent = \"a\"\n").unwrap();
    run("topics delete orders").expect(2).says(&["profiles.toml: line 1", "curent"]);
    run("topics --server 127.0.0.1:1").expect(3).says(&["could not connect"]);
    fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).unwrap();
    run("profile list").expect(2).says(&["chmod 600"]);
}

#[test]
#[ignore = "interop"]
fn in_a_terminal_a_destructive_command_asks_before_it_uses_the_current_profile() {
    if !lsfs_proof::has_programs(&["script"]) {
        return;
    }
    let clusters = Clusters::start();
    clusters.lsfs("profile use prod").run().expect(0);
    let typed = |line: &str, answer: &str| {
        let mut script = lsfs_proof::command("script");
        script.args(["-qec", &format!("{} {line}", env!("CARGO_BIN_EXE_lsfs")), "/dev/null"]);
        script.env("XDG_CONFIG_HOME", clusters.home.path(".config"));
        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut keyboard = child.stdin.take().unwrap();
        keyboard.write_all(answer.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stdout).contains("cluster of profile prod"))
    };
    clusters.lsfs("produce -q prod").input(b"one\n").expect(0);
    clusters.lsfs("consume prod --group g").run().expect(0);
    for line in [
        "topics delete prod",
        "topics trim prod --all",
        "topics alter prod -c retention.ms=1",
        "groups reset g --topic prod --to 0",
    ] {
        assert_eq!(typed(line, "\n"), (Some(1), true), "{line}");
    }
    assert_eq!(typed("topics trim prod --all --dry-run", ""), (Some(0), false));
    assert_eq!(typed("topics trim prod --all --profile prod", ""), (Some(0), false));
    assert_eq!(typed("topics delete prod", "y\n"), (Some(0), true));
    clusters.lsfs("topics describe prod").run().expect(1);
}
