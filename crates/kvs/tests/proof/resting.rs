//! What an idle store does, and what it leaves alone.

use std::sync::Arc;
use std::time::Duration;

use kvs::{KvStore, Options, Sorting};
use lsfs::Env;
use lsfs::io::{DiskFault, FaultKind, SimDisk, SimRuntime};
use lsfs_proof::sim_env;

use crate::{DIR, buffered, options};

const KEYS: u64 = 8_000;

/// A closed store that has no run, and is sorted in several steps.
fn unsorted(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    let options = Options { sorting: Sorting::OnDemand, ..options(sim_env(&disk, seed)) };
    let store = buffered(&KvStore::open_with(DIR, options).unwrap());
    (0..KEYS).for_each(|n| store.put(n.to_le_bytes(), [1; 100]).unwrap());
    disk
}

/// The store, and what lets it rest.
fn open(disk: &SimDisk) -> (KvStore, impl Fn()) {
    let runtime = SimRuntime::always_inline(1);
    let env = Env { disk: Arc::new(disk.clone()), runtime: Arc::new(runtime.clone()) };
    let rest = move || {
        for _ in 0..40 {
            runtime.advance(Duration::from_secs(2));
            runtime.run_outstanding();
        }
    };
    (KvStore::open_with(DIR, options(env)).unwrap(), rest)
}

fn run_bytes(disk: &SimDisk) -> usize {
    let runs = disk.paths().into_iter().filter(|path| path.to_string_lossy().contains("/run-"));
    runs.map(|path| disk.contents(&path).unwrap().len()).sum()
}

#[test]
fn a_store_that_is_only_read_is_sorted_and_its_keys_are_written_twice_at_most() {
    let disk = unsorted(1);
    let (store, rest) = open(&disk);
    rest();
    let (stats, with_merged) = (store.stats(), disk.paths().len());
    assert!(stats.unsorted_bytes == 0 && stats.sorted_runs <= 2, "{stats:?}");
    let steps = stats.log_bytes as usize / (4 << 10);
    assert!(run_bytes(&disk) <= steps * (8 << 10) + 40 * KEYS as usize, "{}", run_bytes(&disk));
    assert_eq!(store.iter().unwrap().count() as u64, KEYS);
    assert!(
        disk.paths().len() < with_merged && run_bytes(&disk) < 20 * KEYS as usize,
        "a scan removes what was merged"
    );
}

#[test]
fn the_last_room_on_the_disk_is_not_taken_for_runs() {
    let disk = unsorted(2);
    disk.set_capacity(disk.used_bytes() + 300_000);
    let (store, rest) = open(&disk);
    rest();
    store.delete(7u64.to_le_bytes()).unwrap();
    store.close().unwrap();
    assert_eq!(run_bytes(&disk), 0);
}

/// Damage is met by `meet` or at rest, and is undone afterwards. Checks that no run is written all the same.
fn rest_after_damage(seed: u64, meet: impl Fn(&KvStore)) -> KvStore {
    let disk = unsorted(seed);
    let first = disk.paths().into_iter().find(|path| path.ends_with("data-00001.seg")).unwrap();
    disk.flip_bit(&first, 4_200 * 8).unwrap();
    let (store, rest) = open(&disk);
    meet(&store);
    rest();
    // If it were tried again, it would succeed now.
    disk.flip_bit(&first, 4_200 * 8).unwrap();
    (KEYS..KEYS + 50).for_each(|n| store.put(n.to_le_bytes(), [2; 100]).unwrap());
    rest();
    assert_eq!(run_bytes(&disk), 0);
    store
}

#[test]
fn damage_ends_sorting_at_rest_and_is_not_read_again_and_again() {
    let store = rest_after_damage(3, |_| {});
    assert_eq!(store.iter().unwrap().count() as u64, KEYS + 50, "a scan tries for itself");
}

#[test]
fn damage_that_a_scan_has_met_is_not_read_again_and_again() {
    rest_after_damage(10, |store| assert!(store.iter().is_err()));
}

#[test]
fn the_runs_of_keys_that_were_removed_go_too() {
    let disk = unsorted(5);
    let (store, rest) = open(&disk);
    rest();
    (3..KEYS).for_each(|n| assert!(buffered(&store).delete(n.to_le_bytes()).unwrap()));
    rest();
    assert_eq!(store.iter().unwrap().count(), 3);
    assert!(run_bytes(&disk) <= 8 << 10, "{}", run_bytes(&disk));
}

#[test]
fn closes_after_little_work_never_write_the_large_run_again() {
    let disk = unsorted(6);
    let open = |seed| {
        KvStore::open_with(DIR, Options { background: false, ..options(sim_env(&disk, seed)) }).unwrap()
    };
    open(0).compact(|_| true).unwrap();
    let large = disk.paths().into_iter().find(|path| path.to_string_lossy().contains("/run-")).unwrap();
    for round in 1..100 {
        let store = buffered(&open(round));
        (0..50).for_each(|n| store.put((KEYS + round * 50 + n).to_le_bytes(), []).unwrap());
    }
    let stats = open(100).stats();
    assert!(
        disk.paths().contains(&large) && stats.unsorted_bytes < 512 && stats.sorted_runs < 10,
        "{stats:?}"
    );
}

#[test]
fn long_keys_leave_room_too() {
    let disk = SimDisk::new(7);
    let store = KvStore::open_with(DIR, Options { sorting: Sorting::OnDemand, ..options(sim_env(&disk, 7)) })
        .unwrap();
    (0..200u8).for_each(|n| store.put([n; 500], []).unwrap());
    drop(store);
    disk.set_capacity(disk.used_bytes() + 130_000);
    let (_store, rest) = open(&disk);
    rest();
    assert!(run_bytes(&disk) <= 100_000, "{}", run_bytes(&disk));
}

#[test]
fn a_root_that_finds_no_room_stops_nothing() {
    let disk = SimDisk::new(4);
    let store = KvStore::open_with(DIR, Options { background: false, ..options(sim_env(&disk, 4)) }).unwrap();
    store.put("key", "value").unwrap();
    disk.inject(DiskFault::nth(0, "state.a", FaultKind::Enospc).only(lsfs::io::OpKind::Write));
    assert!(matches!(store.checkpoint(), Err(kvs::Error::Engine(lsfs::Error::NoSpace { .. }))));
    store.checkpoint().unwrap();
    assert_eq!(store.stats().tail_bytes, 0);
}

#[test]
fn a_close_does_not_read_large_values_again_to_sort_them() {
    for (value_bytes, is_sorted) in [(15_000, true), (17_000, false)] {
        let disk = SimDisk::new(9);
        let options = Options { background: false, segment_bytes: 256 << 10, ..options(sim_env(&disk, 9)) };
        let store = KvStore::open_with(DIR, options).unwrap();
        (0..20u8).for_each(|n| store.put([n], vec![n; value_bytes]).unwrap());
        store.close().unwrap();
        assert_eq!(run_bytes(&disk) > 0, is_sorted, "values of {value_bytes} bytes");
    }
}

#[test]
fn runs_behind_a_damaged_one_are_removed_when_they_are_merged() {
    let disk = unsorted(12);
    let runs = || disk.paths().into_iter().filter(|path| path.to_string_lossy().contains("/run-"));
    let options = Options { background: false, ..options(sim_env(&disk, 12)) };
    let store = buffered(&KvStore::open_with(DIR, options).unwrap());
    assert_eq!(store.iter().unwrap().count() as u64, KEYS);
    let old: Vec<_> = runs().collect();
    let starts_log = |path: &&std::path::PathBuf| disk.contents(path).unwrap()[32..36] <= [1, 0, 0, 0][..];
    disk.flip_bit(old.iter().find(starts_log).unwrap(), 4_200 * 8).unwrap();
    assert_eq!(store.iter().unwrap().count() as u64, KEYS);
    (KEYS..2 * KEYS).for_each(|n| store.put(n.to_le_bytes(), []).unwrap());
    (0..2).for_each(|_| assert_eq!(store.iter().unwrap().count() as u64, 2 * KEYS));
    assert_eq!(runs().count() as u64, store.stats().sorted_runs, "{} before", old.len());
}

#[test]
fn a_load_is_sorted_as_it_goes_and_merged_at_rest_but_overwrites_wait() {
    let (disk, runtime) = (SimDisk::new(9), SimRuntime::always_inline(1));
    let env = Env { disk: Arc::new(disk.clone()), runtime: Arc::new(runtime.clone()) };
    let options = Options { segment_bytes: 256 << 10, stale_percent: 500, ..options(env) };
    let store = buffered(&KvStore::open_with(DIR, options).unwrap());
    let put_all = |value: u8| {
        (0..KEYS).for_each(|n| store.put((n * 617 % KEYS).to_be_bytes(), [value; 100]).unwrap());
        store.stats()
    };
    let loaded = put_all(1);
    assert!(loaded.sorted_runs > 5 && loaded.unsorted_bytes < loaded.log_bytes / 5, "{loaded:?}");
    for _ in 0..5 {
        runtime.advance(Duration::from_secs(2));
        runtime.run_outstanding();
    }
    assert_eq!(store.stats().sorted_runs, 1);
    let overwritten = put_all(2);
    assert_eq!((overwritten.sorted_runs, overwritten.unsorted_bytes), (1, loaded.log_bytes));
    let wanted = (0..KEYS).map(|n| (n.to_be_bytes().to_vec(), vec![2; 100]));
    assert!(store.iter().unwrap().map(Result::unwrap).eq(wanted));
}

#[test]
fn a_load_in_large_batches_is_sorted_as_it_goes() {
    let disk = SimDisk::new(10);
    let (store, _rest) = open(&disk);
    let mut batch = kvs::Batch::new();
    for n in 0..KEYS {
        batch.put(n.to_le_bytes(), [1]);
        if batch.len() == 1_000 {
            store.write(&std::mem::take(&mut batch)).unwrap();
        }
    }
    assert_eq!(store.stats().unsorted_bytes, 0);
}

fn without_room_for_a_checkpoint(disk: &SimDisk) -> KvStore {
    let options = Options { background: false, index_bytes: 1 << 20, ..options(sim_env(disk, 12)) };
    let store = KvStore::open_with(DIR, options).unwrap();
    (KEYS..5 * KEYS).for_each(|n| buffered(&store).put(n.to_le_bytes(), []).unwrap());
    store.sync().unwrap();
    let used = disk.used_bytes();
    disk.set_capacity(used + 300_000);
    assert!(matches!(store.checkpoint(), Err(kvs::Error::Engine(lsfs::Error::NoSpace { .. }))));
    assert!(disk.used_bytes() < used + 100_000, "{} after {used}", disk.used_bytes());
    store
}

#[test]
fn a_checkpoint_without_room_keeps_none_and_fails_no_close() {
    let disk = unsorted(11);
    let store = without_room_for_a_checkpoint(&disk);
    assert!(store.delete(7u64.to_le_bytes()).unwrap());
    store.close().unwrap();
    assert_eq!(open(&disk).0.stats().keys, 5 * KEYS - 1);
}

#[test]
fn a_compaction_needs_no_room_for_its_checkpoint() {
    let disk = unsorted(13);
    let store = without_room_for_a_checkpoint(&disk);
    store.compact(|_| true).unwrap();
    store.close().unwrap();
    assert_eq!(open(&disk).0.stats().keys, 5 * KEYS);
}
