//! Transfers between accounts: whoever looks, at whatever moment and from wherever, finds the same sum.

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use kvs::{Batch, Durability, KvStore, Options};

use crate::support::kvs;

const ACCOUNTS: u64 = 40;

fn account(n: u64) -> String {
    format!("account {n:02}")
}

/// A balance, with something after it that makes the log long.
fn value(balance: i64, padding: u64) -> String {
    format!("{balance} {}", "-".repeat(padding as usize))
}

fn balance(value: &str) -> i64 {
    value.split(' ').next().unwrap().parse().unwrap()
}

/// Numbers that look like chance.
struct Choices(u64);

impl Choices {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound
    }
}

/// Moves money between two accounts, which nobody else changes meanwhile.
fn transfer(store: &KvStore, locks: &[Mutex<()>], choices: &mut Choices) {
    let (one, other) = (choices.below(ACCOUNTS), choices.below(ACCOUNTS));
    if one == other {
        return;
    }
    let _first = locks[one.min(other) as usize].lock().unwrap();
    let _second = locks[one.max(other) as usize].lock().unwrap();
    let of = |n| balance(&store.get(account(n)).unwrap().unwrap());
    let amount = choices.below(100) as i64;
    let (less, more) = (of(one) - amount, of(other) + amount);
    let mut batch = Batch::new();
    batch.put(account(one), value(less, choices.below(3_000)));
    batch.put(account(other), value(more, choices.below(3_000)));
    store.write(&batch).unwrap();
}

/// The sum in a snapshot, by a scan or by look-ups.
fn sum_in_snapshot(store: &KvStore, is_scan: bool) -> i64 {
    let snapshot = store.snapshot().unwrap();
    let of = |value: Vec<u8>| balance(std::str::from_utf8(&value).unwrap());
    match is_scan {
        true => snapshot.iter().map(|pair| of(pair.unwrap().1)).sum(),
        false => (0..ACCOUNTS).map(|n| of(snapshot.get_bytes(account(n)).unwrap().unwrap())).sum(),
    }
}

/// The sum as another process sees it; `None` if the writer was faster and has given back what that needed.
fn sum_in_another_process(dir: &Path) -> Option<i64> {
    let dump = kvs(dir, &["dump"]);
    if dump.stderr().contains("the writer has given back") {
        dump.fails(3, &[]);
        return None;
    }
    let lines = dump.fails(0, &[]).stdout();
    assert_eq!(lines.lines().count() as u64, ACCOUNTS);
    let of = |line: &str| {
        balance(serde_json::from_str::<serde_json::Value>(line).unwrap()["value"].as_str().unwrap())
    };
    Some(lines.lines().map(of).sum())
}

#[test]
fn transfers_change_no_sum_that_anybody_sees() {
    let wanted = lsfs_proof::budget("KVS_TRANSFERS", 400, 4_000);
    let dir = tempfile::tempdir().unwrap();
    let options = Options { segment_bytes: 256 << 10, sorting: kvs::Sorting::Always, ..Options::default() };
    let store = KvStore::open_with(dir.path(), options).unwrap();
    (0..ACCOUNTS).for_each(|n| store.put(account(n), value(0, 0)).unwrap());
    let locks: Vec<Mutex<()>> = (0..ACCOUNTS).map(|_| Mutex::new(())).collect();
    let done = AtomicU64::new(0);
    // On a busy machine, compaction may need more transfers than that to give back its first segment.
    let spare = || if store.stats().reclaimed_segments == 0 { 200_000 } else { 0 };
    let goes_on = || {
        let done = done.load(Ordering::Relaxed);
        done < wanted || done < wanted + spare()
    };
    std::thread::scope(|scope| {
        let (store, locks, done, goes_on, dir) = (&store, &locks, &done, &goes_on, dir.path());
        for writer in 0..4 {
            scope.spawn(move || {
                let durability = if writer % 2 == 0 { Durability::Buffer } else { Durability::Sync };
                let (store, mut choices) = (store.with_durability(durability), Choices(99 + writer));
                while goes_on() {
                    transfer(&store, locks, &mut choices);
                    done.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        for reader in 0..2 {
            scope.spawn(move || {
                while goes_on() {
                    assert_eq!(sum_in_snapshot(store, reader == 0), 0);
                }
            });
        }
        scope.spawn(move || {
            while goes_on() {
                store.checkpoint().unwrap();
                store.compact(|_| true).unwrap();
            }
        });
        scope.spawn(move || {
            while goes_on() {
                assert!(matches!(sum_in_another_process(dir), None | Some(0)));
            }
        });
    });
    store.sync().unwrap();
    assert_eq!(sum_in_another_process(dir.path()), Some(0));
    assert!(store.stats().reclaimed_segments > 0, "{:?}", store.stats());
    assert!(store.verify().unwrap().damage.is_empty());
}
