//! An unreadable sector in each file of a store.

use kvs::{KvStore, Options};
use lsfs::io::{CrashStyle, SimDisk};
use lsfs_proof::sim_env;

use crate::{DIR, key, open_store, options};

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
