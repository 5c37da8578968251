//! One file, and all the commands that it is.

use crate::lsfs;
use crate::support::{Lsfs, Scratch};
use crate::up::{stop, up};

#[test]
fn it_is_what_it_is_called() {
    for (name, usage) in [
        ("/usr/bin/kvs", "kvs [OPTIONS] <COMMAND>"),
        ("proglog", "proglog [OPTIONS] <COMMAND>"),
        ("seekfs-ctl", "seekfs-ctl [OPTIONS] <COMMAND>"),
        ("seekfs-daemon", "seekfs serve"),
        ("/sbin/mount.seekfs", "seekfs mount"),
        ("lsfs-0.1 (1)", "A running node:"),
        ("", "A running node:"),
    ] {
        let help = lsfs!("--help").named(name).run().expect(0);
        assert!(help.text().contains(usage), "{name}: {}", help.text());
    }
    lsfs!("proglog", "status", "--server", "127.0.0.1:1").run().expect(3).says(&["proglog: "]);
    lsfs!("publish", ".", "--ns", "a", "--server", "127.0.0.1:1")
        .run()
        .expect(2)
        .says(&["lsfs: ", "127.0.0.1:1"]);
    lsfs!("--log", "info", "kvs", "list").run().expect(2).says(&["after the word kvs"]);
    lsfs!("staus").run().expect(2).says(&["'status'"]);
}

#[test]
fn advice_names_a_command_that_is_installed() {
    let (_scratch, out) = Scratch::with_path("certs");
    lsfs!("proglog", "cert", "server", "--name", "a", "--out", &out).run().says(&["`lsfs cert ca "]);
    lsfs!("cert", "server", "--name", "a", "--out", &out).run().says(&["`lsfs cert ca "]);
    lsfs!("cert", "server", "--name", "a", "--out", &out).named("proglog").run().says(&["`proglog cert ca "]);
}

#[test]
fn examples_name_a_command_that_is_installed() {
    lsfs!("acl", "add", "--help").run().expect(0).prints(&["\n  lsfs acl add root"]);
    lsfs!("proglog", "fsck", "--help").run().expect(0).prints(&["\n  lsfs proglog fsck"]);
    lsfs!("seekfs", "gc", "--help").run().expect(0).prints(&["\n  lsfs seekfs gc"]);
    lsfs!("kvs", "get", "--help").run().expect(0).prints(&["\n  lsfs kvs "]);
    lsfs!("user", "--help").named("proglog").run().expect(0).prints(&["\n  proglog user", "`proglog acl"]);
}

#[test]
fn the_help_is_short_and_fits_a_narrow_terminal() {
    assert!(lsfs!("-h").run().expect(0).text().lines().count() < 50);
    let narrow = lsfs!("-h").with("COLUMNS", "40").run().expect(0);
    assert!(narrow.text().lines().all(|line| line.chars().count() <= 40), "{}", narrow.text());
}

#[test]
fn a_shell_is_offered_topics_groups_and_keys() {
    let scratch = Scratch::new();
    let (running, address) = up(&scratch.path(""));
    let here = |command: Lsfs| command.in_dir(&scratch.path("")).with("PROGLOG_SERVER", &address);
    here(lsfs!("produce", "orders")).input(b"one\n").expect(0);
    here(lsfs!("consume", "orders", "--group", "billing")).run().expect(0);
    for key in ["user:ann", "user:$(reboot)", "other"] {
        here(lsfs!("kvs", "--dir", "store", "set", key, "1")).run().expect(0);
    }
    for (line, offered) in [
        ("lsfs stat", "status state"),
        ("lsfs consume o", "orders"),
        ("lsfs consume --server 127.0.0.1:1 o", ""),
        ("lsfs topics describe o", "orders"),
        ("lsfs topics create o", ""),
        ("lsfs consume orders --group b", "billing"),
        ("proglog group delete b", "billing"),
        ("lsfs kvs --dir store get u", "user:ann"),
        ("kvs --dir=store rm o", "other"),
    ] {
        let words: Vec<_> = ["--"].into_iter().chain(line.split(' ')).map(AsRef::as_ref).collect();
        let asked = Lsfs::new(&words).named(line.split(' ').next().unwrap()).with("LSFS_COMPLETE", "fish");
        let answer = here(asked).run().expect(0);
        let names: Vec<_> = answer.text().lines().filter_map(|line| line.split('\t').next()).collect();
        assert_eq!(names.join(" "), offered, "{line}");
    }
    stop(running);
}

#[test]
fn each_command_has_a_man_page() {
    let scratch = Scratch::new();
    lsfs!("man", &scratch.path("man")).with("SEEKFS_S3_BUCKET", "confidential").run().expect(0);
    for (page, word) in [
        ("lsfs", "publish"),
        ("lsfs-up", "PROGLOG_DATA_DIR"),
        ("lsfs-mount", "SEEKFS_S3_BUCKET"),
        ("kvs-set", "KVS_DIR"),
    ] {
        let text = std::fs::read_to_string(scratch.path(&format!("man/{page}.1"))).unwrap();
        assert!(text.contains(word) && !text.contains("confidential"), "{page}: {text}");
    }
}
