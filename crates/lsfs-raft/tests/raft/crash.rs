//! Power failures during everything a Raft log does.
//!
//! A seeded workload of terms, votes, appends, replacements, deletions, purges and snapshots runs on the simulated disk
//! and is recorded. For every operation of the recording the disk is made that a machine would find if power failed
//! during it; the log is opened there and compared with what had been acknowledged. What was called in order is there in
//! order: a vote only with every entry appended before it.
//!
//! The long run: `LSFS_RAFT_CRASH_IMAGES=1000000 cargo xtask test full crash::`. A failure prints its seed;
//! `LSFS_RAFT_CRASH_SEED=n` starts there.

use lsfs::io::{CrashStyle, SimDisk, Trace};
use lsfs_proof::{Choices, budget, rising_seeds, setting, sim_env};

use crate::support::workload::{self, Call, Model, Run};
use crate::support::{open_log, with_journal};

const DIR: &str = "/raft";

fn run(disk: &SimDisk, seed: u64, generation: u64, model: Model) -> (Vec<Call>, Trace) {
    disk.start_trace();
    let log = open_log(disk, seed * 31 + generation, DIR).unwrap();
    let end = disk.trace_len();
    let opened =
        Call { name: "open".to_string(), start: 0, end, before: model.clone(), after: model.clone() };
    let mut run = Run::new(disk, log, model, seed, generation);
    run.calls.push(opened);
    for _ in 0..14 {
        run.step().unwrap();
    }
    let trace = disk.stop_trace();
    // What the log still wants to write goes to a disk that nobody looks at.
    drop(disk.restart());
    (run.calls, trace)
}

/// Opens what a crash left and reads all of it.
fn recover(image: &SimDisk, seed: u64) -> Result<Model, String> {
    let opened = open_log(image, seed, DIR);
    let log = opened.map_err(|error| format!("open: {error}"))?;
    let mut model = workload::read(&log)?;
    model.all_durable();
    drop(image.restart());
    Ok(model)
}

fn judge(calls: &[Call], point: usize, found: &Model) -> Result<(), String> {
    let under_way = calls.iter().find(|call| (call.start..call.end).contains(&point));
    match under_way {
        Some(call) => call.admits_during(found),
        None => calls.iter().rfind(|call| call.end <= point).expect("the open is a call").admits_after(found),
    }
}

/// A process is killed, the next one opens the log and reads it, then power fails: what it has read is still there.
///
/// What a killed process wrote may be in the page cache only. Whoever reads it relies on it from then on.
#[test]
fn what_was_read_after_a_kill_survives_a_power_failure() {
    let wanted = budget("LSFS_RAFT_CRASH_IMAGES", 1_000, 12_000) / 4;
    rising_seeds("kills", setting("LSFS_RAFT_CRASH_SEED", 1), wanted, |seed, _missing| {
        let mut images = 0;
        let disk = SimDisk::new(seed);
        let (_calls, trace) = run(&disk, seed, 0, Model::empty());
        let (mut kills, mut choices) = (trace.images(), Choices::new(seed));
        loop {
            let killed = kills.killed(choices.next());
            let style = CrashStyle::ALL[choices.below(CrashStyle::ALL.len() as u64) as usize];
            let context =
                || format!("seed {seed}, killed at {}, then {style:?}", trace.describe(kills.crash_point()));
            let fail = |problem: String| -> ! { panic!("{}: {problem}", context()) };
            let log =
                open_log(&killed, choices.next(), DIR).unwrap_or_else(|error| fail(format!("open: {error}")));
            let found = workload::read(&log).unwrap_or_else(|problem| fail(problem));
            let without_power = killed.power_fail(style, choices.next());
            drop(killed.restart());
            drop(log);
            let log = open_log(&without_power, choices.next(), DIR)
                .unwrap_or_else(|error| fail(format!("open again: {error}")));
            let found_again = workload::read(&log).unwrap_or_else(|problem| fail(problem));
            if found_again != found {
                fail(format!("read {found:?}\nthen {found_again:?}"));
            }
            drop(without_power.restart());
            images += 1;
            if !kills.advance() {
                return images;
            }
        }
    });
}

/// An operator may look at what a kill has left, and repair it, before the node has opened it again.
#[test]
fn what_a_kill_leaves_does_not_look_like_damage() {
    let wanted = budget("LSFS_RAFT_CRASH_IMAGES", 1_000, 12_000) / 4;
    rising_seeds("kills", setting("LSFS_RAFT_CRASH_SEED", 1), wanted, |seed, _missing| {
        let (calls, trace) = run(&SimDisk::new(seed), seed, 0, Model::empty());
        let (mut kills, mut choices, mut images) = (trace.images(), Choices::new(seed), 0);
        while kills.advance() {
            // Before that, there is no log yet.
            if kills.crash_point() < calls[0].end {
                continue;
            }
            let env = sim_env(&kills.killed(choices.next()), seed);
            let unknown = lsfs_raft::inspect(&env, DIR.as_ref()).map(|info| info.unknown_term);
            let doubt = lsfs_raft::repair(&env, DIR).map(|repair| repair.state_is_doubtful);
            assert!(
                matches!((&unknown, &doubt), (Ok(None), Ok(false))),
                "seed {seed}, killed at {}: {unknown:?}, {doubt:?}",
                trace.describe(kills.crash_point())
            );
            images += 1;
        }
        images
    });
}

#[test]
fn no_crash_loses_or_reorders_what_was_acknowledged() {
    let wanted = budget("LSFS_RAFT_CRASH_IMAGES", 1_000, 12_000);
    rising_seeds("crash images", setting("LSFS_RAFT_CRASH_SEED", 1), wanted, |seed, _| {
        crash_everywhere(seed)
    });
}

#[test]
fn no_crash_loses_or_reorders_what_a_journal_has_acknowledged() {
    with_journal(no_crash_loses_or_reorders_what_was_acknowledged);
}

#[test]
fn a_kill_leaves_a_log_with_a_journal_whole() {
    with_journal(what_was_read_after_a_kill_survives_a_power_failure);
    with_journal(what_a_kill_leaves_does_not_look_like_damage);
}

fn crash_everywhere(seed: u64) -> u64 {
    let mut images = 0;
    let mut disk = SimDisk::new(seed);
    let mut model = Model::empty();
    for generation in 0..4 {
        let (calls, trace) = run(&disk, seed, generation, model.clone());
        let mut crash_images = trace.images();
        let mut choices = Choices::new(seed ^ (generation << 32));
        let next_start = choices.below(trace.len() as u64 + 1) as usize;
        let mut next = None;
        loop {
            let point = crash_images.crash_point();
            // Every point, in styles drawn anew for each.
            let count = if crash_images.unsynced() == 0 { 1 } else { 3 };
            for _ in 0..count {
                let style = CrashStyle::ALL[choices.below(CrashStyle::ALL.len() as u64) as usize];
                let image = crash_images.image(style, choices.next());
                let original = image.power_fail(CrashStyle::EverythingUnsynced, 0);
                let context = |problem: String| {
                    let at = trace.describe(point);
                    let calls: Vec<_> = calls
                        .iter()
                        .map(|call| format!("{}..{} {}", call.start, call.end, call.name))
                        .collect();
                    let calls = calls.join("\n");
                    format!("seed {seed}, generation {generation}, {at}, style {style:?}: {problem}\n{calls}")
                };
                let found = recover(&image, choices.next());
                let found = found.unwrap_or_else(|problem| panic!("{}", context(problem)));
                judge(&calls, point, &found).unwrap_or_else(|problem| panic!("{}", context(problem)));
                images += 1;
                if point >= next_start && next.is_none() && choices.below(3) == 0 {
                    next = Some((original, found));
                }
            }
            if !crash_images.advance() {
                break;
            }
        }
        let Some((image, found)) = next else { return images };
        (disk, model) = (image, found);
    }
    images
}
