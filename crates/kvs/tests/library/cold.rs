//! Stores that are not in memory, on real files.

use std::collections::BTreeMap;
use std::path::Path;

use kvs::{Batch, Durability, KvStore, Options};
use lsfs::io::{Disk, OpenMode, OsDisk};

const KEYS: u64 = 20_000;

fn open(dir: &Path) -> KvStore {
    let options = Options { durability: Durability::Buffer, segment_bytes: 1 << 20, ..Options::default() };
    KvStore::open_with(dir, options).unwrap()
}

fn key(n: u64) -> Vec<u8> {
    format!("a key of some length {}", n * 12_361 % KEYS).into_bytes()
}

fn segments(dir: &Path) -> Vec<std::path::PathBuf> {
    let files = std::fs::read_dir(dir.join("log")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|ending| ending == "seg")).collect()
}

fn reopen_cold(store: KvStore) -> KvStore {
    let dir = store.path().to_path_buf();
    drop(store);
    for path in segments(&dir) {
        OsDisk::new().open(&path, OpenMode::Read, 4096).unwrap().drop_cached(0..1 << 30);
    }
    open(&dir)
}

#[test]
fn commands_that_wait_for_the_disk_are_seen_and_counted() {
    // The usual temporary directory may be memory.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut model: BTreeMap<_, _> = (0..KEYS).map(|n| (key(n), vec![0; 1000])).collect();
    let store = open(dir.path());
    model.iter().for_each(|(key, value)| store.put(key, value).unwrap());
    let store = reopen_cold(store);
    for n in 200..4_000 {
        let (value, earlier) = (vec![n as u8; 9], key(n - n % 197));
        store.put(key(n), &value).unwrap();
        model.insert(key(n), value.clone());
        assert_eq!(store.get_bytes(&earlier).unwrap().as_ref(), model.get(&earlier), "{n}");
        match n % 7 {
            0 => assert_eq!(store.delete(&earlier).unwrap(), model.remove(&earlier).is_some(), "{n}"),
            1 => {
                let mut batch = Batch::new();
                for key in [earlier, key(n + 9_000)] {
                    batch.put(&key[..], &value[..]);
                    model.insert(key, value.clone());
                }
                store.write(&batch).unwrap();
            }
            _ => {}
        }
    }
    assert_eq!(store.stats().keys, model.len() as u64);
    let store = reopen_cold(store);
    assert!(store.iter().unwrap().map(Result::unwrap).eq(model.clone()));
    let store = reopen_cold(store);
    assert!(store.iter().unwrap().rev().map(Result::unwrap).eq(model.into_iter().rev()));
    assert_eq!(store.stats().index_rebuilds, 0);
}

#[test]
fn compaction_moves_values_in_the_order_of_their_keys() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    (0..200).for_each(|n| store.put(key(n), "!").unwrap());
    (100..200).for_each(|n| assert!(store.delete(key(n)).unwrap()));
    store.compact(|_| true).unwrap();
    let keys: Vec<_> =
        store.iter().unwrap().keys().map(|key| [key.unwrap(), b"!".to_vec()].concat()).collect();
    drop(store);
    let log: Vec<u8> = segments(dir.path()).iter().flat_map(|path| std::fs::read(path).unwrap()).collect();
    let positions = keys.iter().map(|key| log.windows(key.len()).position(|bytes| bytes == key).unwrap());
    assert!(keys.len() == 100 && positions.is_sorted());
}
