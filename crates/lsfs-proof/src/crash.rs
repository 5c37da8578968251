//! A driver that crashes a recorded workload at every operation.
//!
//! A seeded workload runs on the simulated disk and is recorded. For each operation of the recording, the driver makes
//! the disks that a power failure at that operation could leave, with unsynced writes lost, torn or reordered in every
//! style. It also makes the disk that remains when the process is killed and power stays on. The driver opens each disk
//! and compares its contents with what had been acknowledged. Then the next generation of the workload starts on one of
//! these disks. Its opening is recorded, too, so that crashes also hit recovery.
//!
//! To crash anything that stores bytes, implement [`Workload`] and call [`crash_images`].

use lsfs::io::{CrashStyle, SimDisk};

use crate::{Choices, budget, setting};

/// A program that is crashed: what it does, and what a crash may leave of it.
pub trait Workload {
    /// The contents of a disk, as a user sees them.
    type State: Clone + PartialEq;
    /// What was acknowledged to a generation, and after which operation of the recording.
    type History;
    /// What is open at the end of a generation. It is dropped after its process was killed.
    type Open;

    /// The workload of this seed.
    fn new(seed: u64) -> Self;

    /// Number of generations. Each continues on what a crash of the one before has left.
    fn generations(&self) -> u64;

    /// Number of ways to end that are drawn at random for each operation; 0 for all of them.
    fn ends_drawn(&self) -> u64 {
        0
    }

    /// The state of an empty disk.
    fn nothing(&self) -> Self::State;

    /// Runs a generation on a disk that holds `found`. Returns an error if the engine does what a correct one never
    /// does.
    fn run(
        &self,
        disk: &SimDisk,
        generation: u64,
        found: Self::State,
    ) -> Result<(Self::History, Self::Open), String>;

    /// Opens the disk that a crash has left, with randomness from `seed`, and reads everything. With `thorough`, it
    /// reads in every way there is. The disk's process has ended on return.
    fn recover(&self, disk: &SimDisk, seed: u64, thorough: bool) -> Result<Self::State, String>;

    /// The operation of the recording after which the generation's first opening had returned.
    fn opened(&self, history: &Self::History) -> usize;

    /// Whether `found` may be the state after a crash during operation `point`.
    fn judge(&self, history: &Self::History, point: usize, found: &Self::State) -> Result<(), String>;

    /// The history as text, for messages.
    fn show(&self, history: &Self::History) -> String;
}

/// How a generation ends.
#[derive(Clone, Copy, Debug)]
enum End {
    PowerFailure(CrashStyle),
    Kill,
}

impl End {
    /// Whether the next generation should continue on the disk that this end leaves.
    fn leaves_a_mess(self) -> bool {
        match self {
            End::PowerFailure(style) => style.is_random() || style == CrashStyle::OnlyHeaderSector,
            End::Kill => true,
        }
    }
}

/// Crashes the workload of this seed at every operation; returns the number of disks that were checked.
///
/// # Errors
/// The first broken promise.
pub fn crash_everywhere<W: Workload>(seed: u64) -> Result<u64, String> {
    let workload = W::new(seed);
    let mut images = 0;
    let mut disk = SimDisk::new(seed);
    let mut state = workload.nothing();
    // What a killed process leaves is not durable before it has been opened. Until then, the histories of earlier
    // generations count, too.
    let mut killed: Vec<(W::History, usize)> = Vec::new();
    for generation in 0..workload.generations() {
        disk.start_trace();
        let (history, open) = workload
            .run(&disk, generation, state)
            .map_err(|problem| format!("seed {seed}, generation {generation}, running: {problem}"))?;
        let trace = disk.stop_trace();
        drop(disk.restart());
        drop(open);
        let mut crash_images = trace.images();
        let mut choices = Choices::new(seed ^ (generation << 32));
        let next_start = choices.below(trace.len() as u64 + 1) as usize;
        let mut next = None;
        loop {
            let point = crash_images.crash_point();
            let styles: &[CrashStyle] =
                if crash_images.unsynced() == 0 { &CrashStyle::ALL[..1] } else { &CrashStyle::ALL };
            let mut ends: Vec<End> =
                styles.iter().map(|&style| End::PowerFailure(style)).chain([End::Kill]).collect();
            if workload.ends_drawn() > 0 {
                let drawn =
                    (0..workload.ends_drawn()).map(|_| ends[choices.below(ends.len() as u64) as usize]);
                ends = drawn.collect();
            }
            for end in ends {
                let draw = choices.next();
                let image = || match end {
                    End::PowerFailure(style) => crash_images.image(style, draw),
                    End::Kill => crash_images.killed(draw),
                };
                let found = look(&workload, &image(), end, draw, images % 8 == 0).and_then(|found| {
                    let judged = workload.judge(&history, point, &found);
                    let is_opening = point < workload.opened(&history);
                    let admitted_before =
                        || killed.iter().any(|(before, at)| workload.judge(before, *at, &found).is_ok());
                    judged.or_else(
                        |problem| if is_opening && admitted_before() { Ok(()) } else { Err(problem) },
                    )?;
                    Ok(found)
                });
                let found = found.map_err(|problem| {
                    let (operation, history) = (trace.describe(point), workload.show(&history));
                    format!(
                        "seed {seed}, generation {generation}, {operation}, {end:?}: {problem}\n{history}"
                    )
                })?;
                images += 1;
                let goes_on = point >= next_start && next.is_none() && end.leaves_a_mess();
                if goes_on && choices.below(3) == 0 {
                    next = Some((image(), found, point, end));
                }
            }
            if !crash_images.advance() {
                break;
            }
        }
        let Some((image, found, point, end)) = next else { return Ok(images) };
        (disk, state) = (image, found);
        if point >= workload.opened(&history) || !matches!(end, End::Kill) {
            killed.clear();
        }
        if matches!(end, End::Kill) {
            killed.push((history, point));
        }
    }
    Ok(images)
}

fn look<W: Workload>(
    workload: &W,
    disk: &SimDisk,
    end: End,
    seed: u64,
    thorough: bool,
) -> Result<W::State, String> {
    let found = workload.recover(disk, seed, thorough)?;
    if matches!(end, End::Kill) {
        // The first opening has returned what it found in the page cache, so that must be on the medium by now.
        let later = disk.power_fail(CrashStyle::NothingUnsynced, 0);
        let left = workload
            .recover(&later, !seed, false)
            .map_err(|problem| format!("opened, then power failed: {problem}"))?;
        if left != found {
            return Err("opened, then power failed: not what the first opening returned".to_string());
        }
    }
    Ok(found)
}

/// Crashes workloads with rising seeds until `wanted` disks were checked, or a thousand in the quick tier. Panics at the
/// first broken promise.
///
/// `LSFS_CRASH_IMAGES` replaces `wanted`, `LSFS_CRASH_SEED` the first seed.
pub fn crash_images<W: Workload>(what: &str, wanted: u64) {
    let (first_seed, wanted) = (setting("LSFS_CRASH_SEED", 1), budget("LSFS_CRASH_IMAGES", 1_000, wanted));
    rising_seeds(&format!("crash images of {what}"), first_seed, wanted, |seed, _missing| {
        crash_everywhere::<W>(seed).unwrap_or_else(|finding| panic!("{what}: {finding}"))
    });
}

/// Calls `check` with rising seeds until it has checked `wanted` disks. It gets the seed and the number that is still
/// missing, and returns how many it has checked.
pub fn rising_seeds(what: &str, first_seed: u64, wanted: u64, check: impl Fn(u64, u64) -> u64) {
    let (mut images, mut seed) = (0, first_seed);
    while images < wanted {
        images += check(seed, wanted - images);
        seed += 1;
    }
    eprintln!("{images} {what}, seeds {first_seed}..{seed}");
}
