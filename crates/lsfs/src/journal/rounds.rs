//! A round makes the open buffers of many streams durable with one sync.
//!
//! One task runs all rounds of a light load. A round takes a limited number of bytes, and wakes the next task for the rest. So
//! several cores fill the page cache, also while the device writes, and the rounds share the group commit of the journal's stream.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::task::Waker;

use super::core::{Core, lock};
use super::patch::{self, PATCH};
use super::planted::JournalBug;
use crate::error::Result;
use crate::stream::writer::{Committer, StreamWriter};
use lsfs_io::Step;

/// The most rounds that run at once.
const TASKS: usize = 8;
/// A patch counts as this much more than its size, since a replay takes time for each.
const PATCH_COST_BYTES: usize = 512;

type NamedStream = (Arc<str>, Arc<StreamWriter>);

/// The streams that wait for a round, and the tasks that run them.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    waiting: Mutex<VecDeque<(Arc<str>, Weak<StreamWriter>)>>,
    tasks: OnceLock<Vec<Waker>>,
}

impl Rounds {
    pub(super) fn start(core: &Arc<Core>) -> Result<()> {
        let spawn = |task: usize| {
            let (weak, mut head) = (Arc::downgrade(core), Vec::new());
            let step = move || weak.upgrade().map_or(Step::Idle, |core| run_round(&core, task, &mut head));
            core.spawn("lsfs-journal", Box::new(step))
        };
        let tasks = (0..TASKS).map(spawn).collect::<Result<_>>()?;
        core.rounds.tasks.get_or_init(|| tasks);
        Ok(())
    }

    /// Queues a stream. If it is the first, returns the waker that begins its round.
    pub(super) fn enqueue(&self, name: Arc<str>, writer: Weak<StreamWriter>) -> Option<&Waker> {
        let mut waiting = lock(&self.waiting);
        waiting.push_back((name, writer));
        self.tasks.get()?.first().filter(|_| waiting.len() == 1)
    }

    /// The first streams, until they have so many bytes to write, and whether others are left.
    fn dequeue(&self, enough_bytes: usize) -> (Vec<NamedStream>, bool) {
        let (mut streams, mut bytes) = (Vec::new(), 0);
        while bytes < enough_bytes {
            let Some((name, writer)) = lock(&self.waiting).pop_front() else { return (streams, false) };
            if let Some(writer) = writer.upgrade() {
                bytes += writer.pending_bytes();
                streams.push((name, writer));
            }
        }
        (streams, !lock(&self.waiting).is_empty())
    }
}

fn run_round(core: &Core, task: usize, head: &mut Vec<u8>) -> Step {
    let rounds = &core.rounds;
    let (streams, has_more) = rounds.dequeue(core.large_bytes().max(1));
    if has_more && let Some(tasks) = rounds.tasks.get() {
        tasks[(task + 1) % TASKS].wake_by_ref();
    }
    if streams.is_empty() {
        return Step::Idle;
    }
    let (mut flushes, mut bytes, mut journaled) = (Vec::with_capacity(streams.len()), 0, Ok(()));
    for (name, writer) in &streams {
        let Some(flush) = writer.begin_round() else { continue };
        if writer.needs_listing() {
            core.add_debt(name, writer);
        }
        let blocks = flush.batch.bytes().chunks(writer.options.block_bytes);
        let parts = patch::encode(head, name, flush.carried_bytes, blocks);
        journaled = journaled.and_then(|()| core.stream.append_buffered_vectored(PATCH, &parts).map(drop));
        bytes += parts.iter().fold(PATCH_COST_BYTES, |bytes, part| bytes + part.len()) as u64;
        flushes.push((writer, flush));
    }
    if bytes > 0 && !JournalBug::AcknowledgesEarly.is_planted() {
        journaled = journaled.and_then(|()| core.stream.sync());
    }
    if let Err(error) = &journaled {
        core.refuse(error);
    }
    for (writer, flush) in flushes {
        writer.acknowledge(flush, journaled.is_ok());
    }
    streams.iter().for_each(|(_, writer)| writer.end_round());
    core.count_held(bytes);
    // The task that was woken for them may be waiting for the device.
    if (task > 0 || has_more) && !lock(&rounds.waiting).is_empty() { Step::Again } else { Step::Idle }
}
