//! One loop for all Raft groups of a thread.
//!
//! Proposals, messages, finished writes and deadlines mark a group as dirty. The loop runs after the thread's other ready tasks, and gives
//! each dirty group a turn. So what many groups send leaves in one write to each link, and what they append shares one sync.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use proglog_wire::threads::lock;
use tokio::runtime::{self, Handle};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender, WeakUnboundedSender};
use tokio::time::{Instant, sleep_until};

/// The loop yields to the thread's other tasks after so many turns, or so many bytes.
const TURNS_MAX: usize = 256;
pub(crate) const TURN_BYTES: usize = 4 << 20;

type GroupRef = Weak<dyn Driven>;

pub(crate) trait Driven: Send + Sync {
    /// Does the work that is due. It must neither block nor panic.
    fn turn(self: Arc<Self>, now: Instant) -> TurnOutcome;
}

#[derive(Default)]
pub(crate) struct TurnOutcome {
    /// A time at which the group needs a turn, beside those that it has named before.
    pub(crate) deadline: Option<Instant>,
    /// What it has written and applied.
    pub(crate) bytes: usize,
}

/// The loops of a node. Each ends with its last group.
#[derive(Default)]
pub(crate) struct Drivers(Mutex<Vec<(runtime::Id, WeakUnboundedSender<GroupRef>)>>);

impl Drivers {
    /// Adds a group to the loop of the calling thread.
    pub(crate) fn register(&self, group: GroupRef) -> DirtyFlag {
        let (mut drivers, here) = (lock(&self.0), Handle::current().id());
        let running = drivers.iter().find(|(id, _)| *id == here).and_then(|(_, queue)| queue.upgrade());
        let queue = running.filter(|queue| !queue.is_closed()).unwrap_or_else(|| {
            let (queue, dirty) = mpsc::unbounded_channel();
            tokio::spawn(drive(dirty));
            drivers.retain(|(id, _)| *id != here);
            drivers.push((here, queue.downgrade()));
            queue
        });
        DirtyFlag { is_set: AtomicBool::new(false), group, queue }
    }
}

/// Asks for a group's turn, from any thread and under any lock. It keeps the group in the queue at most once.
pub(crate) struct DirtyFlag {
    is_set: AtomicBool,
    group: GroupRef,
    queue: UnboundedSender<GroupRef>,
}

impl DirtyFlag {
    pub(crate) fn set(&self) {
        if !self.is_set.swap(true, Ordering::SeqCst) {
            let _thread_has_ended = self.queue.send(self.group.clone());
        }
    }

    /// Must be called before a turn looks at anything.
    pub(crate) fn clear(&self) {
        self.is_set.store(false, Ordering::SeqCst);
    }

    pub(crate) fn has_driver(&self) -> bool {
        !self.queue.is_closed()
    }
}

async fn drive(mut dirty: UnboundedReceiver<GroupRef>) {
    let mut deadlines = BTreeMap::<Instant, Vec<GroupRef>>::new();
    let (mut alarm, mut due) = (pin!(sleep_until(Instant::now())), Vec::new());
    let (mut turns, mut bytes) = (0, 0);
    loop {
        tokio::select! {
            biased;
            count = dirty.recv_many(&mut due, usize::MAX) => if count == 0 { return },
            () = &mut alarm, if !deadlines.is_empty() => {}
        }
        let mut now = Instant::now();
        while let Some(expired) = deadlines.first_entry().filter(|first| *first.key() <= now) {
            due.extend(expired.remove());
        }
        for group in due.drain(..) {
            let outcome = group.upgrade().map(|group| group.turn(now)).unwrap_or_default();
            if let Some(deadline) = outcome.deadline {
                deadlines.entry(deadline).or_default().push(group);
            }
            (turns, bytes) = (turns + 1, bytes + outcome.bytes);
            if turns >= TURNS_MAX || bytes >= TURN_BYTES {
                tokio::task::yield_now().await;
                (now, turns, bytes) = (Instant::now(), 0, 0);
            }
        }
        if let Some(first) = deadlines.keys().next().filter(|first| **first != alarm.deadline()) {
            alarm.as_mut().reset(*first);
        }
    }
}
