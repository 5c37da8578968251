//! States and new files that go through a journal, under crashes, faults and damage.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use lsfs::io::{CrashStyle, Disk, DiskFault, FaultKind, OpKind, SimDisk};
use lsfs::repair::{self, RepairMode};
use lsfs::{
    Env, FinalData, FinalDataOptions, Journal, JournalBug, JournalOptions, Reader, RecordStream,
    StreamOptions,
};
use lsfs_proof::{Choices, Workload, budget, crash_everywhere, crash_images, sim_env, strike_everywhere};

use crate::fuzz::fuzz_checksummed;

const JOURNAL: &str = "/site/journal";
const STATE: &str = "/site/state";
const STREAM: &str = "/site/stream";

struct Site {
    env: Env,
    journal: Journal,
}

impl Site {
    fn open(disk: &SimDisk, seed: u64, write_back_bytes: u64) -> lsfs::Result<Site> {
        let (env, mut options) =
            (Env { disk: disk.lean().unwrap(), ..sim_env(disk, seed) }, JournalOptions::default());
        options.write_back_bytes = write_back_bytes;
        Ok(Site { journal: Journal::open(env.clone(), JOURNAL, options)?, env })
    }

    fn state(&self) -> lsfs::Result<FinalData> {
        let options = FinalDataOptions { block_bytes: 1024, ..FinalDataOptions::default() };
        self.journal.open_final_data(self.env.clone(), STATE, options)
    }

    fn stream(&self) -> lsfs::Result<RecordStream> {
        self.journal.open_stream(self.env.clone(), STREAM, StreamOptions::default())
    }
}

/// A state of two sectors. Some are too large for the journal.
fn state_of(number: u8) -> Vec<u8> {
    vec![number; if number.is_multiple_of(11) { 1500 } else { 700 }]
}

fn number_in(data: &FinalData) -> u8 {
    data.get().map_or(0, |state| {
        assert!(*state.bytes == state_of(state.bytes[0]));
        state.bytes[0]
    })
}

fn recover(disk: &SimDisk, seed: u64) -> Result<u8, String> {
    let data = Site::open(disk, seed, u64::MAX).and_then(|site| site.state());
    drop(disk.restart());
    data.as_ref().map(number_in).map_err(ToString::to_string)
}

/// The states that may be found, from each operation of the disk on.
type History = Vec<(usize, RangeInclusive<u8>)>;

fn judge(history: &History, point: usize, found: u8) -> Result<(), String> {
    let (_, allowed) = history.iter().rfind(|(from, _)| *from <= point).unwrap();
    if allowed.contains(&found) { Ok(()) } else { Err(format!("state {found} instead of {allowed:?}")) }
}

/// Sets rising states in both ways, and opens the data again after an error.
fn work(disk: &SimDisk, seed: u64, mut last: u8) -> Result<(History, Option<FinalData>), String> {
    let (mut choices, mut history, mut open) =
        (Choices::new(seed), vec![(0, last..=last)], None::<FinalData>);
    let Ok(site) = Site::open(disk, seed, [2 << 10, 12 << 10, 64 << 10][(seed % 3) as usize]) else {
        return Ok((history, None));
    };
    for _ in 0..16 {
        let Some(data) = open.take() else {
            match site.state() {
                Ok(data) => {
                    last = number_in(open.insert(data));
                    judge(&history, usize::MAX, last)?;
                    history.push((disk.trace_len(), last..=last));
                }
                Err(error) if error.is_corruption() || disk.faults_fired() == 0 => {
                    return Err(error.to_string());
                }
                Err(_) => {}
            }
            continue;
        };
        let set = match choices.below(10) {
            0 => continue,
            1 => {
                assert!(data.close().is_ok() || disk.faults_fired() > 0);
                continue;
            }
            2 => FinalData::set,
            _ => FinalData::set_journaled,
        };
        history.push((disk.trace_len(), last..=last + 1));
        if set(&data, &state_of(last + 1)).is_ok() {
            (last, open) = (last + 1, Some(data));
            history.push((disk.trace_len(), last..=last));
        }
        assert!(open.is_some() || disk.faults_fired() > 0);
    }
    Ok((history, open))
}

struct States(u64);

impl Workload for States {
    type State = u8;
    type History = History;
    type Open = Option<FinalData>;

    fn new(seed: u64) -> Self {
        States(seed)
    }

    fn generations(&self) -> u64 {
        3
    }

    fn ends_drawn(&self) -> u64 {
        3
    }

    fn nothing(&self) -> u8 {
        0
    }

    fn run(&self, disk: &SimDisk, generation: u64, found: u8) -> Result<(History, Self::Open), String> {
        work(disk, self.0 * 10 + generation, found)
    }

    fn recover(&self, disk: &SimDisk, seed: u64, _thorough: bool) -> Result<u8, String> {
        recover(disk, seed)
    }

    fn opened(&self, history: &History) -> usize {
        history[1].0
    }

    fn judge(&self, history: &History, point: usize, found: &u8) -> Result<(), String> {
        judge(history, point, *found)
    }

    fn show(&self, history: &History) -> String {
        format!("{history:?}")
    }
}

fn strike(seed: u64) -> Result<u64, String> {
    strike_everywhere(
        seed,
        1,
        |disk| work(disk, seed, 0),
        |disk, (history, _open), _| {
            judge(&history, usize::MAX, recover(&disk.power_fail(CrashStyle::NothingUnsynced, 0), !seed)?)
        },
    )
}

/// Loses the file of a state that was written directly, after journaled ones.
fn lose_the_newest_state(seed: u64) -> Result<u64, String> {
    let disk = SimDisk::new(seed);
    let data = Site::open(&disk, seed, u64::MAX).unwrap().state().unwrap();
    data.set_journaled(&state_of(1)).and_then(|_| data.set_journaled(&state_of(2))).unwrap();
    data.set(&state_of(3)).unwrap();
    let disk = disk.restart();
    disk.remove(&Path::new(STATE).join("state.a")).unwrap();
    recover(&disk, !seed).map_or(Ok(1), |found| Err(format!("state {found} passes for the newest")))
}

/// Loses the journal's record that precedes a direct write.
fn lose_the_revocation(seed: u64) -> Result<u64, String> {
    let disk = SimDisk::new(seed);
    let (_site, data) = with_two_states(&disk);
    data.set(&state_of(3)).unwrap();
    let disk = disk.restart();
    let journal = RecordStream::open_in(sim_env(&disk, 3), JOURNAL, StreamOptions::default()).unwrap();
    journal.truncate_after(journal.next_index() - 2).unwrap();
    match recover(&disk.restart(), !seed)? {
        3 => Ok(1),
        found => Err(format!("state {found} replaces the newest")),
    }
}

#[test]
fn a_replay_keeps_a_state_that_is_newer_than_its_image() {
    lose_the_revocation(1).unwrap();
}

#[test]
fn journaled_states_outlive_any_crash() {
    crash_images::<States>("states with a journal", 100_000);
}

#[test]
fn journaled_states_outlive_any_fault() {
    for seed in 1..=budget("LSFS_JOURNAL_FAULT_SEEDS", 2, 30) {
        assert!(strike(seed).unwrap() > 100);
    }
}

#[test]
fn a_replay_hides_no_damage_behind_an_older_state() {
    lose_the_newest_state(1).unwrap();
}

#[test]
#[ignore = "slow"]
fn each_planted_bug_of_images_is_found() {
    use JournalBug::*;
    let crash: fn(u64) -> Result<u64, String> = crash_everywhere::<States>;
    for (bug, search) in [
        (AcknowledgesImagesEarly, crash),
        (CreatesUnrecorded, crash),
        (PurgesUnsynced, crash),
        (RestoresUnsynced, crash),
        (LeavesNamesUnsynced, crash),
        (IgnoresRefusal, strike),
        (RestoresOverNewer, lose_the_revocation),
        (RevokesNothing, lose_the_newest_state),
    ] {
        bug.plant();
        let found = (1..=20).find_map(|seed| search(seed).err());
        eprintln!("{bug:?}: {:.150}", found.unwrap_or_else(|| panic!("{bug:?} is not found")));
    }
}

/// A new stream with one record, and four states, of which the last two are only in the journal.
fn after_a_kill() -> SimDisk {
    let disk = SimDisk::new(1);
    let site = Site::open(&disk, 1, u64::MAX).unwrap();
    let (data, stream) = (site.state().unwrap(), site.stream().unwrap());
    for number in 1..=4 {
        let set = if number == 2 { FinalData::set } else { FinalData::set_journaled };
        set(&data, &state_of(number)).unwrap();
    }
    stream.append_then(1, b"only in the journal", |_| {}).unwrap();
    while stream.durable_index() == 0 {
        site.env.runtime.run_instead_of_waiting();
    }
    disk.restart()
}

fn after_a_power_failure() -> SimDisk {
    after_a_kill().power_fail(CrashStyle::NothingUnsynced, 0)
}

fn behind(disk: &SimDisk) -> Vec<PathBuf> {
    Journal::streams_behind(&sim_env(&disk.new_process(), 2), JOURNAL.as_ref()).unwrap()
}

#[test]
fn only_a_power_failure_leaves_files_behind() {
    assert!(behind(&after_a_kill()).is_empty());
    let disk = after_a_power_failure();
    assert_eq!(behind(&disk), [STATE, STREAM].map(PathBuf::from));
    assert_eq!(recover(&disk, 3), Ok(4));
    assert!(behind(&disk).is_empty());
}

#[test]
fn a_replay_restores_a_new_directory_but_no_removed_one() {
    let disk = after_a_power_failure();
    disk.remove_dir_all(STATE.as_ref()).unwrap();
    if disk.exists(STREAM.as_ref()) {
        disk.remove_dir_all(STREAM.as_ref()).unwrap();
    }
    assert_eq!(behind(&disk), [PathBuf::from(STREAM)]);
    assert_eq!(Site::open(&disk, 3, u64::MAX).unwrap().stream().unwrap().next_index(), 1);
    assert!(!disk.exists(STATE.as_ref()));
}

#[test]
fn a_replay_brings_no_removed_parent_back() {
    let disk = SimDisk::new(1);
    let site = Site::open(&disk, 1, u64::MAX).unwrap();
    disk.create_dir_all("/site/log".as_ref()).unwrap();
    let _open =
        site.journal.open_stream(site.env.clone(), "/site/log/entries", StreamOptions::default()).unwrap();
    let disk = disk.restart();
    disk.remove_dir_all("/site/log".as_ref()).unwrap();
    assert!(behind(&disk).is_empty());
    Site::open(&disk, 2, u64::MAX).unwrap();
    assert!(!disk.exists("/site/log".as_ref()));
}

#[test]
fn a_replay_after_a_kill_makes_a_new_directory_durable() {
    let disk = SimDisk::new(1);
    let _open = with_two_states(&disk);
    let disk = disk.restart();
    Site::open(&disk, 2, u64::MAX).unwrap().journal.close().unwrap();
    assert_eq!(recover(&disk.power_fail(CrashStyle::NothingUnsynced, 0), 3), Ok(2));
}

#[test]
fn a_record_that_bypasses_the_journal_outlives_a_power_failure_in_a_new_stream() {
    for (bytes, is_blocking, has_failed) in [(1 << 20, false, false), (9, true, false), (9, false, true)] {
        let disk = SimDisk::new(1);
        let site = Site::open(&disk, 1, u64::MAX).unwrap();
        let (stream, record) = (site.stream().unwrap(), vec![7; bytes]);
        if has_failed {
            fail_the_journal(&disk);
        }
        match is_blocking {
            true => stream.append(1, &record),
            false => stream.append_then(1, &record, |_| {}),
        }
        .unwrap();
        while stream.durable_index() == 0 {
            site.env.runtime.run_instead_of_waiting();
        }
        let site = Site::open(&disk.power_fail(CrashStyle::NothingUnsynced, 0), 2, u64::MAX).unwrap();
        assert!(
            site.stream().unwrap().read(0).unwrap().payload == record,
            "{bytes} {is_blocking} {has_failed}"
        );
    }
}

/// Two journaled states, of which the first is in `state.a`.
fn with_two_states(disk: &SimDisk) -> (Site, FinalData) {
    let site = Site::open(disk, 1, u64::MAX).unwrap();
    let data = site.state().unwrap();
    data.set_journaled(&state_of(1)).and_then(|_| data.set_journaled(&state_of(2))).unwrap();
    (site, data)
}

#[test]
fn a_failed_sync_of_an_image_stops_the_data_but_a_failed_open_does_not() {
    // The simulated disk fails no open.
    let dir = tempfile::tempdir().unwrap();
    let env = Env { disk: Env::default().disk.lean().unwrap(), ..sim_env(&SimDisk::new(1), 1) };
    let journal = Journal::open(env.clone(), dir.path().join("journal"), JournalOptions::default()).unwrap();
    let data = journal.open_final_data(env, dir.path().join("state"), FinalDataOptions::default()).unwrap();
    data.set_journaled(&state_of(1)).unwrap();
    let [path, away] = ["state/state.a", "away"].map(|name| dir.path().join(name));
    std::fs::rename(&path, &away).and_then(|()| std::fs::create_dir(&path)).unwrap();
    data.set(&state_of(2)).unwrap_err();
    std::fs::remove_dir(&path).and_then(|()| std::fs::rename(&away, &path)).unwrap();
    data.set(&state_of(2)).unwrap();

    let disk = SimDisk::new(1);
    let (_site, data) = with_two_states(&disk);
    disk.inject(DiskFault::nth(0, "state.a", FaultKind::SyncError));
    data.set(&state_of(4)).unwrap_err();
    assert!(matches!(data.set(&state_of(4)), Err(lsfs::Error::Poisoned { .. })));
}

#[test]
fn a_creation_is_behind_if_only_its_second_header_is_on_the_disk() {
    let disk = SimDisk::new(1);
    let data = Site::open(&disk, 1, u64::MAX).unwrap().state().unwrap();
    disk.start_trace();
    data.set_journaled(&state_of(1)).unwrap();
    let trace = disk.stop_trace();
    let has_header = |disk: &SimDisk| {
        disk.contents(&Path::new(STATE).join("state.b"))
            .is_some_and(|bytes| bytes.iter().any(|byte| *byte != 0))
    };
    let mut kills = (0..trace.len()).map(|point| {
        let mut images = trace.images();
        images.seek(point);
        images.killed(0)
    });
    let disk = kills
        .find(|disk| {
            assert!(behind(disk).is_empty());
            has_header(disk)
        })
        .unwrap();
    disk.zero_sector(&Path::new(STATE).join("state.a"), 0).unwrap();
    assert_eq!(behind(&disk), [PathBuf::from(STATE)]);
    assert_eq!(recover(&disk, 3), Ok(0));
}

/// Opens the stream and appends a record. Then the power fails, and the journal loses the first record of that open.
fn without_the_first_image(disk: &SimDisk) -> Site {
    let site = Site::open(disk, 2, u64::MAX).unwrap();
    let stream = site.stream().unwrap();
    let index = stream.append_then(1, b"acknowledged", |_| {}).unwrap();
    while stream.durable_index() <= index {
        site.env.runtime.run_instead_of_waiting();
    }
    let disk = disk.power_fail(CrashStyle::NothingUnsynced, 0);
    let journal = RecordStream::open_in(sim_env(&disk, 3), JOURNAL, StreamOptions::default()).unwrap();
    assert_eq!(journal.read(journal.first_index()).unwrap().type_code, 2);
    journal.purge_before(journal.first_index() + 1).unwrap();
    Site::open(&disk.restart(), 4, u64::MAX).unwrap()
}

#[test]
fn patches_outlive_the_manifest_of_their_open() {
    for is_closed in [false, true] {
        let disk = SimDisk::new(1);
        let stream = Site::open(&disk, 1, u64::MAX).unwrap().stream().unwrap();
        stream.append(1, b"first").unwrap();
        if is_closed {
            stream.close().unwrap();
        }
        let site = without_the_first_image(&disk.restart());
        assert!(site.stream().is_err_and(|error| error.is_corruption()), "closed: {is_closed}");
        repair::plan(&site.env, Path::new(STREAM), RepairMode::Keep).unwrap().apply().unwrap();
        assert_eq!(site.stream().unwrap().read(1).unwrap().payload, b"acknowledged");
    }
}

/// Fails the next durable write. That is the journal's, since images go into the page cache.
fn fail_the_journal(disk: &SimDisk) {
    disk.inject(DiskFault::nth(0, "", FaultKind::SyncError).only(OpKind::Write));
}

fn assert_that_a_lost_header_is_damage(disk: &SimDisk) {
    let disk = disk.power_fail(CrashStyle::NothingUnsynced, 0);
    disk.zero_sector(&Path::new(STATE).join("state.a"), 0).unwrap();
    assert!(Site::open(&disk, 9, u64::MAX).unwrap().state().is_err_and(|error| error.is_corruption()));
}

#[test]
fn a_failed_journal_hides_no_damage_behind_an_older_state() {
    for set in [FinalData::set, FinalData::set_journaled] {
        let disk = SimDisk::new(1);
        let (site, data) = with_two_states(&disk);
        fail_the_journal(&disk);
        set(&data, &state_of(3)).unwrap();
        assert!(!site.journal.is_working());
        assert_that_a_lost_header_is_damage(&disk);

        // After a start, images count again.
        let disk = disk.restart();
        let data = Site::open(&disk, 2, u64::MAX).unwrap().state().unwrap();
        data.set_journaled(&state_of(4)).unwrap();
        let disk = disk.power_fail(CrashStyle::NothingUnsynced, 0);
        assert_eq!((behind(&disk), recover(&disk, 3)), (vec![PathBuf::from(STATE)], Ok(4)));
    }
}

#[test]
fn a_full_journal_hides_no_damage_behind_an_older_state() {
    let disk = SimDisk::new(1);
    let (site, data) = with_two_states(&disk);
    let filler = site.journal.open_final_data(site.env.clone(), "/site/filler", FinalDataOptions::default());
    let filler = filler.unwrap();
    filler.set_journaled(b"first").unwrap();
    disk.set_capacity(disk.used_bytes());
    while site.journal.is_working() {
        filler.set_journaled(&[7; 3000]).unwrap();
    }
    assert!(disk.exists("/site/journal/images-revoked".as_ref()));
    data.set(&state_of(3)).unwrap();
    disk.set_capacity(1 << 30);
    assert_that_a_lost_header_is_damage(&disk);

    // The next write-back empties the journal, which then takes images again.
    while !site.journal.is_working() {
        site.env.runtime.sleep(JournalOptions::default().write_back_after);
        site.env.runtime.run_instead_of_waiting();
    }
    data.set_journaled(&state_of(4)).unwrap();
    let disk = disk.power_fail(CrashStyle::NothingUnsynced, 0);
    assert_eq!((behind(&disk), recover(&disk, 3)), (vec![PathBuf::from(STATE)], Ok(4)));
}

#[test]
fn a_direct_write_is_refused_until_the_images_are_revoked() {
    let disk = SimDisk::new(1);
    let (site, data) = with_two_states(&disk);
    fail_the_journal(&disk);
    disk.inject(DiskFault::nth(0, "images-revoked", FaultKind::Eio).forever());
    let error = data.set(&state_of(3)).unwrap_err();
    assert!(error.to_string().contains("images-revoked"), "{error}");
    drop(data);
    assert!(site.state().is_err());

    disk.clear_faults();
    let data = site.state().unwrap();
    assert_eq!(number_in(&data), 2);
    data.set(&state_of(3)).unwrap();
    assert_that_a_lost_header_is_damage(&disk);
}

#[test]
fn open_data_goes_on_without_a_closed_journal() {
    let disk = SimDisk::new(1);
    let site = Site::open(&disk, 1, u64::MAX).unwrap();
    let data = site.state().unwrap();
    site.journal.close().unwrap();
    data.set_journaled(&state_of(1)).and_then(|_| data.set(&state_of(2))).unwrap();
    assert_eq!(recover(&disk.power_fail(CrashStyle::NothingUnsynced, 0), 3), Ok(2));
}

#[test]
fn a_failed_journal_brings_no_removed_file_back() {
    let disk = SimDisk::new(1);
    let (site, data) = with_two_states(&disk);
    let stream = site.stream().unwrap();
    fail_the_journal(&disk);
    drop(data);
    assert!(!site.journal.is_working());
    disk.remove_dir_all(STATE.as_ref()).and_then(|()| disk.create_dir_all(STATE.as_ref())).unwrap();
    stream.append(1, b"expires").unwrap();
    stream.rotate().and_then(|()| stream.purge_before(1)).unwrap();
    let disk = disk.restart();
    assert_eq!((behind(&disk), recover(&disk, 3)), (Vec::new(), Ok(0)));
}

#[test]
fn replayed_images_are_revoked_if_the_journal_cannot_be_purged() {
    let disk = SimDisk::new(1);
    let (site, _data) = with_two_states(&disk);
    let _stream = site.stream().unwrap();
    let disk = disk.restart();
    disk.inject(DiskFault::nth(0, "stream/manifest.a", FaultKind::Eio).forever());
    let data = Site::open(&disk, 2, u64::MAX).unwrap().state().unwrap();
    assert!(disk.faults_fired() > 0);
    data.set(&state_of(3)).unwrap();
    assert_that_a_lost_header_is_damage(&disk);
}

#[test]
fn a_small_segment_grows_for_a_record_that_does_not_fit() {
    for bytes in [9_000, 100_000, 1 << 20] {
        let disk = SimDisk::new(1);
        let stream = Site::open(&disk, 1, u64::MAX).unwrap().stream().unwrap();
        stream.append(1, b"first").unwrap();
        assert_eq!(stream.stats().live_bytes + stream.stats().ready_bytes, 16 << 10);
        stream.append(1, &vec![7; bytes]).unwrap();
        // This writes a manifest with the new length.
        stream.purge_before(1).unwrap();
        let disk = disk.power_fail(CrashStyle::NothingUnsynced, 0);
        let stream = Site::open(&disk, 2, u64::MAX).unwrap().stream().unwrap();
        assert_eq!((stream.read(1).unwrap().payload.len(), stream.segments()[0].base_index), (bytes, 0));
    }
}

#[test]
fn fuzz_journal_images() {
    thread_local!(static SOUND: SimDisk = after_a_power_failure());
    fn target(input: &[u8]) {
        let disk = SOUND.with(|sound| sound.power_fail(CrashStyle::NothingUnsynced, 0));
        RecordStream::open_in(sim_env(&disk, 4), JOURNAL, StreamOptions::default())
            .unwrap()
            .append(2, input)
            .unwrap();
        let _refused_or_verified = Site::open(&disk, 5, u64::MAX).map(|site| (site.state(), site.stream()));
        assert!(disk.paths().iter().all(|path| path.starts_with("/site")));
    }
    let journal = SOUND.with(|sound| Reader::open_in(sim_env(sound, 2), JOURNAL)).unwrap();
    let records = journal.bounds().unwrap().map(|index| journal.read(index).unwrap());
    let seeds: Vec<Vec<u8>> =
        records.filter(|record| record.type_code == 2).map(|record| record.payload).collect();
    // Random changes seldom hit the names and lengths.
    for (at, bit) in (0..36).flat_map(|at| [(at, 1), (at, 128)]) {
        let mut input = seeds[1].clone();
        input[at] ^= bit;
        target(&input);
    }
    fuzz_checksummed(&seeds, |_| {}, target);
}

fn golden() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/journal-2")
}

#[test]
fn the_golden_images_are_replayed_on_a_real_disk() {
    let (copy, env) = (tempfile::tempdir().unwrap(), Env::default());
    let [journal, state, stream] = [JOURNAL, STATE, STREAM].map(|dir| {
        let to = copy.path().join(&dir[1..]);
        std::fs::create_dir_all(&to).unwrap();
        for file in std::fs::read_dir(golden().join(&dir[1..])).unwrap().map(Result::unwrap) {
            std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
        to
    });
    assert_eq!(Journal::streams_behind(&env, &journal).unwrap(), [state.clone(), stream.clone()]);
    Journal::open(env, journal, JournalOptions::default()).unwrap().close().unwrap();
    assert!(*FinalData::read(state).unwrap().unwrap().bytes == state_of(4));
    assert_eq!(Reader::open(stream).unwrap().read(0).unwrap().payload, b"only in the journal");
}

#[test]
#[ignore = "writes the golden journal with images if it is missing: once for a new layout"]
fn write_the_golden_images() {
    if !golden().exists() {
        after_a_power_failure().export(&golden()).unwrap();
    }
}
