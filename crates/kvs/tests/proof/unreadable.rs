//! An unreadable sector in each file of a store.

use kvs::{KvStore, Options};
use lsfs::io::{CrashStyle, SimDisk};
use lsfs_proof::sim_env;

use crate::{DIR, key, kill_writer, open_store, options};

const KEYS: u64 = 50;
const OLD: [u8; 1000] = [1; 1000];

#[test]
fn it_costs_only_its_values_and_brings_no_old_one_back() {
    let written = SimDisk::new(1);
    let store = open_store(&written, 1);
    (0..KEYS).for_each(|n| store.put(key(n), OLD).unwrap());
    drop(store);
    for path in written.paths() {
        let used = written.contents(&path).unwrap().iter().rposition(|byte| *byte != 0).unwrap_or(0);
        for sector in (0..used.div_ceil(512) as u64).step_by(8) {
            eprintln!("sector {sector} of {}", path.display());
            let [passing, lasting] = [(); 2].map(|()| written.power_fail(CrashStyle::EverythingUnsynced, 1));
            [&passing, &lasting].iter().for_each(|disk| disk.make_unreadable(&path, sector).unwrap());
            let is_derived = !path.starts_with(format!("{DIR}/log"));
            let mut changed = Vec::new();
            match KvStore::open_with(DIR, options(sim_env(&passing, 2))) {
                Ok(store) => changed.extend((0..KEYS).filter(|n| store.put(key(*n), b"new").is_ok())),
                Err(error) => assert!(error.is_corruption(), "{error}"),
            }
            assert!(!is_derived || changed.len() as u64 == KEYS);
            passing.clear_faults();
            let store = open_store(&passing, 3);
            for n in 0..KEYS {
                let expected: &[u8] = if changed.contains(&n) { b"new" } else { &OLD };
                assert!(store.get_bytes(key(n)).unwrap().unwrap() == expected, "key {n}");
            }

            let store =
                KvStore::open_with(DIR, Options { repair: true, ..options(sim_env(&lasting, 4)) }).unwrap();
            let lost = (0..KEYS).filter(|n| store.get_bytes(key(*n)).unwrap().is_none()).count();
            assert!(lost <= if is_derived { 0 } else { 6 }, "{lost} values are lost");
            (0..KEYS).for_each(|n| store.put(key(n), b"new").unwrap());
        }
    }
}

const VICTIM: &str = "the key in the unreadable sector";

fn open_without_background(disk: &SimDisk, seed: u64, repair: bool) -> KvStore {
    KvStore::open_with(DIR, Options { background: false, repair, ..options(sim_env(disk, seed)) }).unwrap()
}

/// A store whose first segment is sealed, and begins with [`VICTIM`]. No other frame begins in that page.
fn store_with_victim(disk: &SimDisk) -> KvStore {
    let store = open_without_background(disk, 1, false);
    store.checkpoint().unwrap();
    store.put(VICTIM, [2; 5000]).unwrap();
    (0..KEYS).for_each(|n| store.put(key(n), OLD).unwrap());
    store
}

fn make_victim_unreadable(disk: &SimDisk) {
    for path in disk.paths().into_iter().filter(|path| path.starts_with(format!("{DIR}/log"))) {
        let bytes = disk.contents(&path).unwrap();
        if let Some(position) = bytes.windows(VICTIM.len()).position(|bytes| bytes == VICTIM.as_bytes()) {
            disk.make_unreadable(&path, position as u64 / 512).unwrap();
        }
    }
}

#[test]
fn a_write_over_an_unreadable_value_holds_up_no_other_key() {
    let disk = SimDisk::new(1);
    let store = store_with_victim(&disk);
    store.checkpoint().unwrap();
    make_victim_unreadable(&disk);
    store.put(VICTIM, b"new").unwrap();
    // More than the queue holds, with keys that are in it.
    for round in 0..10 {
        (0..20).for_each(|n| store.put(key(n), [round]).unwrap());
    }
    assert_eq!(store.get_bytes(VICTIM).unwrap().unwrap(), b"new");
    assert!(store.checkpoint().unwrap_err().is_corruption());
    assert!(!store.verify().unwrap().damage.is_empty());

    disk.clear_faults();
    store.checkpoint().unwrap();
    let store = open_store(&kill_writer(&disk, store), 2);
    assert_eq!(store.get_bytes(VICTIM).unwrap().unwrap(), b"new");
    (0..20).for_each(|n| assert_eq!(store.get_bytes(key(n)).unwrap().unwrap(), [9]));
    assert_eq!(store.stats().keys, KEYS + 1);
}

#[test]
fn a_pending_command_survives_a_read_error_that_passes() {
    let disk = SimDisk::new(1);
    let disk = kill_writer(&disk, store_with_victim(&disk));
    let store = open_without_background(&disk, 2, false);
    make_victim_unreadable(&disk);
    let _fails_while_pending = store.checkpoint();
    disk.clear_faults();
    store.checkpoint().unwrap();
    assert_eq!(store.get_bytes(VICTIM).unwrap().unwrap(), [2; 5000]);
}

#[test]
fn compaction_drops_only_what_the_repair_has_reported() {
    let disk = SimDisk::new(1);
    drop(store_with_victim(&disk));
    let store = open_without_background(&disk, 2, true);
    (0..KEYS).for_each(|n| store.put(key(n), b"new").unwrap());
    store.checkpoint().unwrap();
    make_victim_unreadable(&disk);
    store.compact(|_| true).unwrap();
    disk.clear_faults();
    assert_eq!(store.get_bytes(VICTIM).unwrap().unwrap(), [2; 5000]);
}

#[test]
fn a_key_that_ends_in_an_unreadable_sector_counts_as_unknown() {
    let disk = SimDisk::new(1);
    let store = open_without_background(&disk, 1, false);
    store.put("k".repeat(5000) + VICTIM, [2; 5000]).unwrap();
    (0..KEYS).for_each(|n| store.put(key(n), OLD).unwrap());
    drop(store);
    make_victim_unreadable(&disk);
    let store = open_without_background(&disk, 2, true);
    let keys: Vec<_> = store.open_report().left_out.iter().map(|lost| lost.key.clone()).collect();
    assert_eq!(keys, [None]);
}
