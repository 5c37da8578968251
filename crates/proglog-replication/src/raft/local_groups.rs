//! The replicated logs of this node, for other nodes that ask about them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use proglog_wire::threads::{blocking, lock};
use serde::{Deserialize, Serialize};

use super::driver::Drivers;
use super::liveness::pings::Pings;
use super::recovery::ledger::Ledger;
use super::recovery::losses::{Cause, Loss, Losses};
use super::recovery::promise::Trust;
use super::recovery::standing::{Detail, Standing, Standings};
use super::service::LocalGroup;
use super::throttle::Throttles;
use super::transport::request_kind::RequestKind;
use super::transport::wire::Malformed;
use crate::cluster::{Answers, Frame, Peers, Reply};

/// All logs of a node that take part in a cluster, by their numbers.
#[derive(Default)]
pub struct LocalGroups {
    groups: Mutex<BTreeMap<u64, Arc<dyn LocalGroup>>>,
    /// How logs stood when they could not be opened.
    waiting: Mutex<BTreeMap<u64, Standing>>,
    /// What logs do when they are opened next.
    orders: Mutex<BTreeMap<u64, Order>>,
    /// Who campaigns first when they are.
    preferred_leaders: Mutex<BTreeMap<u64, u64>>,
    pub(super) drivers: Drivers,
    #[doc(hidden)]
    pub ledger: Arc<Ledger>,
    #[doc(hidden)]
    pub losses: Losses,
    #[doc(hidden)]
    pub pings: Arc<Pings>,
    #[doc(hidden)]
    pub throttles: Arc<Throttles>,
}

impl LocalGroups {
    /// Reads the promises and losses in the directory of a node.
    #[doc(hidden)]
    pub fn open(env: &lsfs::Env, dir: &Path) -> lsfs::Result<LocalGroups> {
        Ok(LocalGroups {
            ledger: Arc::new(Ledger::open(env, dir)?),
            losses: Losses::open(env, dir)?,
            ..LocalGroups::default()
        })
    }

    /// Closes their files, once all logs are stopped.
    #[doc(hidden)]
    pub fn close(&self) -> lsfs::Result<()> {
        self.ledger.close()
    }

    pub(super) fn add(&self, number: u64, group: Arc<dyn LocalGroup>) {
        lock(&self.groups).insert(number, group);
    }

    pub(super) fn remove(&self, number: u64) {
        lock(&self.groups).remove(&number);
    }

    /// Forgets all about logs whose files are removed. It can wait for the disk.
    ///
    /// `is_gone` runs without a lock. It reads the metadata, whose lock comes before all of these.
    #[doc(hidden)]
    pub fn forget(&self, is_gone: impl Fn(u64) -> bool) {
        let mut known = Vec::from_iter(lock(&self.waiting).keys().copied());
        known.extend(lock(&self.preferred_leaders).keys());
        for number in known.into_iter().filter(|number| is_gone(*number)) {
            self.end_waiting(number);
            self.take_preferred_leader(number);
        }
        self.ledger.forget(is_gone, |env, group, term| self.losses.drop_remains(env, group, term, true));
    }

    /// Lists the losses that the ledger suspects, for logs that run without replication and so never read it. They note no
    /// offsets either, so a loss usually begins at 0. A node that has had peers keeps its marks for them.
    #[doc(hidden)]
    pub fn report_suspected_losses(
        &self,
        env: &lsfs::Env,
        is_wanted: impl Fn(u64) -> bool,
    ) -> lsfs::Result<()> {
        if !self.ledger.ticks().is_empty() {
            return Ok(());
        }
        for group in self.ledger.groups().into_iter().filter(|group| is_wanted(*group)) {
            let promise = self.ledger.promise(group);
            if promise.get().trust == Trust::Blind {
                self.losses.note(Loss::new(env, group, Cause::Damage, promise.get().next_offset, None))?;
                promise.change(|promised| promised.trust = Trust::Unsure);
            }
        }
        Ok(())
    }

    pub(super) async fn note(self: &Arc<Self>, loss: Loss) -> lsfs::Result<()> {
        let groups = Arc::clone(self);
        blocking(move || groups.losses.note(loss)).await
    }

    pub(super) fn note_waiting(&self, number: u64, standing: Standing) {
        lock(&self.waiting).insert(number, standing);
    }

    pub(super) fn end_waiting(&self, number: u64) {
        lock(&self.waiting).remove(&number);
    }

    /// Asks all replicas of a log, including the local one, what they hold.
    #[doc(hidden)]
    pub async fn standings(&self, peers: &Peers, number: u64) -> Standings {
        let own = self.standing(number).await;
        Standings::ask(peers, &self.pings, number, Detail::Offsets, own).await
    }

    /// How a log stands here, whether it runs or not.
    #[doc(hidden)]
    pub async fn standing(&self, number: u64) -> Option<Standing> {
        self.standing_with(number, Detail::Offsets).await
    }

    async fn standing_with(&self, number: u64, detail: Detail) -> Option<Standing> {
        let (waiting, group) =
            (lock(&self.waiting).get(&number).cloned(), lock(&self.groups).get(&number).cloned());
        match waiting {
            None => group?.standing(detail).await,
            waiting => waiting,
        }
    }

    #[doc(hidden)]
    pub fn order(&self, number: u64, order: Order) {
        lock(&self.orders).insert(number, order);
    }

    #[doc(hidden)]
    pub fn take_order(&self, number: u64) -> Option<Order> {
        lock(&self.orders).remove(&number)
    }

    /// Lets `node` campaign first when this log is opened next, so that no transfer has to follow the election.
    #[doc(hidden)]
    pub fn prefer_leader(&self, number: u64, node: u64) {
        lock(&self.preferred_leaders).insert(number, node);
    }

    pub(super) fn take_preferred_leader(&self, number: u64) -> Option<u64> {
        lock(&self.preferred_leaders).remove(&number)
    }

    /// Answers the questions of one connection.
    #[doc(hidden)]
    pub fn session(self: &Arc<Self>) -> Session {
        Session { groups: Arc::clone(self) }
    }
}

/// What one connection asks of the logs.
pub struct Session {
    groups: Arc<LocalGroups>,
}

impl Answers for Session {
    fn note_transit(&mut self, time: Duration) {
        self.groups.pings.busy().note_transit(time);
    }

    fn take<'a>(&'a mut self, question: Frame, reply: Reply) -> BoxFuture<'a, ()> {
        let (code, number) = (question.kind, question.group);
        let kind = RequestKind::from_code(code);
        let group = lock(&self.groups.groups).get(&number).cloned();
        let body = question.into_body();
        match (kind, group) {
            (Some(RequestKind::Ping), _) => {
                warn_if_malformed(
                    code,
                    number,
                    self.groups.pings.hear(body).map(|answer| reply.send(answer)),
                );
            }
            (Some(RequestKind::Busy), _) => {
                warn_if_malformed(code, number, self.groups.pings.hear_busy(body))
            }
            (Some(RequestKind::Standing), _) => {
                let (groups, detail) = (Arc::clone(&self.groups), Detail::decode(&body));
                tokio::spawn(async move {
                    if let Some(standing) = groups.standing_with(number, detail).await {
                        reply.send(Bytes::from(serde_json::to_vec(&standing).expect("it has only numbers")));
                    }
                });
            }
            // A log that is not here gives no answer.
            (_, None) => {}
            (Some(kind), Some(group)) if kind.is_step() => {
                warn_if_malformed(code, number, group.step(kind, body, reply));
            }
            (_, Some(group)) => {
                tokio::spawn(async move {
                    let answered = group.answer(kind, body).await;
                    let answered = answered.map(|answer| answer.map(|answer| reply.send(answer)).is_some());
                    warn_if_malformed(code, number, answered.map(drop));
                });
            }
        }
        std::future::ready(()).boxed()
    }
}

fn warn_if_malformed(kind: u8, group: u64, taken: Result<(), Malformed>) {
    if let Err(error) = taken {
        tracing::warn!(kind, group, %error, "another node asks what nobody understands");
    }
}

/// The word of an operator that a replica goes on with what it has.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Order {
    /// From this offset on, there may have been other records or more.
    pub may_lose_from: Option<u64>,
    /// The offsets before this one were given out, and are not used again.
    pub next_offset: u64,
    pub term: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_lock_is_held_while_the_metadata_says_which_logs_are_gone() {
        let groups = LocalGroups::default();
        for number in [1, 2] {
            groups.note_waiting(number, Standing::default());
            groups.prefer_leader(number, 7);
            groups.ledger.promise(number);
        }
        groups.forget(|number| {
            assert!(groups.waiting.try_lock().is_ok() && groups.preferred_leaders.try_lock().is_ok());
            groups.ledger.ticks();
            number == 1
        });
        assert_eq!(Vec::from_iter(lock(&groups.waiting).keys().copied()), [2]);
        assert_eq!([1, 2].map(|number| groups.take_preferred_leader(number)), [None, Some(7)]);
    }
}
