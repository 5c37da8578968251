//! What comes after the last checkpoint: segments that were given back, so that what its index has at their addresses means
//! nothing; and hints where commands lie, so that an open need not read them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kvs::{KvReader, KvStore, Options};
use lsfs::Env;
use lsfs::io::{CrashStyle, Disk as _, DiskFault, FaultKind, SimDisk, SimRuntime};
use lsfs_proof::{Choices, budget, sim_env};

use crate::rebuilding::{PAGE_BYTES, copy, index_file, pages_of};
use crate::runs::scan;
use crate::{DIR, Model, buffered, difference, kill_writer, open_reader, open_store, options};

const KEYS: u64 = 700;

fn key(n: u64) -> Vec<u8> {
    format!("key {n:05}").into_bytes()
}

fn segments(disk: &SimDisk) -> Vec<PathBuf> {
    disk.paths().into_iter().filter(|path| path.extension().is_some_and(|end| end == "seg")).collect()
}

/// Looks keys up one by one, each for itself.
fn check(get: impl Fn(&[u8]) -> kvs::Result<Option<Vec<u8>>>, model: &Model, context: &str) {
    let found: Model = (0..KEYS)
        .filter_map(|n| {
            get(&key(n)).unwrap_or_else(|error| panic!("{context}: {error}")).map(|v| (key(n), v))
        })
        .collect();
    assert!(found == *model, "{context}: {}", difference(&found, model));
}

/// Sets and removes keys until segments have gone since the last checkpoint; the reader is opened at that checkpoint.
fn write_until_gone(
    store: &KvStore,
    model: &mut Model,
    choices: &mut Choices,
    reader_seed: u64,
    disk: &SimDisk,
) -> KvReader {
    let mut reader = None;
    let (mut tail_bytes, mut reclaimed) = (u64::MAX, 0);
    for tag in 0..100_000u64 {
        let n = choices.below(KEYS);
        if choices.below(4) == 0 {
            assert_eq!(store.delete(key(n)).unwrap(), model.remove(&key(n)).is_some());
        } else {
            let value = [&tag.to_le_bytes()[..], &vec![7; choices.below(60) as usize]].concat();
            store.put(key(n), &value).unwrap();
            model.insert(key(n), value);
        }
        let stats = store.stats();
        if stats.tail_bytes < tail_bytes {
            reclaimed = stats.reclaimed_segments;
            reader = Some(open_reader(disk, reader_seed + tag));
        }
        tail_bytes = stats.tail_bytes;
        // Two and more, so that their numbers are used again before the end.
        if stats.reclaimed_segments > reclaimed + 1 {
            return reader.expect("tail bytes fall from the greatest there are");
        }
    }
    panic!("segments go only with checkpoints: {:?}", store.stats());
}

#[test]
fn addresses_in_segments_that_are_gone_mean_nothing_after_a_kill() {
    for seed in 1..=budget("KVS_GONE_SEEDS", 2, 12) {
        let mut choices = Choices::new(seed);
        let (mut disk, mut model) = (SimDisk::new(seed), Model::new());
        for life in 0..4 {
            let context = format!("seed {seed}, life {life}");
            let opened = seed * 1_000_000 + life * 250_000;
            let store = open_store(&disk, opened);
            // After a kill: what is met first is the index of the checkpoint, then what the log says later.
            match life % 3 {
                0 => check(|key| store.get_bytes(key), &model, &context),
                1 => assert!(store.verify().unwrap().damage.is_empty(), "{context}"),
                _ => {}
            }
            let reader = write_until_gone(&store, &mut model, &mut choices, opened + 1, &disk);
            check(|key| reader.get_bytes(key), &model, &format!("{context}, reader"));
            check(|key| store.get_bytes(key), &model, &context);
            assert!(scan(&reader).unwrap() == model, "{context}");
            disk = kill_writer(&disk, store);
            // A reader of what the killed process left, of which nothing was applied.
            let reader = open_reader(&disk, opened + 200_000);
            check(|key| reader.get_bytes(key), &model, &format!("{context}, later reader"));
        }
        let store = open_store(&disk, seed * 1_000_000 + 999_999);
        let context = format!("seed {seed}, at the end");
        assert!(!store.open_report().rebuilt, "{context}");
        assert_eq!(store.stats().keys, model.len() as u64, "{context}");
        check(|key| store.get_bytes(key), &model, &context);
        assert!(store.verify().unwrap().damage.is_empty(), "{context}");
        store.compact(|_| true).unwrap();
        check(|key| store.get_bytes(key), &model, &context);
    }
}

/// Sets keys until there are many commands after the checkpoint, and kills the writer.
fn kill_after_hints(disk: &SimDisk, seed: u64) -> (SimDisk, Model) {
    let store = open_store(disk, seed);
    let mut model = Model::new();
    let mut set = |n: u64, tag: u8| {
        buffered(&store).put(key(n % KEYS), [tag; 20]).unwrap();
        model.insert(key(n % KEYS), vec![tag; 20]);
    };
    (0..KEYS).for_each(|n| set(n, 0));
    store.checkpoint().unwrap();
    (0..400).for_each(|n| set(n * 7, 1 + (n / 100) as u8));
    store.sync().unwrap();
    (kill_writer(disk, store), model)
}

#[test]
fn an_open_after_a_kill_reads_only_what_has_no_hint() {
    let (disk, model) = kill_after_hints(&SimDisk::new(1), 1);
    let store = open_store(&disk, 2);
    let report = store.open_report();
    assert!(!report.rebuilt && report.replayed < 100, "of 400: {report:?}");
    check(|key| store.get_bytes(key), &model, "before anything is applied");
    // The hints go on where they ended.
    for n in 0..150 {
        buffered(&store).put(key(n), "after").unwrap();
    }
    store.sync().unwrap();
    let disk = kill_writer(&disk, store);
    let store = open_store(&disk, 3);
    assert!(store.open_report().replayed < 100, "of 550: {:?}", store.open_report());
    assert_eq!(store.get_bytes(key(149)).unwrap().as_deref(), Some(&b"after"[..]));
    assert_eq!(store.stats().keys, KEYS);
    assert!(store.verify().unwrap().damage.is_empty());
    store.close().unwrap();
    assert!(!disk.paths().iter().any(|path| path.ends_with("tail")), "a closed store needs no hints");
}

/// The next hint must have the commands that the failed one would have had.
#[test]
fn a_hint_or_checkpoint_that_cannot_be_written_hides_no_command() {
    for is_checkpoint in [false, true] {
        let disk = SimDisk::new(6);
        // Compaction would write the commands again, and the next hint would have the copies.
        let uncompacted = |seed| Options { stale_percent: 100_000, ..options(sim_env(&disk, seed)) };
        let store = KvStore::open_with(DIR, uncompacted(1)).unwrap();
        let mut model = Model::new();
        let mut set = |n: u64, tag: u8| {
            buffered(&store).put(key(n % KEYS), [tag; 20]).unwrap();
            model.insert(key(n % KEYS), vec![tag; 20]);
        };
        (0..KEYS).for_each(|n| set(n, 0));
        store.checkpoint().unwrap();
        (0..20).for_each(|n| set(n, 1));
        let index = index_file(&disk);
        let failing = if is_checkpoint { index.to_str().unwrap() } else { "/tail" };
        disk.inject(DiskFault::nth(0, failing, FaultKind::Eio));
        if is_checkpoint {
            store.checkpoint().unwrap_err();
        }
        (20..400).for_each(|n| set(n, 1));
        assert_eq!(disk.faults_fired(), 1);
        store.sync().unwrap();
        let disk = kill_writer(&disk, store);
        let store = open_store(&disk, 2);
        let report = store.open_report();
        assert!(!report.rebuilt && report.replayed < 100, "there are hints: {report:?}");
        check(|key| store.get_bytes(key), &model, &format!("checkpoint: {is_checkpoint}"));
    }
}

/// An open keeps 24 bits of the hash of each key. Some of these keys share them.
#[test]
fn keys_that_an_open_cannot_tell_apart_by_their_hashes_are_all_found() {
    const KEYS: u64 = 30_000;
    let disk = SimDisk::new(8);
    let at_rest =
        |seed| Options { segment_bytes: 1 << 20, background: false, ..options(sim_env(&disk, seed)) };
    let store = KvStore::open_with(DIR, at_rest(1)).unwrap();
    store.checkpoint().unwrap();
    (0..KEYS).for_each(|n| buffered(&store).put(n.to_be_bytes(), n.to_le_bytes()).unwrap());
    store.sync().unwrap();
    let disk = kill_writer(&disk, store);
    let at_rest = |seed| Options { background: false, ..options(sim_env(&disk, seed)) };
    let store = KvStore::open_with(DIR, at_rest(2)).unwrap();
    assert_eq!(store.open_report().replayed, KEYS);
    let reader = KvReader::open_with(DIR, at_rest(3)).unwrap();
    for n in 0..KEYS {
        let value = Some(n.to_le_bytes().to_vec());
        assert_eq!(store.get_bytes(n.to_be_bytes()).unwrap(), value, "key {n}");
        assert_eq!(reader.get_bytes(n.to_be_bytes()).unwrap(), value, "key {n}, reader");
    }
}

#[test]
fn hints_that_are_damaged_or_missing_are_not_missed() {
    let (disk, model) = kill_after_hints(&SimDisk::new(2), 1);
    let path = Path::new(DIR).join("tail");
    let hints = disk.contents(&path).unwrap();
    assert!(hints.len() >= 3 * 4096, "{} bytes", hints.len());
    let undamaged = open_store(&copy(&disk), 2).open_report().replayed;
    for at in (0..hints.len()).step_by(509) {
        let disk = copy(&disk);
        let mut damaged = hints.clone();
        damaged[at] ^= 0x10;
        disk.put(&path, &damaged).unwrap();
        let context = format!("byte {at}");
        let reader = open_reader(&disk, 3);
        check(|key| reader.get_bytes(key), &model, &context);
        let store = open_store(&disk, 4);
        assert!(store.open_report().replayed >= undamaged, "{context}");
        check(|key| store.get_bytes(key), &model, &context);
        assert_eq!(store.stats().keys, model.len() as u64, "{context}");
    }
    disk.remove(&path).unwrap();
    let store = open_store(&disk, 5);
    assert!(store.open_report().replayed >= 400, "{:?}", store.open_report());
    check(|key| store.get_bytes(key), &model, "without hints");
}

/// Damages all pages of the index but those of its directory, which the open reads.
fn damage_slots(disk: &SimDisk) {
    let path = index_file(disk);
    let damage = |disk: &SimDisk, page: u64| disk.flip_bit(&path, (page * PAGE_BYTES + 900) * 8).unwrap();
    let is_of_directory = |page: &u64| {
        let disk = copy(disk);
        damage(&disk, *page);
        let store = open_store(&disk, 100 + page);
        store.open_report().rebuilt
    };
    let pages: Vec<u64> = (1..pages_of(disk, &path)).filter(|page| !is_of_directory(page)).collect();
    pages.into_iter().for_each(|page| damage(disk, page));
}

#[test]
fn crashes_while_an_index_is_rebuilt_after_hints_lose_nothing() {
    let mut images = 0;
    for seed in 1..=budget("KVS_HEAL_CRASH_SEEDS", 1, 3) {
        let (disk, mut model) = kill_after_hints(&SimDisk::new(seed), 1);
        damage_slots(&disk);
        disk.start_trace();
        let store = open_store(&disk, 2);
        assert!(!store.open_report().rebuilt, "the open does not meet the damage");
        let mut states = vec![(disk.trace_len(), model.clone())];
        for n in 0..80 {
            store.put(key(n * 11 % KEYS), n.to_le_bytes()).unwrap();
            model.insert(key(n * 11 % KEYS), n.to_le_bytes().to_vec());
            states.push((disk.trace_len(), model.clone()));
        }
        assert_eq!(store.stats().index_rebuilds, 1, "it was rebuilt on the way");
        let trace = disk.stop_trace();
        drop(disk.restart());
        drop(store);
        let mut choices = Choices::new(seed);
        let mut crash_images = trace.images();
        loop {
            let point = crash_images.crash_point();
            for style in CrashStyle::ALL {
                if choices.below(4) > 0 {
                    continue;
                }
                let image = crash_images.image(style, choices.next());
                let context = format!("seed {seed}, {}, {style:?}", trace.describe(point));
                let store = open_store(&image, choices.next());
                let last = states.iter().rposition(|(end, _)| *end <= point).unwrap_or(0);
                let found: Model =
                    (0..KEYS).filter_map(|n| Some((key(n), store.get_bytes(key(n)).unwrap()?))).collect();
                let is_admitted = states[last..].iter().take(2).any(|(_, model)| *model == found);
                assert!(is_admitted, "{context}: {}", difference(&found, &states[last].1));
                assert_eq!(store.stats().keys, found.len() as u64, "{context}");
                assert!(store.verify().unwrap().damage.is_empty(), "{context}");
                drop(image.restart());
                images += 1;
            }
            if !crash_images.advance() {
                break;
            }
        }
    }
    assert!(images > 300, "{images}");
}

#[test]
fn a_segment_that_cannot_be_read_is_not_taken_for_one_that_is_gone() {
    let (disk, model) = kill_after_hints(&SimDisk::new(3), 1);
    let segments = segments(&disk);
    assert!(segments.len() > 1, "{segments:?}");
    for segment in segments {
        let disk = copy(&disk);
        // Its file header.
        disk.flip_bit(&segment, 20 * 8).unwrap();
        let Ok(store) = KvStore::open_with(DIR, options(sim_env(&disk, 2))) else { continue };
        let (mut found, mut refused) = (0, 0);
        for n in 0..KEYS {
            match store.get_bytes(key(n)) {
                Ok(value) => {
                    assert_eq!(value.as_ref(), model.get(&key(n)), "{}: key {n}", segment.display());
                    found += 1;
                }
                Err(error) => {
                    assert!(error.is_corruption(), "{error}");
                    refused += 1;
                }
            }
        }
        assert!(found > 0 && refused > 0, "{}: {found} found, {refused} refused", segment.display());
    }
}

/// Damages the last frame that sets a key to this value.
fn damage_frame(disk: &SimDisk, key: &[u8], value: &[u8]) {
    let wanted = [key, value].concat();
    let found = segments(disk).into_iter().filter_map(|path| {
        let bytes = disk.contents(&path).unwrap();
        let at = bytes.windows(wanted.len()).rposition(|window| window == wanted)?;
        Some((path, at))
    });
    let (path, at) = found.max().unwrap_or_else(|| panic!("{wanted:?} is in no segment"));
    disk.flip_bit(&path, (at as u64 + wanted.len() as u64 - 1) * 8).unwrap();
}

/// What a key with a lost command is afterwards.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Lost,
    Set,
    Removed,
}

/// Looks up all keys; those whose command is lost are refused, and the place is named.
fn check_fates(
    get: impl Fn(&[u8]) -> kvs::Result<Option<Vec<u8>>>,
    model: &Model,
    fates: &BTreeMap<u64, Fate>,
    context: &str,
) {
    for n in 0..KEYS + 2 {
        let found = get(&key(n));
        if fates.get(&n) == Some(&Fate::Lost) {
            let error = found.expect_err("an older value is not answered, nor that there is none");
            let is_named =
                ["in segment ", ".seg at byte"].iter().any(|place| error.to_string().contains(place));
            assert!(error.is_corruption() && is_named, "{context}: {error}");
            continue;
        }
        let found = found.unwrap_or_else(|error| panic!("{context}: key {n}: {error}"));
        assert_eq!(found.as_ref(), model.get(&key(n)), "{context}: key {n}");
    }
}

#[test]
fn a_hinted_command_that_is_damaged_is_named_and_the_store_goes_on() {
    // Older values are there, of other tags; the last key is a new one.
    let lost_keys = [5u64, 40, 77, KEYS + 1];
    for is_applied_before_checkpoint in [false, true] {
        let disk = SimDisk::new(4);
        let uncompacted = Options { stale_percent: 100_000, ..options(sim_env(&disk, 1)) };
        let store = KvStore::open_with(DIR, uncompacted).unwrap();
        let mut model = Model::new();
        (0..KEYS).for_each(|n| buffered(&store).put(key(n), [0; 20]).unwrap());
        // The values before lie in other segments than what is lost.
        (0..100).for_each(|n| buffered(&store).put(format!("filler {n}"), [3; 900]).unwrap());
        store.checkpoint().unwrap();
        for n in (0..400).chain([KEYS + 1]).chain(400..KEYS) {
            if n == 390 {
                buffered(&store).put(key(391), [9; 20]).unwrap();
            }
            buffered(&store).put(key(n), [1; 20]).unwrap();
            model.insert(key(n), vec![1; 20]);
        }
        store.sync().unwrap();
        let disk = kill_writer(&disk, store);
        for n in lost_keys {
            damage_frame(&disk, &key(n), &[1; 20]);
            model.remove(&key(n));
        }
        // Older than the last command of its key: of no concern.
        damage_frame(&disk, &key(391), &[9; 20]);
        let mut fates = BTreeMap::from(lost_keys.map(|n| (n, Fate::Lost)));
        let store = open_store(&disk, 2);
        assert!(
            !store.open_report().rebuilt && store.open_report().replayed < 100,
            "{:?}",
            store.open_report()
        );
        check_fates(|key| store.get_bytes(key), &model, &fates, "as opened");
        if is_applied_before_checkpoint {
            assert_eq!(store.stats().lost_commands, 5);
            check_fates(|key| store.get_bytes(key), &model, &fates, "applied");
        }
        assert!(store.compare_and_swap(key(5), Some(&[0; 20]), Some(b"new")).unwrap_err().is_corruption());
        assert!(store.compare_and_swap(key(KEYS + 1), None, Some(b"new")).unwrap_err().is_corruption());
        store.checkpoint().unwrap();
        assert!(!store.verify().unwrap().damage.is_empty());
        let reader = open_reader(&disk, 3);
        check_fates(|key| reader.get_bytes(key), &model, &fates, "reader");
        // A key is set and one is removed, and everything else is written again and compacted, twice.
        store.put(key(40), "set again").unwrap();
        model.insert(key(40), b"set again".to_vec());
        assert!(store.delete(key(77)).unwrap(), "whatever it was, it is gone");
        fates.extend([(40, Fate::Set), (77, Fate::Removed)]);
        for round in 0..2u8 {
            for n in (0..KEYS).filter(|n| !lost_keys.contains(n)) {
                buffered(&store).put(key(n), [2 + round; 20]).unwrap();
                model.insert(key(n), vec![2 + round; 20]);
            }
            store.compact(|_| true).unwrap();
            let context = format!("compacted, round {round}");
            check_fates(|key| store.get_bytes(key), &model, &fates, &context);
            check_fates(|key| reader.get_bytes(key), &model, &fates, &context);
            assert_eq!(store.stats().lost_commands, 5);
        }
        assert!(store.stats().reclaimed_segments > 0, "{:?}", store.stats());
        let disk = disk.restart();
        drop((store, reader));
        let store = open_store(&disk, 4);
        assert!(!store.open_report().rebuilt);
        check_fates(|key| store.get_bytes(key), &model, &fates, "after another kill");
        store.close().unwrap();
        drop(store);
        let store = open_store(&disk, 5);
        check_fates(|key| store.get_bytes(key), &model, &fates, "after a close");
        drop(store);
        let reader = open_reader(&disk, 6);
        check_fates(|key| reader.get_bytes(key), &model, &fates, "reader of the closed store");
        let repaired = Options { repair: true, ..options(sim_env(&disk, 7)) };
        let store = KvStore::open_with(DIR, repaired).unwrap();
        assert!(store.open_report().left_out.len() >= 4, "{:?}", store.open_report());
        assert_eq!(store.stats().lost_commands, 0);
        fates.retain(|_, fate| *fate != Fate::Lost);
        model.insert(key(5), vec![0; 20]);
        check_fates(|key| store.get_bytes(key), &model, &fates, "repaired: the values before");
    }
}

#[test]
fn a_store_that_comes_to_rest_makes_one_checkpoint_and_no_more() {
    let (disk, runtime) = (SimDisk::new(5), SimRuntime::always_inline(1));
    let env = Env { disk: Arc::new(disk.clone()), runtime: Arc::new(runtime.clone()) };
    let store = KvStore::open_with(DIR, options(env)).unwrap();
    (0..KEYS).for_each(|n| store.put(key(n), [0; 20]).unwrap());
    store.checkpoint().unwrap();
    let pass = |millis| {
        runtime.advance(Duration::from_millis(millis));
        runtime.run_outstanding();
    };
    // Little by little, with pauses: not worth the pages each time.
    let mut tail_bytes = 0;
    for round in 0..40u64 {
        (0..5).for_each(|n| store.put(key(n), round.to_le_bytes()).unwrap());
        pass(1_100);
        assert!(store.stats().tail_bytes > tail_bytes, "round {round}");
        tail_bytes = store.stats().tail_bytes;
    }
    let write = |rounds: u64| (0..rounds).for_each(|n| store.put(key(n % 10), [1; 20]).unwrap());
    // Compaction writes, too, so a checkpoint may come due on the way.
    let is_enough = |_: &u32| (40 << 10..100 << 10).contains(&store.stats().tail_bytes);
    assert!((0..100).inspect(|_| write(100)).any(|round| is_enough(&round)), "{:?}", store.stats());
    pass(600);
    write(20);
    pass(600);
    assert!(store.stats().tail_bytes > 40 << 10, "it is written still");
    pass(500);
    assert_eq!(store.stats().tail_bytes, 0);
    (0..10).for_each(|_| pass(10));
    assert_eq!(store.stats().unsorted_bytes, 0);
    let operations = disk.op_count();
    (0..20).for_each(|_| pass(1_500));
    assert_eq!(disk.op_count(), operations, "it rests");
    let disk = kill_writer(&disk, store);
    let store = open_store(&disk, 2);
    assert_eq!((store.open_report().replayed, store.open_report().rebuilt), (0, false));
    assert_eq!(store.stats().keys, KEYS);
}

/// Hints for a key that is set all the time take more than a store may have that is stale.
#[test]
fn however_much_may_be_stale_hints_beside_the_log_do_not_take_all_of_it() {
    let disk = SimDisk::new(1);
    let options = Options { stale_percent: 300, ..options(sim_env(&disk, 1)) };
    let store = KvStore::open_with(DIR, options).unwrap();
    store.put("key", "first").unwrap();
    store.checkpoint().unwrap();
    let writing = buffered(&store);
    for n in 0..3000 {
        writing.put("key", format!("value {n}")).unwrap();
    }
    assert_eq!(store.get_bytes("key").unwrap().unwrap(), b"value 2999");
    store.close().unwrap();
}
