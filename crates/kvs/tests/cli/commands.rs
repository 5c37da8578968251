//! What each command prints, and how it ends.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use crate::support::{command, copy, damage, kvs, kvs_with_input, spawn};

const NOT_FOUND: &str = "Key not found\n";

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).unwrap().next().is_none()
}

#[test]
fn set_get_and_rm() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    kvs(dir, &["set", "key1", "value1"]).expect(0, "");
    kvs(dir, &["get", "key1"]).expect(0, "value1\n");
    kvs(dir, &["get", "-n", "key1"]).expect(0, "value1");
    kvs(dir, &["set", "key1", "value2"]).expect(0, "");
    kvs(dir, &["get", "key1"]).expect(0, "value2\n");
    kvs(dir, &["get", "key2"]).expect(0, NOT_FOUND);
    kvs(dir, &["get", "-e", "key2"]).expect(1, NOT_FOUND);
    kvs(dir, &["rm", "key2"]).expect(1, NOT_FOUND);
    kvs(dir, &["rm", "key1"]).expect(0, "");
    kvs(dir, &["get", "key1"]).expect(0, NOT_FOUND);
    kvs(dir, &["rm", "key1"]).expect(1, NOT_FOUND);
}

#[test]
fn the_words_of_other_stores_work_and_are_not_shown() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for key in ["a", "b", "c"] {
        kvs(dir, &["put", key, "1"]).expect(0, "");
    }
    kvs(dir, &["del", "a"]).expect(0, "");
    kvs(dir, &["delete", "b"]).expect(0, "");
    kvs(dir, &["keys"]).expect(0, "c\n");
    let help = kvs(dir, &["--help"]).stdout();
    assert!(!["put", "del", "keys "].iter().any(|name| help.contains(&format!("\n  {name}"))), "{help}");
}

#[test]
fn wrong_usage_ends_with_two_and_creates_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let wrong: [&[&str]; 10] = [
        &[],
        &["get"],
        &["get", "a", "b"],
        &["set", "a"],
        &["set"],
        &["set", "a", "b", "c"],
        &["rm"],
        &["unknown"],
        &["set", "a", "b", "--compression", "rar"],
        &["cas", "a", "--expect", "b"],
    ];
    for arguments in wrong {
        kvs(dir.path(), arguments).fails(2, &["--help"]);
        assert!(is_empty(dir.path()), "{arguments:?}");
    }
    let version = format!("kvs {}\n", env!("CARGO_PKG_VERSION"));
    kvs(dir.path(), &["-V"]).expect(0, &version);
    kvs(dir.path(), &["get", "a"]).expect(0, NOT_FOUND);
    kvs(dir.path(), &["rm", "a"]).expect(1, NOT_FOUND);
    kvs(dir.path(), &["dump"]).expect(0, "");
    assert!(is_empty(dir.path()), "reading creates nothing");
}

#[test]
fn the_directory_is_given_or_the_current_one() {
    let root = tempfile::tempdir().unwrap();
    let deep = root.path().join("not/yet/there");
    kvs(root.path(), &["--dir", deep.to_str().unwrap(), "set", "a", "1"]).expect(0, "");
    kvs(&deep, &["get", "a"]).expect(0, "1\n");
    let output = command(root.path(), &["get", "a"]).env("KVS_DIR", &deep).output().unwrap();
    assert_eq!(output.stdout, b"1\n");
}

#[test]
fn reading_where_there_is_no_directory_is_an_error() {
    let root = tempfile::tempdir().unwrap();
    let cas = ["cas", "a", "--expect", "1", "--set", "2"];
    for arguments in
        [&["get", "a"][..], &["get", "-e", "a"], &["rm", "a"], &["list"], &["dump"], &["stats"], &cas]
    {
        let arguments = [&["--dir", "elsewhere"], arguments].concat();
        kvs(root.path(), &arguments).fails(3, &["elsewhere", "no such directory", "begin one with"]);
    }
    assert!(is_empty(root.path()));
}

#[test]
fn values_of_any_bytes_from_anywhere() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let bytes = |bytes: &[u8]| OsString::from_vec(bytes.to_vec());
    kvs(dir, &[bytes(b"set"), bytes(b"\xff\xfe"), bytes(b"\x80")]).expect(0, "");
    kvs(dir, &[bytes(b"get"), bytes(b"\xff\xfe")]).expect(0, b"\x80\n");
    kvs(dir, &["set", "", ""]).expect(0, "");
    kvs(dir, &["get", ""]).expect(0, "\n");
    kvs(dir, &["set", "n", "-5"]).expect(0, "");
    kvs(dir, &["get", "n"]).expect(0, "-5\n");
    kvs_with_input(dir, &["set", "in", "-"], b"two\nlines\n\0").expect(0, "");
    kvs(dir, &["get", "in", "-n"]).expect(0, b"two\nlines\n\0");
    let elsewhere = tempfile::tempdir().unwrap();
    let file = elsewhere.path().join("value");
    let large: Vec<u8> = (0..3_000_000).map(|at| (at % 251) as u8).collect();
    fs::write(&file, &large).unwrap();
    let file = file.to_str().unwrap();
    kvs(dir, &["set", "large", "--file", file, "--compression", "zstd"]).expect(0, "");
    kvs(dir, &["get", "-n", "large"]).expect(0, &large);
    kvs(dir, &["set", "x", "--file", "/nowhere"]).fails(3, &["/nowhere"]);
    kvs(dir, &["set", &"k".repeat(65_536), "v"]).fails(2, &["key", "65536", "65535"]);
}

#[test]
fn a_directory_with_other_files_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("notes.txt"), "mine").unwrap();
    let refused = kvs(dir.path(), &["set", "a", "b"]).fails(3, &["notes.txt", "not a key-value store"]);
    assert_eq!(refused.stderr().matches("directory").count(), 1, "{}", refused.stderr());
    kvs(dir.path(), &["get", "a"]).fails(3, &["not a key-value store"]);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn cas_changes_only_what_is_as_expected() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    kvs(dir, &["cas", "a", "--expect", "0", "--set", "1"]).expect(1, NOT_FOUND);
    kvs(dir, &["cas", "a", "--expect-missing", "--set", "1"]).expect(0, "");
    kvs(dir, &["cas", "a", "--expect-missing", "--set", "2"]).expect(1, "1\n");
    kvs(dir, &["cas", "a", "--expect", "1", "--set", "-2"]).expect(0, "");
    kvs(dir, &["cas", "a", "--expect", "-2", "--rm"]).expect(0, "");
    kvs(dir, &["get", "a"]).expect(0, NOT_FOUND);
}

#[test]
fn dump_load_and_batch() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let lines = b"{\"key\":\"a\",\"value\":\"1\"}\n\n{\"key_base64\":\"/w==\",\"value\":\"2\"}\n{\"key\":\"c\",\"value\":\"3\"}\n";
    kvs_with_input(one.path(), &["load"], lines).expect(0, "3\n");
    kvs_with_input(
        one.path(),
        &["batch"],
        b"{\"key\":\"c\",\"value\":null}\n{\"key\":\"d\",\"value\":\"4\"}",
    )
    .expect(0, "");
    let dump = kvs(one.path(), &["dump"]).stdout();
    assert_eq!(dump.lines().count(), 3, "{dump}");
    kvs_with_input(two.path(), &["load", "--compression", "lz4"], dump.as_bytes()).expect(0, "3\n");
    assert_eq!(kvs(two.path(), &["dump"]).stdout(), dump);
    kvs(two.path(), &["get", "d"]).expect(0, "4\n");
    let wrong = b"{\"key\":\"a\",\"value\":\"9\"}\n{\"key\":null,\"value\":\"x\"}\n";
    kvs_with_input(two.path(), &["batch"], wrong).fails(2, &["line 2", "has no key"]);
    kvs(two.path(), &["get", "a"]).expect(0, "1\n");
    let nothing = tempfile::tempdir().unwrap();
    let example = r#"a line like {"key":"k","value":"v"}"#;
    kvs_with_input(nothing.path(), &["load"], b"nonsense")
        .fails(2, &["line 1: it is not", example, "--input-format"]);
    assert!(is_empty(nothing.path()));
}

#[test]
fn list_and_dump_are_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    kvs(dir, &["list"]).expect(0, "");
    assert!(is_empty(dir), "reading creates nothing");
    for (key, value) in [("b", "2"), ("app", "x"), ("a", "1"), ("apple", "3"), ("", "nothing"), ("c", "gone")]
    {
        kvs(dir, &["set", key, value]).expect(0, "");
    }
    kvs(dir, &["rm", "c"]).expect(0, "");
    kvs(dir, &["list"]).expect(0, "\tnothing\na\t1\napp\tx\napple\t3\nb\t2\n");
    kvs(dir, &["list", "--reverse", "--keys"]).expect(0, "b\napple\napp\na\n\n");
    kvs(dir, &["list", "app"]).expect(0, "app\tx\napple\t3\n");
    kvs(dir, &["list", "app", "--reverse", "-n", "1"]).expect(0, "apple\t3\n");
    kvs(dir, &["list", "--from", "a", "--to", "apple"]).expect(0, "a\t1\napp\tx\n");
    kvs(dir, &["list", "a", "--from", "ap", "--to", "b", "-k"]).expect(0, "app\napple\n");
    kvs(dir, &["list", "--from", "b", "--to", "a"]).expect(0, "");
    kvs(dir, &["list", "--limit", "0"]).expect(0, "");
    kvs(dir, &["list", "a", "-0", "-n2"]).expect(0, "a\x001\0app\0x\0");
    kvs(dir, &["list", "-k0", "ap"]).expect(0, "app\0apple\0");
    kvs(dir, &["list", "b", "--json"]).expect(0, "{\"key\":\"b\",\"value\":\"2\"}\n");
    kvs(dir, &["list", "b", "--json", "--keys"]).expect(0, "{\"key\":\"b\"}\n");
    kvs(dir, &["list", "nowhere"]).expect(0, "");
    kvs(dir, &["list", "--json", "-0"]).fails(2, &["--help"]);
    kvs(dir, &["list", "a", "b"]).fails(2, &["--help"]);
    kvs(dir, &["list", "--limit", "-1"]).fails(2, &["--help"]);
    let bytes = |bytes: &[u8]| OsString::from_vec(bytes.to_vec());
    kvs(dir, &[bytes(b"set"), bytes(b"\xff\xfe"), bytes(b"\x80")]).expect(0, "");
    kvs(dir, &[bytes(b"list"), bytes(b"\xff")]).expect(0, b"\xff\xfe\t\x80\n");
    let lines = kvs(dir, &["dump"]).stdout();
    let keys: Vec<&str> = lines.lines().map(|line| line.split('"').nth(3).unwrap()).collect();
    assert_eq!(keys, ["", "a", "app", "apple", "b", "//4="]);
    kvs(dir, &["compact"]);
    assert_eq!(kvs(dir, &["dump"]).stdout(), lines, "from a sorted run");
    kvs(dir, &["list", "ap", "-r"]).expect(0, "apple\t3\napp\tx\n");
}

#[test]
fn a_large_list_needs_no_lock_and_is_read_from_runs() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let lines = (0..30_000).map(|n| n * 7_919 % 30_000);
    let lines =
        lines.map(|n| format!("{{\"key\":\"key {n:06}\",\"value\":\"{n:050}\"}}\n")).collect::<String>();
    kvs_with_input(dir, &["load"], lines.as_bytes()).expect(0, "30000\n");
    let stats = kvs(dir, &["stats", "--json"]).stdout();
    let stats: serde_json::Value = serde_json::from_str(&stats).unwrap();
    assert_eq!(
        (stats["sorted_runs"].as_u64(), stats["unsorted_bytes"].as_u64()),
        (Some(1), Some(0)),
        "{stats}"
    );
    let _writer = kvs::KvStore::open(dir).unwrap();
    let keys = kvs(dir, &["list", "--keys"]).stdout();
    assert!(keys.lines().eq((0..30_000).map(|n| format!("key {n:06}")).collect::<Vec<_>>()));
    kvs(dir, &["list", "key 0123", "--reverse", "-n", "2", "-k"]).expect(0, "key 012399\nkey 012398\n");
    assert_eq!(kvs(dir, &["dump"]).stdout().lines().count(), 30_000);

    // A damaged value is named, the others are printed.
    let log = dir.join("log");
    let damaged = fs::read_dir(log).unwrap().map(|entry| entry.unwrap().path()).find_map(|path| {
        let bytes = fs::read(&path).ok()?;
        let needle = format!("{:050}", 4_321);
        let at = bytes.windows(50).position(|window| window == needle.as_bytes())?;
        Some((path, bytes, at))
    });
    let (path, mut bytes, at) = damaged.expect("the value lies there");
    bytes[at] ^= 1;
    drop(_writer);
    fs::write(&path, bytes).unwrap();
    let listed = kvs(dir, &["list", "key 00432"]).fails(4, &["data-"]).stdout();
    let keys: Vec<&str> = listed.lines().map(|line| line.split('\t').next().unwrap()).collect();
    let wanted: Vec<String> = (4_320..4_330).filter(|&n| n != 4_321).map(|n| format!("key {n:06}")).collect();
    assert_eq!(keys, wanted);
    assert_eq!(kvs(dir, &["list", "key 00432", "-k"]).stdout().lines().count(), 10, "no value is read");
    let dump = kvs(dir, &["dump"]).fails(4, &["data-", "key 004321"]).stdout();
    assert_eq!(dump.lines().count(), 29_999, "all others");
}

#[test]
fn a_damaged_key_does_not_bring_its_older_value_back() {
    for places in [&["bbbnewer"][..], &["newer", "bbb"]] {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let options = kvs::Options { background: false, ..Default::default() };
        let store = kvs::KvStore::open_with(dir, options).unwrap();
        for (key, value) in [("bbb", "older"), ("bbb", "newer"), ("d", "four")] {
            store.put(key, value).unwrap();
        }
        drop(store);
        places.iter().for_each(|text| damage(dir, text));
        kvs(dir, &["list"]).fails(4, &["data-00001.seg"]).expect(4, "d\tfour\n");
        assert_eq!(kvs(dir, &["dump"]).fails(4, &["data-00001.seg"]).stdout().lines().count(), 1);
        let planned = kvs(dir, &["repair", "--dry-run"]).fails(4, &[]).stdout();
        assert!(planned.contains("if the damage has changed a key"), "{planned}");
    }
}

#[test]
fn later_damage_does_not_confirm_a_damaged_key_that_the_index_has() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, killed) = (dir.path().join("store"), dir.path().join("killed"));
    let store =
        kvs::KvStore::open_with(&dir, kvs::Options { background: false, ..Default::default() }).unwrap();
    store.put("bbb", "older").unwrap();
    store.put("bbb", "newer").unwrap();
    store.checkpoint().unwrap();
    store.put("c", "three").unwrap();
    store.put("d", "four").unwrap();
    copy(&dir, &killed);
    damage(&killed, "bbbnewer");
    damage(&killed, "three");
    kvs(&killed, &["list"]).fails(4, &["data-00001.seg"]).expect(4, "d\tfour\n");
}

#[test]
fn of_a_small_store_with_a_damaged_value_the_rest_is_printed() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    // As the command opens it: so small a store gets no checkpoint.
    let store =
        kvs::KvStore::open_with(dir, kvs::Options { background: false, ..Default::default() }).unwrap();
    for (key, value) in [("a", "one"), ("b", "older"), ("c", "three"), ("b", "newer"), ("d", "four")] {
        store.put(key, value).unwrap();
    }
    drop(store);
    damage(dir, "newer");
    let named = "the last value of key b cannot be read";
    kvs(dir, &["list"]).fails(4, &[named, "data-00001.seg at byte"]).expect(4, "a\tone\nc\tthree\nd\tfour\n");
    kvs(dir, &["list", "--reverse", "--keys"]).fails(4, &[named]).expect(4, "d\nc\na\n");
    kvs(dir, &["list", "c"]).expect(0, "c\tthree\n");
    assert_eq!(kvs(dir, &["dump"]).fails(4, &[named]).stdout().lines().count(), 3);
    kvs(dir, &["get", "b"]).fails(4, &["data-00001.seg"]);
    // A get cannot be sure that the damaged command was not for this key.
    kvs(dir, &["get", "a"]).fails(4, &["data-00001.seg"]);
    kvs(dir, &["get", "d"]).expect(0, "four\n");

    let planned = kvs(dir, &["repair", "--dry-run"]).fails(4, &[]).stdout();
    assert!(planned.contains("key b goes back to the value before\n"), "{planned}");
    kvs(dir, &["get", "b"]).fails(4, &[]);
    let lock = lsfs::WriterLock::acquire(&lsfs::Env::default(), &dir.join("log")).unwrap();
    let waited = kvs(dir, &["repair"]).fails(5, &["locked"]).stdout();
    assert_eq!(waited.lines().next(), planned.lines().next(), "it is said before anything is left out");
    drop(lock);
    let repaired = kvs(dir, &["repair"]).stdout();
    assert_eq!(repaired.lines().next(), planned.lines().next());
    kvs(dir, &["list"]).expect(0, "a\tone\nb\tolder\nc\tthree\nd\tfour\n");
    kvs(dir, &["repair", "--dry-run"]).expect(0, "nothing was changed\n");
}

#[test]
fn where_the_index_knows_better_no_older_value_comes_back() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let store =
        kvs::KvStore::open_with(dir, kvs::Options { background: false, ..Default::default() }).unwrap();
    let buffered = store.with_durability(kvs::Durability::Buffer);
    let set_all = |tag: &str| {
        (0..10_000).for_each(|n| buffered.put(format!("user/{n:04}"), format!("{tag} {n:04}")).unwrap());
    };
    set_all("older");
    set_all("newer");
    buffered.put("user/0008", "newest").unwrap();
    store.checkpoint().unwrap();
    store.close().unwrap();
    drop(store);
    let stats: serde_json::Value = serde_json::from_str(&kvs(dir, &["stats", "--json"]).stdout()).unwrap();
    assert_eq!((stats["sorted_runs"].as_u64(), stats["replayed_commands"].as_u64()), (Some(0), Some(0)));
    // One value, one that was followed by another, and the key of a third: now it reads `user/0005`.
    damage(dir, "newer 0007");
    damage(dir, "newer 0008");
    damage(dir, "4newer 0004");
    let listed = kvs(dir, &["list", "user/000"]).fails(4, &["user/0007", "user/0004", "data-00002.seg"]);
    let expected = [0, 1, 2, 3, 5, 6, 8, 9].map(|n| match n {
        8 => "user/0008\tnewest\n".to_string(),
        n => format!("user/{n:04}\tnewer {n:04}\n"),
    });
    let listed = listed.expect(4, expected.concat());
    assert!(!listed.stderr().contains("user/0008"), "{}", listed.stderr());
    assert_eq!(kvs(dir, &["dump"]).fails(4, &[]).stdout().lines().count(), 9_998);
    let snapshot = kvs::KvReader::open(dir).unwrap().snapshot().unwrap();
    for key in ["user/0004", "user/0007"] {
        assert!(snapshot.get_bytes(key).unwrap_err().is_corruption(), "{key}");
    }
    assert_eq!(snapshot.get_bytes("user/0008").unwrap(), Some(b"newest".to_vec()));
    assert_eq!(snapshot.get_bytes("nowhere").unwrap(), None);
}

#[test]
fn compact_stats_verify_and_repair() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for round in 0..40 {
        let lines = (0..50).map(|n| (n, round * 50 + n));
        let lines = lines.map(|(key, n)| format!("{{\"key\":\"{key}\",\"value\":\"{n:0500}\"}}\n"));
        kvs_with_input(dir, &["load"], lines.collect::<String>().as_bytes()).expect(0, "50\n");
    }
    let stats = |name: &str| {
        let text = kvs(dir, &["stats", "--json"]).stdout();
        serde_json::from_str::<serde_json::Value>(&text).unwrap()[name].as_u64().unwrap()
    };
    assert_eq!(stats("keys"), 50);
    let before = stats("log_bytes");
    let sizes = kvs(dir, &["compact"]).stdout();
    let after = stats("log_bytes");
    assert_eq!(sizes, format!("{before} bytes before, {after} after\n"));
    assert!(after < 60_000 && before > 2 * after, "{before} {after}");
    kvs(dir, &["get", "7"]).expect(0, format!("{:0500}\n", 1957));
    assert!(kvs(dir, &["stats"]).stdout().contains("keys                             50\n"));
    kvs(dir, &["verify"]).expect(0, "50 commands, 50 of them in use, 0 damaged\n");

    // One byte of one value.
    let log = dir.join("log");
    let newest = fs::read_dir(&log).unwrap().map(|entry| entry.unwrap().path());
    let newest = newest.filter(|path| path.extension().is_some_and(|is| is == "seg")).max().unwrap();
    let mut bytes = fs::read(&newest).unwrap();
    let at = bytes.windows(4).position(|four| four == b"1957").expect("the value lies there");
    bytes[at] ^= 1;
    fs::write(&newest, bytes).unwrap();
    kvs(dir, &["get", "7"]).fails(4, &["data-", "corruption"]);
    kvs(dir, &["get", "8"]).expect(0, format!("{:0500}\n", 1958));
    let report = kvs(dir, &["verify"]).fails(4, &[]);
    assert!(report.stdout().contains("1 damaged"), "{}", report.stdout());
    let report = kvs(dir, &["repair"]).stdout();
    assert!(report.contains("left out: segment") && report.contains("49 keys"), "{report}");
    assert!(report.contains(": key 7 is lost\n"), "{report}");
    kvs(dir, &["get", "7"]).expect(0, NOT_FOUND);
    kvs(dir, &["set", "7", "again"]).expect(0, "");
    kvs(dir, &["get", "7"]).expect(0, "again\n");
    let new = tempfile::tempdir().unwrap();
    kvs(new.path(), &["set", "a", "b"]).expect(0, "");
    let stats = kvs(new.path(), &["stats", "--json"]).stdout();
    assert!(stats.contains("\"index_rebuilds\":0"), "{stats}");
    let nothing = tempfile::tempdir().unwrap();
    kvs(nothing.path(), &["stats"]).fails(3, &["not a key-value store"]);
}

#[test]
#[ignore = "slow"]
fn a_damaged_index_changes_no_answer_and_mends_itself() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let lines = |value: &str| -> String {
        (0..20_000).map(|n| format!("{{\"key\":\"key {n:05}\",\"value\":\"{value} {n}\"}}\n")).collect()
    };
    kvs_with_input(dir, &["load"], lines("value").as_bytes()).expect(0, "20000\n");
    let index = || {
        let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        let found: Vec<_> = paths.filter(|path| path.to_str().unwrap().contains("/index-")).collect();
        assert_eq!(found.len(), 1, "{found:?}");
        found.into_iter().next().unwrap()
    };
    let rot = || {
        let (path, mut bytes) = (index(), fs::read(index()).unwrap());
        // Not the pages of the directory, which the open reads.
        let pages = bytes.chunks_mut(4096).skip(1).filter(|page| !page.starts_with(b"KVSD"));
        pages.for_each(|page| page[300] ^= 4);
        fs::write(path, bytes).unwrap();
    };
    let cut = || fs::OpenOptions::new().write(true).open(index()).unwrap().set_len(5_000).unwrap();
    let remove = || fs::remove_file(index()).unwrap();
    let harms: [&dyn Fn(); 3] = [&rot, &cut, &remove];
    for (n, harm) in harms.iter().enumerate() {
        harm();
        kvs(dir, &["get", "key 00777"]).expect(0, "value 777\n");
        kvs(dir, &["get", "nowhere"]).expect(0, NOT_FOUND);
        kvs(dir, &["list", "key 0077", "-k", "-n", "1"]).expect(0, "key 00770\n");
        kvs(dir, &["rm", "nowhere"]).expect(1, NOT_FOUND);
        kvs(dir, &["set", "new", "value"]).expect(0, "");
        kvs(dir, &["rm", "new"]).expect(0, "");
        kvs(dir, &["get", "key 19999"]).expect(0, "value 19999\n");
        kvs(dir, &["list", "key 1999", "-k", "-n", "1"]).expect(0, "key 19990\n");
        let verified = kvs(dir, &["verify"]);
        assert!(verified.stdout().ends_with(" 0 damaged\n"), "{n}: {}", verified.stdout());
        let stats = kvs(dir, &["stats", "--json"]).stdout();
        assert!(stats.contains("\"keys\":20000") && stats.contains("\"index_rebuilds\":0"), "{n}: {stats}");
    }
    // `verify` names what it finds, and changes nothing; `repair` need not be asked, and may be. Behind it there is a
    // checkpoint, so the open does not meet the damage first.
    kvs(dir, &["repair"]).expect(0, "20006 commands read, 20000 keys\n");
    rot();
    for _ in 0..2 {
        let verified = kvs(dir, &["verify"]).fails(4, &[]);
        let said = verified.stdout();
        assert!(
            said.contains("index-") && said.contains("nothing is lost") && said.contains("repair"),
            "{said}"
        );
    }
    kvs(dir, &["repair"]).expect(0, "20006 commands read, 20000 keys\n");
    assert!(kvs(dir, &["verify"]).stdout().ends_with(" 0 damaged\n"));
    kvs(dir, &["get", "key 00777"]).expect(0, "value 777\n");
}

#[test]
fn completions_name_the_commands() {
    let dir = tempfile::tempdir().unwrap();
    for shell in ["bash", "zsh", "fish"] {
        let script = kvs(dir.path(), &["completions", shell]).stdout();
        assert!(script.contains("compact") && script.contains("repair"), "{shell}");
        for name in ["watch", "backup", "restore", "bench", "no-wait", "value-bytes"] {
            assert!(script.contains(name), "{shell}: {name}");
        }
    }
}

#[test]
fn an_answer_that_cannot_be_printed_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    kvs(dir.path(), &["set", "a", "b"]).expect(0, "");
    let full = fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    let output = command(dir.path(), &["get", "a"]).stdout(full).output().unwrap();
    assert_eq!(output.status.code(), Some(3));
    assert!(String::from_utf8_lossy(&output.stderr).contains("standard output"));
    let mut child = spawn(&mut command(dir.path(), &["set", "c", "-"]));
    drop(child.stdin.take());
    assert!(child.wait().unwrap().success(), "an empty value");
    kvs(dir.path(), &["get", "c"]).expect(0, "\n");
}

#[test]
fn bench_measures_and_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    kvs(&dir.path().join("."), &["--dir", "missing", "bench"]).fails(3, &["missing is not a directory"]);
    let text = kvs(dir.path(), &["bench", "--seconds", "1", "--json"]).stdout();
    let report: serde_json::Value = serde_json::from_str(&text).unwrap();
    let cases = report["cases"].as_array().unwrap();
    assert_eq!(cases.len(), 4);
    for case in cases {
        assert!(case["per_second"].as_f64().unwrap() > 0.0, "{case}");
        assert!(case["p50_us"].as_f64() <= case["p99_us"].as_f64(), "{case}");
    }
    assert!(is_empty(dir.path()));
    kvs(dir.path(), &["bench", "--seconds", "0"]).fails(2, &["--seconds"]);
}

#[test]
fn every_command_shows_an_example_that_it_understands() {
    let dir = tempfile::tempdir().unwrap();
    let help = kvs(dir.path(), &["--help"]).stdout();
    let listed = help.lines().skip_while(|line| !line.starts_with("Commands:")).skip(1);
    let names: Vec<&str> = listed
        .take_while(|line| !line.is_empty())
        .filter_map(|line| line.split_whitespace().next())
        .collect();
    assert!(names.len() > 15, "{names:?}");
    for name in names.into_iter().filter(|name| *name != "help") {
        let help = kvs(dir.path(), &["help", name]).stdout();
        let (help, shown) = help.split_once("\nExample").unwrap_or_else(|| panic!("{name}: {help}"));
        let mut examples = 0;
        for line in shown.lines().map(str::trim).filter(|line| line.contains("kvs ")) {
            let words = line
                .split_whitespace()
                .skip_while(|word| *word != "kvs")
                .take_while(|word| !matches!(*word, "|" | ">" | "||" | "<"));
            let options: Vec<&str> = words.filter(|word| word.starts_with("--") && word.len() > 2).collect();
            let (_, described) = help.split_once("\nOptions:").unwrap();
            for option in &options {
                assert!(
                    described.contains(&format!("{option} ")) || described.contains(&format!("{option}\n")),
                    "{name}: {line}: {option}"
                );
            }
            examples += 1;
        }
        assert!(examples > 0, "{name} shows no example: {help}");
        // The text is wrapped once: each line has room for no word of the next one.
        let (text, _) = help.split_once("\nUsage:").unwrap();
        for paragraph in text.split("\n\n") {
            for (line, next) in paragraph.lines().zip(paragraph.lines().skip(1)) {
                let word = next.split_whitespace().next().unwrap();
                assert!(line.len() + 1 + word.len() > 100, "{name}: {line}\n{next}");
            }
        }
    }
}

/// After a kill, no list says where the log ends. What lies after damage counts all the same.
#[test]
fn readers_of_a_killed_store_pass_over_damage_and_hide_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, killed) = (dir.path().join("store"), dir.path().join("killed"));
    let store = kvs::KvStore::open(&dir).unwrap();
    (0..300).for_each(|n| store.put(format!("key {n:03}"), format!("value {n:03}")).unwrap());
    copy(&dir, &killed);
    drop(store);
    let path = killed.join("log/data-00001.seg");
    let mut bytes = fs::read(&path).unwrap();
    let at = bytes.windows(9).position(|window| window == b"value 100").unwrap();
    bytes[at] ^= 1;
    fs::write(&path, bytes).unwrap();
    let listed = kvs(&killed, &["list"]).fails(4, &["data-00001.seg", "key 100"]).stdout();
    assert!(listed.lines().count() == 299 && listed.contains("key 299\tvalue 299\n"), "{listed}");
    kvs(&killed, &["get", "key 299"]).expect(0, "value 299\n");
    kvs(&killed, &["get", "key 100"]).fails(4, &["data-00001.seg"]);
    kvs(&killed, &["backup", dir.with_extension("copy").to_str().unwrap()]).fails(4, &["data-00001.seg"]);
}

/// The list that is left may know an earlier end, and which of the two is newer cannot be told any more.
#[test]
fn readers_refuse_a_store_without_one_of_its_segment_lists() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for value in ["one", "two", "three"] {
        kvs(dir, &["set", "a", value]).expect(0, "");
    }
    for name in ["set.a", "set.b"] {
        let path = dir.join("log").join(name);
        let bytes = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        kvs(dir, &["get", "a"]).fails(4, &[name]);
        kvs(dir, &["list"]).fails(4, &[name]);
        fs::write(&path, bytes).unwrap();
        kvs(dir, &["get", "a"]).expect(0, "three\n");
    }
}
