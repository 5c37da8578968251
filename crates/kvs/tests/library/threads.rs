//! Random calls from real threads on one store, on the machine's own disk: no call hangs, and every key has the value that was
//! set last.
//!
//! The long run: `LSFS_ROUND_SECONDS=600 cargo xtask test full threads::`.

use std::sync::{Mutex, MutexGuard};

use kvs::{Batch, Durability, KvStore, Options, Swap};
use lsfs_proof::{Choices, Doing, Subject, thread_rounds};

const KEYS: usize = 40;

type Value = Option<Vec<u8>>;

struct Store {
    store: KvStore,
    /// What each key must have. Whoever uses a key holds its lock, so that this is exact.
    values: Vec<Mutex<Value>>,
}

fn key(number: usize) -> Vec<u8> {
    format!("key {number:03}").into_bytes()
}

fn value(choices: &mut Choices) -> Vec<u8> {
    let byte = choices.next() as u8;
    vec![byte; choices.below(5000) as usize]
}

impl Store {
    fn lock(&self, number: usize) -> MutexGuard<'_, Value> {
        self.values[number].lock().expect("no call has failed")
    }
}

impl Subject for Store {
    fn call(&self, choices: &mut Choices, doing: &Doing) {
        let (number, draw) = (choices.below(KEYS as u64) as usize, choices.below(100));
        let durability = if draw % 2 == 0 { Durability::Sync } else { Durability::Buffer };
        let store = self.store.with_durability(durability);
        match draw {
            0..35 => {
                doing.begins(format!("put {number} {durability:?}"));
                let (mut held, value) = (self.lock(number), value(choices));
                store.put(key(number), &value).unwrap();
                *held = Some(value);
            }
            35..45 => {
                doing.begins(format!("delete {number} {durability:?}"));
                let mut held = self.lock(number);
                assert_eq!(store.delete(key(number)).unwrap(), held.is_some());
                *held = None;
            }
            45..55 => {
                // In the order of the keys, so that the locks of two batches do not wait for each other.
                doing.begins(format!("write a batch from {number} {durability:?}"));
                let mut held: Vec<_> = (number..KEYS.min(number + 5)).map(|n| (n, self.lock(n))).collect();
                let mut batch = Batch::new();
                for (n, held) in &mut held {
                    let value = value(choices);
                    batch.put(key(*n), value.clone());
                    **held = Some(value);
                }
                store.write(&batch).unwrap();
            }
            55..62 => {
                doing.begins(format!("compare_and_swap {number}"));
                let (mut held, value) = (self.lock(number), value(choices));
                let swap = store.compare_and_swap(key(number), held.as_deref(), Some(&value)).unwrap();
                assert_eq!(swap, Swap::Done);
                *held = Some(value);
            }
            62..85 => {
                doing.begins(format!("get {number}"));
                let held = self.lock(number);
                assert!(store.get_bytes(key(number)).unwrap() == *held, "key {number} has another value");
            }
            85..90 => {
                doing.begins("sync");
                store.sync().unwrap();
            }
            90..94 => {
                doing.begins("iter");
                let keys: Vec<_> = store.iter().unwrap().map(|pair| pair.unwrap().0).collect();
                assert!(keys.is_sorted());
            }
            94..98 => {
                doing.begins("checkpoint");
                store.checkpoint().unwrap();
            }
            _ => {
                doing.begins("compact");
                store.compact(|_| true).unwrap();
            }
        }
    }

    fn check(&self) {
        let mut pairs = self.store.iter().unwrap();
        for number in 0..KEYS {
            let Some(value) = self.lock(number).clone() else { continue };
            assert!(pairs.next().unwrap().unwrap() == (key(number), value), "key {number} in order");
        }
        assert!(pairs.next().is_none());
    }
}

#[test]
fn a_store_is_used_by_many() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options = Options { segment_bytes: 256 << 10, index_bytes: 64 << 10, ..Options::default() };
    let store = KvStore::open_with(dir.path(), options).unwrap();
    thread_rounds("stores", Store { store, values: (0..KEYS).map(|_| Mutex::default()).collect() });
}
