//! `inspect`, `verify`, `repair` and `dump` on every kind of directory that a crate of the system writes.

use std::fs;
use std::path::{Path, PathBuf};

use kvs::KvStore;
use lsfs::{Durability, SegmentSet, SetOptions};
use lsfs_raft::{LogOptions, NewEntry, RaftLog};

use crate::damage::flip_bit;
use crate::exit_codes::expect_documented;
use crate::lsfs;
use crate::support::{Scratch, contents, copy_files, files, record};
use crate::up::make_node;

fn make_set(dir: &Path) -> SegmentSet {
    let set = SegmentSet::open(dir, SetOptions::default()).unwrap();
    for n in 0..10 {
        set.append(7, format!("entry {n}").as_bytes(), Durability::Sync).unwrap();
    }
    set
}

fn make_store(dir: &Path) -> KvStore {
    let store = KvStore::open(dir).unwrap();
    (0..10).for_each(|n| store.put(format!("key {n}"), format!("value {n}")).unwrap());
    store.checkpoint().unwrap();
    store.put("later", "than the checkpoint").unwrap();
    store
}

fn make_raft_log(dir: &Path) -> RaftLog {
    let log = RaftLog::open(dir, LogOptions::default()).unwrap();
    log.set_term(3).unwrap();
    log.vote_for(7).unwrap();
    log.append(&NewEntry::term_start(3, 7)).unwrap();
    for n in 0..10 {
        log.append(&NewEntry::command(3, 7, format!("command {n}").as_bytes())).unwrap();
    }
    log
}

/// A directory of each kind, with what JSON calls it.
fn one_of_each(scratch: &Scratch) -> Vec<(&'static str, PathBuf)> {
    let path = |name: &str| scratch.path(name);
    record(&path("records"), &[b"one", b"two"]);
    lsfs!("record", "-q", "--store", "mmap", &path("mapped")).input(b"one\ntwo\n").expect(0);
    lsfs!("data", "write", "-q", &path("data")).input(b"bytes").expect(0);
    lsfs!("state", "set", "-q", &path("state")).input(b"on").expect(0);
    make_set(&path("set")).close().unwrap();
    make_store(&path("store")).close().unwrap();
    make_raft_log(&path("raft")).stop().unwrap();
    make_node(&path("node"));
    // A node has these only at times.
    fs::create_dir_all(path("node/objects")).unwrap();
    for empty in ["node/objects/.seekfs-lock", "node/journal/images-revoked", "node/node/needs-journal"] {
        fs::write(path(empty), "").unwrap();
    }
    vec![
        ("record_stream", path("records")),
        ("mapped_log", path("mapped")),
        ("data_stream", path("data")),
        ("final_data", path("state")),
        ("segment_set", path("set")),
        ("kvs_store", path("store")),
        ("raft_log", path("raft")),
        ("node", path("node")),
    ]
}

#[test]
#[ignore = "slow"]
fn each_kind_is_known_to_every_tool_and_left_as_it_is() {
    let scratch = Scratch::new();
    let mut printed = Vec::new();
    for (kind, dir) in one_of_each(&scratch) {
        let before = contents(&dir);
        let inspected = lsfs!("inspect", "--json", &dir).run().expect(0).quietly().json();
        assert_eq!(inspected["kind"], kind);
        assert!(inspected["health"]["condition"].is_string(), "{inspected}");
        let text = lsfs!("inspect", &dir).run().expect(0).quietly();
        assert!(text.text().contains("\n  health "), "{kind}: {}", text.text());
        let verified = lsfs!("verify", "--json", &dir).run().expect(0).quietly().json();
        assert!(verified["records"].as_u64() > Some(0), "{kind}: {verified}");
        let repair = lsfs!("repair", "--json", &dir).run().expect(0).json();
        assert_eq!(repair["steps"].as_array().map(Vec::len), Some(0), "{kind}: {repair}");
        for file in files(&dir) {
            let dumped = lsfs!("dump", &file).run().expect(0).quietly();
            assert!(!dumped.text().contains("BAD"), "{}: {}", file.display(), dumped.text());
            lsfs!("inspect", &file).run().expect(0).quietly();
            printed.push(lsfs!("inspect", "--json", &file).run().expect(0).quietly().json());
        }
        assert!(contents(&dir) == before, "{kind}: looking changes nothing");
        printed.extend([inspected, verified, repair]);
    }
    let mut alone = printed.iter().filter(|inspected| inspected["kind"] == "set_segment_file");
    assert!(alone.any(|file| file["next_index"].as_u64() > Some(0)), "entries are counted");
    expect_documented(&printed);
}

#[test]
fn a_dump_takes_the_payloads_of_products_apart() {
    let scratch = Scratch::new();
    let (store, raft) = (scratch.path("store"), scratch.path("raft"));
    make_store(&store).close().unwrap();
    make_raft_log(&raft).stop().unwrap();
    let all = |dir: &Path| {
        let dumps =
            files(dir).into_iter().map(|file| lsfs!("dump", &file).run().expect(0).text().to_string());
        dumps.collect::<String>()
    };
    let shown = all(&store);
    for part in [
        "key: \"key 7\"",
        "value: \"value 7\"",
        "magic: \"KVSroot.\"",
        "keys: 10",
        "page of slots",
        "slot: 0x",
    ] {
        assert!(shown.contains(part), "{part:?} is not in\n{shown}");
    }
    let shown = all(&raft);
    for part in ["magic: \"LRST\"", "candidate: 7", "commit lag: ", "command: \"command 7\""] {
        assert!(shown.contains(part), "{part:?} is not in\n{shown}");
    }
    // Also where the directory is the one that the command runs in.
    lsfs!("dump", "state.a").in_dir(&raft.join("state")).run().expect(0).prints(&["candidate: 7"]);
}

#[test]
fn a_writer_is_named_and_keeps_repairs_away() {
    let scratch = Scratch::new();
    let (set, store, raft) = (scratch.path("set"), scratch.path("store"), scratch.path("raft"));
    let _writers = (make_set(&set), make_store(&store), make_raft_log(&raft));
    let me = std::process::id();
    for dir in [&set, &store, &raft] {
        let health = lsfs!("inspect", "--json", dir).run().expect(0).json()["health"].clone();
        assert_eq!(health, serde_json::json!({"condition": "open", "pid": me}), "{}", dir.display());
        lsfs!("verify", dir).run().expect(0);
        lsfs!("repair", "--yes", dir).run().expect(5).says(&[&format!("process {me}")]);
    }
}

/// The one file in a directory whose name ends so, and where these bytes lie in it.
fn find(dir: &Path, end: &str, bytes: &[u8]) -> (PathBuf, u64) {
    find_in(dir, end, bytes).unwrap_or_else(|| panic!("{} is nowhere", String::from_utf8_lossy(bytes)))
}

fn find_in(dir: &Path, end: &str, bytes: &[u8]) -> Option<(PathBuf, u64)> {
    files(dir).into_iter().filter(|path| path.to_string_lossy().ends_with(end)).find_map(|path| {
        let at = fs::read(&path).unwrap().windows(bytes.len()).position(|window| window == bytes)?;
        Some((path, at as u64))
    })
}

#[test]
fn damage_is_named_with_file_position_and_loss_in_every_kind() {
    let scratch = Scratch::new();
    let (set, store, raft) = (scratch.path("set"), scratch.path("store"), scratch.path("raft"));
    make_set(&set).close().unwrap();
    make_store(&store).close().unwrap();
    make_raft_log(&raft).stop().unwrap();
    for (dir, bytes) in [(&set, "entry 4"), (&store, "value 4"), (&raft, "command 4")] {
        let (file, position) = find(dir, ".seg", bytes.as_bytes());
        flip_bit(&file, position);
        let verified = lsfs!("verify", "--json", dir).run().expect(4).json();
        let damage = &verified["damage"][0];
        assert_eq!(damage["file"].as_str(), file.to_str(), "{verified}");
        assert!(damage["position"].as_u64().unwrap().abs_diff(position) < 4096, "{damage}");
        let is_lost =
            damage["first_index"].is_u64() || damage["reason"].as_str().unwrap().contains("are lost");
        assert!(is_lost, "{damage}");
        assert!(lsfs!("verify", dir).run().expect(4).text().contains(file.to_str().unwrap()));
    }
}

#[test]
fn a_store_is_repaired_by_its_own_repair() {
    let (_scratch, dir) = Scratch::with_path("store");
    make_store(&dir).close().unwrap();
    // Every page, for some are of an older checkpoint, and not used any more.
    let (index, _) = find(&dir, "", b"KVSP");
    let bytes = fs::read(&index).unwrap();
    for page in (0..bytes.len()).filter(|&at| bytes[at..].starts_with(b"KVSP")) {
        flip_bit(&index, page as u64 + 40);
    }
    lsfs!("repair", &dir).run().expect(4).says(&["--yes"]).prints(&["rebuild the index"]);
    lsfs!("repair", "--cut", &dir).run().expect(2).says(&["--cut"]);
    lsfs!("repair", "--yes", &dir).run().expect(0);
    lsfs!("verify", &dir).run().expect(0);
    assert_eq!(KvStore::open(&dir).unwrap().get_bytes("key 4").unwrap().unwrap(), b"value 4");
}

#[test]
fn a_set_and_a_store_that_refuse_writers_take_them_again() {
    let scratch = Scratch::new();
    let (set, store) = (scratch.path("set"), scratch.path("store"));
    let _writers = (make_set(&set), make_store(&store));
    type Harm = fn(&Path);
    let flip_entry: Harm = |dir| {
        let found = ["entry 4", "value 4"].into_iter().find_map(|text| find_in(dir, ".seg", text.as_bytes()));
        let (file, position) = found.expect("one of them is there");
        flip_bit(&file, position);
    };
    let flip_lists: Harm = |dir| {
        let lists = files(dir).into_iter().filter(|path| path.ends_with("set.a") || path.ends_with("set.b"));
        lists.for_each(|path| flip_bit(&path, 30));
    };
    let damages = [("a damaged entry", flip_entry), ("damaged lists", flip_lists)];
    for (living, is_set) in [(&set, true), (&store, false)] {
        for (name, damage) in damages {
            let dir = scratch.path(&format!("{name}, set {is_set}"));
            copy_files(living, &dir);
            damage(&dir);
            let before = contents(&dir);
            let planned = lsfs!("repair", &dir).run().expect(4).says(&["not repaired", "--yes"]);
            assert!(planned.text().contains("replace the segment list"), "{name}: {}", planned.text());
            assert!(contents(&dir) == before, "{name}: a plan changes nothing");
            lsfs!("repair", "--yes", &dir).run().expect(0);
            if is_set {
                let set = SegmentSet::open(&dir, SetOptions::default()).unwrap();
                set.append(7, b"on it goes", Durability::Sync).unwrap();
                set.close().unwrap();
                // Its owner has to know what is lost.
                let is_lost = name == "a damaged entry";
                lsfs!("verify", &dir).run().expect(if is_lost { 4 } else { 0 });
            } else {
                KvStore::open(&dir).unwrap().put("on", "it goes").unwrap();
                lsfs!("verify", &dir).run().expect(0);
            }
        }
    }
}

#[test]
fn a_raft_log_is_repaired_by_its_own_repair() {
    let (_scratch, dir) = Scratch::with_path("raft");
    make_raft_log(&dir).stop().unwrap();
    let (segment, position) = find(&dir, ".seg", b"command 4");
    flip_bit(&segment, position);
    lsfs!("repair", &dir).run().expect(4).says(&["--yes"]);
    lsfs!("repair", "--yes", &dir).run().expect(0).prints(&["copies of what was changed"]);
    assert!(lsfs!("verify", &dir).run().expect(0).text().contains("lost"));
    let log = RaftLog::open(&dir, LogOptions::default()).unwrap();
    assert_eq!(log.broken().unwrap(), None, "the state was in order");
    assert!(log.lost().unwrap().iter().any(|lost| !lost.indexes.is_empty()));
}

#[test]
fn a_part_of_a_raft_log_is_not_changed_alone() {
    let (_scratch, dir) = Scratch::with_path("raft");
    make_raft_log(&dir).stop().unwrap();
    let entries = dir.join("entries");
    for command in [
        lsfs!("repair", "--yes", &dir.join("state")),
        lsfs!("repair", "--yes", "--cut", &entries),
        lsfs!("truncate", &entries, "--after", "2"),
    ] {
        command.run().expect(3).says(&["is part of a Raft log"]);
    }
}

#[test]
fn what_is_not_ours_says_what_to_do() {
    let scratch = Scratch::new();
    let (empty, photos, store) = (scratch.path("empty"), scratch.path("photos"), scratch.path("store"));
    fs::create_dir(&empty).unwrap();
    fs::create_dir(&photos).unwrap();
    fs::write(photos.join("cat.jpg"), "meow").unwrap();
    make_store(&store).close().unwrap();
    for command in ["inspect", "verify", "repair"] {
        lsfs!(command, &empty).run().expect(3).says(&["is empty", "lsfs record"]);
        lsfs!(command, &photos).run().expect(3).says(&["cat.jpg", "name their directory"]);
        lsfs!(command, &scratch.path("nowhere")).run().expect(3).says(&["does not exist", "lsfs record"]);
    }
    let look = format!("look at it with: kvs --dir {} stats", store.display());
    for command in ["record", "cat"] {
        lsfs!(command, &store).input(b"x").expect(3).says(&["key-value store, not a record stream", &look]);
    }
    assert!(!store.join("manifest.a").exists());
}
