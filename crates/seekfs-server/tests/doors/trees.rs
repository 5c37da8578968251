//! `publish` keeps a tree whole, or publishes nothing.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::{Place, body, can_mount};

const LIST: &str = "find -L . -mindepth 1 -printf '%p %y %m\\n' | sort";

#[test]
#[ignore = "interop"]
fn links_folders_and_permissions_come_back() {
    let place = Place::new();
    place.write("disk/train/1.jpg", "picture");
    place.write("in/private/run", "");
    place.ok("cd in; ln -s ../disk/train; mkdir -p empty a/b/c private/none; chmod 700 private private/run");
    let first = place.ok(&format!("seekfs publish in -n data -q > /dev/null; cd in; {LIST}"));
    place.ok("cd in; rmdir empty a/b/c; echo file > empty; chmod 755 private; chmod 600 private/run; seekfs publish . -n data");
    let differences = "+ empty\n~ private/run\n- a/b/c/\n- empty/\n~ private/\n";
    assert_eq!(place.run("seekfs diff -n data 1 2 2> /dev/null"), (1, differences.into()));
    assert_eq!(
        place.ok("seekfs publish in -n data -q; mkdir in/new; seekfs publish in -n data -q"),
        "v-2\nv-3\n"
    );
    place.ok("seekfs restore 1 -n data; seekfs diff -n data 1 4; seekfs get -n data / out");
    assert_eq!(place.ok(&format!("cd out; {LIST}")), first);
    assert_eq!(place.ok("seekfs publish out/private -n other --to p -q; seekfs get -n other / o 2> /dev/null; stat -c %a o/p"), "v-1\n700\n");
    if can_mount() {
        let mount = place.start("mount data mnt");
        assert_eq!(place.ok(&format!("cd mnt; {LIST}")), first);
        mount.stop();
        assert_eq!(place.run("seekfs mount data/priv mnt").0, 1);
        let _mount = place.start("mount data/private mnt");
        assert_eq!(place.ok("ls mnt"), "none\nrun\n");
    }
}

#[test]
fn what_cannot_be_published_is_named_with_the_way_out() {
    let place = Place::new();
    place.write("in/a/kept", "");
    place.ok("cd in; mkfifo x-pipe; touch $'x-\\r' $'x-\\xff'; ln -s none x-dangling; ln -s x-self x-self; ln -s .. a/x-up");
    let (code, said) = place.run("seekfs publish in -n data");
    for reason in
        ["6 paths", "a pipe", "control", "UTF-8", "link to nothing", "x-self", "a loop", "--exclude"]
    {
        assert!(code == 3 && said.contains(reason), "{reason}: {said}");
    }
    assert_eq!(
        place.ok("seekfs publish in -n data -q --exclude 'x-*'; seekfs ls -n data | xargs"),
        "v-1\n0 a/kept\n"
    );
}

#[test]
fn unsupported_paths_are_skipped_on_request() {
    let place = Place::new();
    place.write("in/a/kept", "");
    place.write("in/node/files/@cluster/id/secret", "");
    place.ok("cd in; mkfifo pipe; ln -s none dangling; ln -s .. a/up");
    let said = place.ok("seekfs publish in -n data --skip-unsupported");
    for path in ["node", "pipe", "dangling", "a/up"] {
        assert!(said.contains(&format!("{path:?} is left out")), "{path}: {said}");
    }
    assert_eq!(place.ok("seekfs ls -n data | xargs"), "0 a/kept\n");

    place.ok("cd in; touch $'x-\\r' $'x-\\xff'; ln -s x-self x-self");
    let (code, said) = place.run("seekfs publish in -n data --skip-unsupported");
    assert!(code == 3 && said.contains("3 paths"), "{said}");
}

#[test]
fn equal_bytes_are_stored_once_and_outlive_their_first_path() {
    let place = Place::new();
    let publish = |change: &str| {
        place.ok(&format!("{change}; seekfs publish in -n data"));
        assert_eq!(place.ok("find store -type f -size +100k | wc -l"), "1\n", "{change}");
    };
    place.write("in/note", "");
    place.write("weights", body(1, 200_000));
    publish("seekfs publish in -n data; mkdir in/a; for n in 1 2 3; do cp weights in/a/$n; done");
    ["mv in/a in/b", "rm -r in/b", "cp weights in/c"].into_iter().for_each(publish);
    place.ok("for n in 1 2 3; do seekfs gc -n data --grace 0s --versions 0; done; seekfs cat -n data c | cmp - weights");
}

#[test]
fn only_files_that_may_have_changed_are_read_again() {
    let place = Place::new();
    let megabytes_read = |script: &str| {
        let counts = place.ok(&format!("{script} > /dev/null; grep rchar /proc/$$/io; true"));
        counts.trim().strip_prefix("rchar: ").unwrap().parse::<u64>().unwrap() >> 20
    };
    place.write("in/a/large", body(1, 4 << 20));
    place.ok("echo one > in/note; touch -d @1000 in/note");
    assert!(megabytes_read("seekfs publish in -n data -q") >= 4);
    assert_eq!(
        megabytes_read(
            "mv in/a in/b; echo two > in/note; touch -d @1000 in/note; seekfs publish in -n data -q"
        ),
        0
    );
    assert_eq!(place.ok("seekfs cat -n data note"), "two\n");
    assert!(megabytes_read("seekfs publish in -n data -q --checksum") >= 4);
}

#[test]
fn a_file_that_is_being_written_is_never_torn() {
    for size in [2 << 20, 17 << 20] {
        let (place, is_done) = (Place::new(), AtomicBool::new(false));
        place.write("in/state", vec![0; size]);
        let file = File::options().write(true).open(place.path("in/state")).unwrap();
        let (code, said) = std::thread::scope(|scope| {
            scope.spawn(|| {
                for number in (1..u64::MAX).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    [0, size as u64 - 8]
                        .iter()
                        .for_each(|at| file.write_all_at(&number.to_be_bytes(), *at).unwrap());
                }
            });
            (
                place.run("seekfs publish in -n data; seekfs get -n data state"),
                is_done.store(true, Ordering::Relaxed),
            )
                .0
        });
        match fs::read(place.path("state")) {
            Ok(state) => assert!(state[..8] >= state[size - 8..]),
            Err(_) => assert!(code == 3 && said.contains("changed while it was read"), "{said}"),
        }
    }
}

/// Both stores have `a` and `dir/b` in v-1, the object `table/part` in v-2, and another `a` in v-3.
#[test]
fn stores_of_each_layout_are_read_changed_and_collected() {
    for (layout, folders) in [(1, "dir\n"), (2, "dir\nempty\n")] {
        let place = Place::new();
        place.ok(&format!("cp -r '{}/tests/golden/layout-{layout}' store", env!("CARGO_MANIFEST_DIR")));
        place.ok("seekfs get -n data / in; seekfs pin -n data old --at v-2");
        assert_eq!(place.ok("find in -mindepth 1 -type d -printf '%P\\n' | sort"), folders);
        place.ok("mv in/dir in/moved; seekfs publish in -n data; for n in 1 2 3; do seekfs gc -n data --grace 0s --versions 0; done");
        place.ok("seekfs verify -n data; seekfs verify -n data --at old");
        assert_eq!(
            place.ok("seekfs cat -n data a --at old; seekfs cat -n data a; seekfs cat -n data moved/b"),
            "one\ntwo\nb\n"
        );
        let server = place.serve("");
        assert_eq!(server.ask("GET /data/part", &["Range: bytes=0-3"], b"").text(), "1\n2\n");
        assert_eq!(
            (server.metric("store_bytes_total"), server.log()),
            (64 << 10, String::new()),
            "it has found the checksums"
        );
    }
}
