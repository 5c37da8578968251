//! Streams that share a journal on a lean disk, under crashes, faults and damage.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lsfs::io::{
    AlignedBuf, CrashStyle, Disk, DiskFault, FaultKind, OpenMode, SimDisk, SimRuntime, WriteSync,
};
use lsfs::{Env, Journal, JournalBug, JournalOptions, Reader, RecordStream, SpacePolicy, StreamOptions};
use lsfs_proof::{Choices, Workload, budget, crash_everywhere, crash_images, sim_env, strike_everywhere};

use crate::fuzz::fuzz_checksummed;

const JOURNAL: &str = "/site/journal";
const STREAMS: [&str; 2] = ["/site/a", "/site/deep/b"];

/// The type codes of each stream's records. A code decides the payload.
type Codes = [Vec<u64>; 2];

fn payload(code: u64) -> Vec<u8> {
    let length = [10, 60, 200, 200, 700, 1500, 5000][(code % 7) as usize];
    code.to_le_bytes().into_iter().cycle().take(length).collect()
}

struct Site {
    env: Env,
    work: SimRuntime,
    journal: Journal,
    is_damaged: bool,
    segment_bytes: u64,
    /// Whether streams are opened through the journal, or join it afterwards.
    has_images: bool,
}

impl Site {
    fn open(disk: &SimDisk, seed: u64) -> lsfs::Result<Site> {
        let mut options = JournalOptions::default();
        (options.large_bytes, options.write_back_bytes) = (5 << 10, 20 << 10);
        Site::with_options(disk, seed, options)
    }

    fn with_options(disk: &SimDisk, seed: u64, options: JournalOptions) -> lsfs::Result<Site> {
        let work = SimRuntime::with_inline_percent(seed, 0);
        let env = Env { disk: disk.lean().unwrap(), runtime: Arc::new(work.clone()) };
        let mut is_damaged = false;
        let journal = Journal::open_reporting(env.clone(), JOURNAL, options, || {
            is_damaged = true;
            Ok(())
        })?;
        Ok(Site { journal, is_damaged, env, work, segment_bytes: 16 << 10, has_images: false })
    }

    /// With images, the first segment has room to grow.
    fn with_images(self, has_images: bool) -> Site {
        if has_images { Site { has_images, segment_bytes: 24 << 10, ..self } } else { self }
    }

    fn stream(&self, number: usize) -> lsfs::Result<RecordStream> {
        let options = StreamOptions {
            block_bytes: 1024,
            in_flight_bytes: 8 << 10,
            segment_bytes: self.segment_bytes,
            space: SpacePolicy::Allocate,
            ..StreamOptions::default()
        };
        if self.has_images {
            return self.journal.open_stream(self.env.clone(), STREAMS[number], options);
        }
        self.journal.restore(STREAMS[number].as_ref())?;
        let stream = RecordStream::open_in(self.env.clone(), STREAMS[number], options)?;
        self.journal.add(&stream).map(|()| stream)
    }
}

fn codes_of(stream: &RecordStream) -> lsfs::Result<Vec<u64>> {
    let (mut cursor, mut codes) = (stream.iter(..), Vec::new());
    while let Some(record) = cursor.next_record()? {
        assert!(*record.payload == payload(record.type_code), "record {} has other bytes", record.index);
        codes.push(record.type_code);
    }
    Ok(codes)
}

fn recover(disk: &SimDisk, seed: u64) -> Result<Codes, String> {
    let read = || -> lsfs::Result<Codes> {
        let site = Site::open(disk, seed)?.with_images(seed.is_multiple_of(2));
        if site.is_damaged {
            return Err(lsfs::Error::corrupt(JOURNAL.as_ref(), 0, None, "the open has reported damage"));
        }
        let streams = [site.stream(0)?, site.stream(1)?];
        let codes = [codes_of(&streams[0])?, codes_of(&streams[1])?];
        drop(disk.restart());
        Ok(codes)
    };
    read().map_err(|error| error.to_string())
}

/// What was appended to each stream, and how much of that was acknowledged.
#[derive(Clone, Debug, Default)]
struct Told {
    sent: Codes,
    acknowledged: [usize; 2],
}

impl Told {
    fn allows(&self, number: usize, found: &[u64]) -> Result<(), String> {
        let is_right = self.sent[number].starts_with(found) && found.len() >= self.acknowledged[number];
        if is_right { Ok(()) } else { Err(format!("stream {number} has {found:?} after {self:?}")) }
    }

    fn judge(&self, found: &Codes) -> Result<(), String> {
        self.allows(0, &found[0]).and(self.allows(1, &found[1]))
    }
}

/// What was told, from each operation of the disk on.
#[derive(Clone)]
struct History {
    disk: SimDisk,
    first_op: u64,
    told: Arc<Mutex<Vec<(usize, Told)>>>,
}

impl History {
    fn new(disk: &SimDisk, sent: Codes) -> History {
        let told = Told { acknowledged: sent.each_ref().map(Vec::len), sent };
        History { disk: disk.clone(), first_op: disk.op_count(), told: Arc::new(Mutex::new(vec![(0, told)])) }
    }

    fn at(&self, point: usize) -> Told {
        self.told.lock().unwrap().iter().rfind(|(from, _)| *from <= point).unwrap().1.clone()
    }

    fn now(&self) -> usize {
        (self.disk.op_count() - self.first_op) as usize
    }

    fn note(&self, change: impl FnOnce(&mut Told)) {
        let mut told = self.at(usize::MAX);
        change(&mut told);
        self.told.lock().unwrap().push((self.now(), told));
    }

    fn acknowledge(&self, number: usize, index: u64) {
        self.note(|told| told.acknowledged[number] = told.acknowledged[number].max(index as usize + 1));
    }
}

/// Does something to a stream, and returns whether it stays open.
fn act(
    site: &Site,
    stream: &RecordStream,
    number: usize,
    history: &History,
    choices: &mut Choices,
) -> lsfs::Result<bool> {
    let (what, code) = (choices.below(24), choices.below(1_000_000));
    if what < 19 {
        history.note(|told| told.sent[number].push(code));
    }
    match what {
        0..=15 => {
            let history = history.clone();
            let done = move |index: lsfs::Result<u64>| {
                index.into_iter().for_each(|index| history.acknowledge(number, index))
            };
            stream.append_then(code, &payload(code), done)?;
        }
        16..=18 => history.acknowledge(number, stream.append(code, &payload(code))?),
        19 | 20 if stream.next_index() > 3 => {
            site.work.run_outstanding();
            let kept = stream.next_index().saturating_sub(1 + code % 3).max(1) as usize;
            history.note(|told| told.acknowledged[number] = told.acknowledged[number].min(kept));
            stream.truncate_after(kept as u64 - 1)?;
            history.note(|told| told.sent[number].truncate(kept));
        }
        21 => stream.rotate()?,
        22 => return Ok(false),
        _ => site.work.advance(Duration::from_secs(31)),
    }
    if choices.below(3) > 0 {
        site.work.run_outstanding();
    }
    Ok(true)
}

/// Works on the streams, and opens each again after an error. Returns when both were first open, and what is open.
fn work(site: &Site, history: &History, seed: u64) -> Result<(usize, [Option<RecordStream>; 2]), String> {
    let (mut choices, mut streams, mut opened) = (Choices::new(seed), [None, None], 0);
    for step in 0..40 {
        let number = if step < 2 { step } else { choices.below(2) as usize };
        match streams[number].take() {
            Some(stream) => {
                let stays = act(site, &stream, number, history, &mut choices);
                assert!(stays.is_ok() || history.disk.faults_fired() > 0, "{stays:?}");
                streams[number] = stays.unwrap_or(false).then_some(stream);
            }
            None => match site.stream(number).and_then(|stream| Ok((codes_of(&stream)?, stream))) {
                Ok((found, stream)) => {
                    history.at(usize::MAX).allows(number, &found)?;
                    history
                        .note(|told| (told.acknowledged[number], told.sent[number]) = (found.len(), found));
                    streams[number] = Some(stream);
                }
                Err(error) if error.is_corruption() || history.disk.faults_fired() == 0 => {
                    return Err(error.to_string());
                }
                Err(_) => {}
            },
        }
        opened = if step < 2 { history.now() } else { opened };
    }
    Ok((opened, streams))
}

struct Shared<const HAS_IMAGES: bool = false>(u64);

impl<const HAS_IMAGES: bool> Workload for Shared<HAS_IMAGES> {
    type State = Codes;
    type History = (History, usize);
    type Open = (Site, [Option<RecordStream>; 2]);

    fn new(seed: u64) -> Self {
        Shared(seed)
    }

    fn generations(&self) -> u64 {
        3
    }

    fn ends_drawn(&self) -> u64 {
        2
    }

    fn nothing(&self) -> Codes {
        Codes::default()
    }

    fn run(
        &self,
        disk: &SimDisk,
        generation: u64,
        found: Codes,
    ) -> Result<(Self::History, Self::Open), String> {
        let (history, seed) = (History::new(disk, found), self.0 * 10 + generation);
        let site = Site::open(disk, seed).map_err(|error| error.to_string())?.with_images(HAS_IMAGES);
        let (opened, streams) = work(&site, &history, seed)?;
        Ok(((history, opened), (site, streams)))
    }

    fn recover(&self, disk: &SimDisk, seed: u64, _thorough: bool) -> Result<Codes, String> {
        recover(disk, seed)
    }

    fn opened(&self, (_, opened): &Self::History) -> usize {
        *opened
    }

    fn judge(&self, (history, _): &Self::History, point: usize, found: &Codes) -> Result<(), String> {
        history.at(point).judge(found)
    }

    fn show(&self, (history, _): &Self::History) -> String {
        format!("at last: {:?}", history.at(usize::MAX))
    }
}

fn strike(seed: u64, has_images: bool) -> Result<u64, String> {
    let workload = |disk: &SimDisk| {
        let history = History::new(disk, Codes::default());
        let site = Site::open(disk, seed).ok().map(|site| site.with_images(has_images));
        let streams = site.as_ref().map(|site| work(site, &history, seed)).transpose()?;
        Ok((history.at(usize::MAX), site, streams))
    };
    strike_everywhere(seed, 1, workload, |disk, (told, ..), _| {
        told.judge(&recover(&disk.power_fail(CrashStyle::NothingUnsynced, 0), !seed)?)
    })
}

#[test]
fn what_a_journal_has_acknowledged_outlives_any_crash() {
    crash_images::<Shared>("streams with a journal", 100_000);
}

/// With this seed, a crash leaves only the first segment of a stream, which is then opened through the journal.
#[test]
fn the_segment_of_an_interrupted_creation_does_not_come_back() {
    crash_everywhere::<Shared>(7).unwrap();
}

#[test]
fn what_a_journal_has_acknowledged_outlives_any_fault() {
    for seed in 1..=budget("LSFS_JOURNAL_FAULT_SEEDS", 1, 30) {
        assert!(strike(seed, false).unwrap() > 100);
    }
}

#[test]
fn streams_that_a_journal_has_opened_outlive_any_crash() {
    crash_images::<Shared<true>>("streams with images", 100_000);
}

#[test]
fn streams_that_a_journal_has_opened_outlive_any_fault() {
    for seed in 1..=budget("LSFS_JOURNAL_FAULT_SEEDS", 1, 30) {
        assert!(strike(seed, true).unwrap() > 100);
    }
}

#[test]
#[ignore = "slow"]
fn each_planted_bug_of_the_journal_is_found() {
    use JournalBug::*;
    for bug in [
        AcknowledgesEarly,
        PurgesUnsynced,
        ChangesUnsynced,
        ForgetsFailedSync,
        ReplaysOldEpochs,
        ReplaysOverNewer,
        ReplaysUnsynced,
    ] {
        bug.plant();
        let search = |seed| {
            if bug == ForgetsFailedSync { strike(seed, false) } else { crash_everywhere::<Shared>(seed) }
        };
        let (seed, finding) = (1..=20)
            .find_map(|seed| Some((seed, search(seed).err()?)))
            .unwrap_or_else(|| panic!("{bug:?} is not found"));
        eprintln!("{bug:?}: seed {seed}: {finding:.150}");
    }
}

/// Three rounds for both streams, which nothing has written back.
fn after_three_rounds(disk: &SimDisk) -> Codes {
    let site = Site::open(disk, 1).unwrap();
    let (streams, codes) =
        ([0, 1].map(|number| site.stream(number).unwrap()), [vec![2, 5, 0], vec![4, 1, 3]]);
    for (round, (a, b)) in (0..).zip(codes[0].iter().zip(&codes[1])) {
        let pending =
            [(0, *a), (1, *b)].map(|(at, code)| streams[at].append_async(code, &payload(code)).unwrap());
        site.work.run_outstanding();
        assert_eq!(pending.map(|pending| pending.wait().unwrap()), [round; 2]);
    }
    assert_eq!((site.journal.stats().appended_records, site.journal.stats().writes), (6, 3));
    drop(disk.restart());
    codes
}

#[test]
fn a_backlog_is_split_into_rounds_that_are_all_durable() {
    let (disk, options) = (SimDisk::new(1), StreamOptions { block_bytes: 1024, ..StreamOptions::default() });
    let open = |site: &Site| -> Vec<RecordStream> {
        let path = |number| format!("/site/stream-{number}");
        let open =
            |number| site.journal.open_stream(site.env.clone(), path(number), options.clone()).unwrap();
        (0..60).map(open).collect()
    };
    let mut roomy = JournalOptions::default();
    roomy.large_bytes = 5 << 10;
    let site = Site::with_options(&disk, 1, roomy).unwrap();
    let streams = open(&site);
    site.work.run_outstanding();
    let writes = site.journal.stats().writes;
    let pending = Vec::from_iter(streams.iter().map(|stream| stream.append_async(1, &payload(1)).unwrap()));
    site.work.run_outstanding();
    assert!(pending.into_iter().all(|pending| pending.wait().unwrap() == 0));
    assert_eq!(site.journal.stats().writes - writes, 12, "five blocks make a round");

    let site = Site::open(&disk.power_fail(CrashStyle::NothingUnsynced, 0), 2).unwrap();
    assert!(open(&site).iter().all(|stream| codes_of(stream).unwrap() == [1]));
}

/// With real threads, since a simulated runtime ends one round before it begins the next.
#[test]
fn what_rounds_acknowledge_at_once_outlives_a_failed_sync_and_a_power_failure() {
    let open = |disk: &SimDisk| {
        let (env, mut options) =
            (Env { disk: disk.lean().unwrap(), ..Env::default() }, JournalOptions::default());
        (options.large_bytes, options.write_back_bytes) = (5 << 10, 64 << 10);
        let journal = Journal::open(env.clone(), JOURNAL, options).unwrap();
        let options =
            StreamOptions { block_bytes: 1024, in_flight_bytes: 8 << 10, ..StreamOptions::default() };
        let open =
            |number| journal.open_stream(env.clone(), format!("/site/{number}"), options.clone()).unwrap();
        (Vec::from_iter((0..20).map(open)), journal)
    };
    for seed in 0..40 {
        let (disk, mut acknowledged) = (SimDisk::new(seed), [0; 20]);
        let (streams, _journal) = open(&disk);
        disk.inject(DiskFault::nth(seed, ".seg", FaultKind::SyncError));
        for _ in 0..=seed / 2 {
            let pending = Vec::from_iter(streams.iter().map(|stream| stream.append_async(4, &payload(4))));
            for (pending, count) in pending.into_iter().zip(&mut acknowledged) {
                *count += usize::from(pending.and_then(|pending| pending.wait()).is_ok());
            }
        }
        assert!(acknowledged.iter().filter(|count| **count as u64 <= seed / 2).count() <= 1, "seed {seed}");
        let (streams, _journal) = open(&disk.power_fail(CrashStyle::NothingUnsynced, seed));
        for (stream, count) in streams.iter().zip(acknowledged) {
            assert!(codes_of(stream).unwrap().len() >= count, "seed {seed}");
        }
    }
}

/// The stream's failed sync may lose the header and the length that the write-back is about to sync.
#[test]
fn a_new_segment_outlives_a_failed_sync_during_its_write_back() {
    let open = |disk: &SimDisk| {
        let env = Env { disk: disk.lean().unwrap(), ..Env::default() };
        let journal = Journal::open(env.clone(), JOURNAL, JournalOptions::default()).unwrap();
        let options = StreamOptions { block_bytes: 1024, ..StreamOptions::default() };
        (journal.open_stream(env, STREAMS[0], options), journal)
    };
    for seed in 0..100 {
        let disk = SimDisk::new(seed);
        let (Ok(stream), journal) = open(&disk) else { panic!("seed {seed}") };
        stream.append_async(4, &payload(4)).unwrap().wait().unwrap();
        disk.inject(DiskFault::nth(0, "a/00000000000000000000.seg", FaultKind::SyncError));
        let first_op = disk.op_count();
        std::thread::scope(|scope| {
            let write_back = scope.spawn(|| journal.close());
            while disk.op_count() < first_op + seed % 10 && !write_back.is_finished() {
                std::hint::spin_loop();
            }
            let _may_fail = stream.append(1, &payload(1));
        });
        let (stream, _journal) = open(&disk.power_fail(CrashStyle::NothingUnsynced, seed));
        let codes = stream.and_then(|stream| codes_of(&stream));
        assert!(codes.as_ref().is_ok_and(|codes| codes.starts_with(&[4])), "seed {seed}: {codes:?}");
    }
}

fn after_a_power_failure() -> (SimDisk, Codes) {
    let disk = SimDisk::new(1);
    let codes = after_three_rounds(&disk);
    (disk.power_fail(CrashStyle::NothingUnsynced, 0), codes)
}

fn behind(disk: &SimDisk) -> Vec<PathBuf> {
    Journal::streams_behind(&sim_env(&disk.new_process(), 2), JOURNAL.as_ref()).unwrap()
}

#[test]
fn only_a_power_failure_leaves_streams_behind() {
    let killed = SimDisk::new(1);
    after_three_rounds(&killed);
    assert!(behind(&killed).is_empty());
    assert_eq!(
        Reader::open_in(sim_env(&killed.new_process(), 2), STREAMS[0]).unwrap().bounds().unwrap(),
        0..3
    );

    let (disk, codes) = after_a_power_failure();
    assert_eq!(behind(&disk), STREAMS.map(PathBuf::from));
    assert_eq!(recover(&disk, 3).unwrap(), codes);
    assert!(behind(&disk).is_empty());
}

#[test]
fn a_stream_that_is_made_anew_gets_nothing_of_the_old_one() {
    let (disk, [_, kept]) = after_a_power_failure();
    disk.remove_dir_all(STREAMS[0].as_ref()).unwrap();
    let new = RecordStream::open_in(sim_env(&disk, 7), STREAMS[0], StreamOptions::default()).unwrap();
    let disk = disk.restart();
    drop(new);
    assert_eq!(recover(&disk, 3).unwrap(), [Vec::new(), kept]);
}

#[test]
fn a_segment_that_has_grown_is_whole_after_a_power_failure() {
    let disk = SimDisk::new(1);
    let site = Site { segment_bytes: 4 << 20, ..Site::open(&disk, 1).unwrap() };
    let stream = site.stream(0).unwrap();
    for count in 1..=120 {
        stream.append_then(5, &payload(5), |_| {}).unwrap();
        site.work.run_outstanding();
        assert_eq!(recover(&disk.power_fail(CrashStyle::NothingUnsynced, 0), 9).unwrap()[0].len(), count);
    }
    assert!(stream.stats().live_bytes > 128 << 10 && stream.segments().len() == 1);
}

/// The sector has all bytes of the journal's last write, so the replay finds nothing to change in its block.
#[test]
fn a_segment_that_ends_with_one_sector_of_a_later_write_keeps_that_block() {
    let (disk, path) = (SimDisk::new(1), Path::new(STREAMS[0]).join("00000000000000000000.seg"));
    let site = Site::open(&disk, 1).unwrap().with_images(true);
    let stream = site.stream(0).unwrap();
    let used = || disk.contents(&path).unwrap().chunks(1024).rposition(|block| block[0] != 0).unwrap();
    let mut count = 0;
    while used() < 16 {
        stream.append_then(1, &payload(1), |_| {}).unwrap();
        site.work.run_outstanding();
        count += 1;
    }
    let failed = disk.power_fail(CrashStyle::NothingUnsynced, 0);
    stream.append(0, &payload(0)).unwrap();
    let sector = &disk.contents(&path).unwrap()[16 << 10..][..512];
    let file = failed.open_cached(&path, OpenMode::Write, 512).unwrap();
    file.set_len(16 << 10).unwrap();
    let mut aligned = AlignedBuf::zeroed(512);
    aligned.copy_from_slice(sector);
    file.write_all_at(&aligned, 16 << 10, WriteSync::Durable).unwrap();
    assert!(recover(&failed, 2).unwrap()[0].len() >= count);
}

#[test]
fn a_damaged_journal_opens_and_gives_no_wrong_record() {
    let (sound, sent) = after_a_power_failure();
    for path in sound.paths().into_iter().filter(|path| path.starts_with(JOURNAL)) {
        let used = sound.contents(&path).unwrap().iter().rposition(|byte| *byte != 0).unwrap_or(0);
        for at in (0..used).step_by(97).map(Some).chain([None]) {
            let disk = sound.power_fail(CrashStyle::NothingUnsynced, 0);
            at.map_or_else(|| disk.remove(&path), |at| disk.flip_bit(&path, at as u64 * 8)).unwrap();
            let site = Site::open(&disk, 5).unwrap_or_else(|error| panic!("{path:?} at {at:?}: {error}"));
            for (number, sent) in sent.iter().enumerate() {
                match site.stream(number).and_then(|stream| codes_of(&stream)) {
                    Ok(found) => assert!(sent.starts_with(&found), "{path:?} at {at:?}"),
                    Err(error) => assert!(error.is_corruption(), "{path:?} at {at:?}: {error}"),
                }
            }
        }
    }
}

#[test]
fn damage_that_only_a_deferred_replay_meets_is_left_for_the_next_open_to_report() {
    for is_damaged in [false, true] {
        let (disk, sent) = after_a_power_failure();
        let segment_in = |dir| {
            let is_segment =
                |path: &PathBuf| path.starts_with(dir) && path.extension().unwrap_or_default() == "seg";
            disk.paths().into_iter().find(is_segment).unwrap()
        };
        disk.inject(DiskFault::nth(0, segment_in(STREAMS[0]).to_str().unwrap(), FaultKind::Enospc).forever());
        let site = Site::open(&disk, 5).unwrap();
        assert!(!site.is_damaged && site.stream(0).is_err());
        disk.clear_faults();
        if !is_damaged {
            assert_eq!(codes_of(&site.stream(0).unwrap()).unwrap(), sent[0]);
            continue;
        }
        let (journal, first) = (segment_in(JOURNAL), payload(sent[0][0]));
        let at = disk.contents(&journal).unwrap().windows(first.len()).position(|bytes| bytes == first);
        disk.flip_bit(&journal, at.unwrap() as u64 * 8).unwrap();
        assert!(site.stream(0).unwrap_err().is_corruption());
        assert_eq!(codes_of(&site.stream(1).unwrap()).unwrap(), sent[1]);
        assert!(site.journal.close().is_err());
        assert!(Site::open(&disk.restart(), 6).unwrap().is_damaged);
    }
}

#[test]
fn a_journal_that_has_lost_only_purged_records_opens_and_closes() {
    let disk = SimDisk::new(1);
    let stream = RecordStream::open_in(sim_env(&disk, 1), JOURNAL, StreamOptions::default()).unwrap();
    stream.purge_before(stream.append(1, b"written back").unwrap() + 1).unwrap();
    let disk = disk.power_fail(CrashStyle::NothingUnsynced, 0);
    disk.remove(&Path::new(JOURNAL).join("00000000000000000000.seg")).unwrap();
    for seed in [2, 3] {
        Site::open(&disk, seed).unwrap().journal.close().unwrap();
    }
}

#[test]
fn fuzz_journal_records() {
    thread_local!(static SOUND: SimDisk = after_a_power_failure().0);
    fn target(input: &[u8]) {
        let disk = SOUND.with(|sound| sound.power_fail(CrashStyle::NothingUnsynced, 0));
        RecordStream::open_in(sim_env(&disk, 4), JOURNAL, StreamOptions::default())
            .unwrap()
            .append(1, input)
            .unwrap();
        let _refused_or_verified = recover(&disk, 5);
        assert!(disk.paths().iter().all(|path| path.starts_with("/site")));
    }
    let journal = SOUND.with(|sound| Reader::open_in(sim_env(sound, 2), JOURNAL)).unwrap();
    let seeds: Vec<Vec<u8>> = (0..6).map(|index| journal.read(index).unwrap().payload).collect();
    fuzz_checksummed(&seeds, |_| {}, target);
}

fn golden() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/journal-1")
}

#[test]
fn the_golden_journal_is_replayed_on_a_real_disk() {
    let (copy, env) = (tempfile::tempdir().unwrap(), Env::default());
    let [journal, a, b] = [JOURNAL, STREAMS[0], STREAMS[1]].map(|dir| {
        let to = copy.path().join(&dir[1..]);
        std::fs::create_dir_all(&to).unwrap();
        for file in std::fs::read_dir(golden().join(&dir[1..])).unwrap().map(Result::unwrap) {
            std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
        to
    });
    assert_eq!(Journal::streams_behind(&env, &journal).unwrap(), [a.clone(), b.clone()]);
    Journal::open(env, journal, JournalOptions::default()).unwrap().close().unwrap();
    let found =
        [a, b].map(|dir| codes_of(&RecordStream::open(dir, StreamOptions::default()).unwrap()).unwrap());
    assert_eq!(found, [[2, 5, 0], [4, 1, 3]]);
}

#[test]
#[ignore = "writes the golden journal if it is missing: once for a new layout"]
fn write_the_golden_journal() {
    if !golden().exists() {
        after_a_power_failure().0.export(&golden()).unwrap();
    }
}
