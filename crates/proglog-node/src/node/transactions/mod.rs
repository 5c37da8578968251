//! Coordinates transactions on the leader of the meta log. docs/design/0029-transactions.md has the reasons.
//!
//! **Invariants.** Every change is in the meta log before its answer. An outcome that is not known is never called a failure.

mod enlisting;
mod markers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use proglog_wire::threads::lock;
use tokio::time::{Instant, timeout_at};

use super::clock::now_ms;
use super::layout::META_GROUP;
use super::replicas::Replicas;
use super::routing::Router;
use super::rpc::TransactionRpc;
use super::rpc::messages::Question;
use crate::meta::{
    Changed, Claim, Holder, MetaError, MetaLog, MetaState, Offsets, Phase, Place, Step, TRANSACTION_LEVEL,
    Transaction, TransactionChange, TransactionFault,
};

/// The longest timeout of a transaction. It is Flink's default.
pub const TRANSACTION_MS_MAX: i32 = 60 * 60 * 1000;
/// A request waits this long for markers.
const MARK_TIME: Duration = Duration::from_secs(1);
/// Evictions of ids are logged once in this time.
const WARN_EVERY: Duration = Duration::from_secs(60);

pub struct Transactions {
    pub(super) replicas: Arc<Replicas>,
    router: Arc<Router>,
    pub(super) meta: Arc<MetaLog>,
    /// For each open transaction, by its number: when the newest connection began that has added to it.
    pub(super) connections: Mutex<BTreeMap<u64, Instant>>,
    /// How many this node has aborted because their time was over, and because the coordinator did not know them.
    pub timed_out: AtomicU64,
    pub orphaned: AtomicU64,
    eviction_logged_at: Mutex<Option<Instant>>,
}

impl Transactions {
    pub(super) fn new(replicas: &Arc<Replicas>, router: &Arc<Router>) -> Transactions {
        let (connections, timed_out, orphaned, eviction_logged_at) = Default::default();
        let (replicas, router, meta) = (Arc::clone(replicas), Arc::clone(router), Arc::clone(&replicas.meta));
        Transactions { replicas, router, meta, connections, timed_out, orphaned, eviction_logged_at }
    }

    /// Whether all nodes know transactions.
    pub fn check_level(&self) -> Result<(), TransactionFault> {
        if self.meta.read(MetaState::level) < TRANSACTION_LEVEL {
            Err(TransactionFault::Level)
        } else {
            Ok(())
        }
    }

    /// Makes sure that this node coordinates now, and knows all that was written.
    pub async fn confirm(&self) -> Result<(), TransactionFault> {
        self.meta.group().confirm_lead().await.map_err(|_| TransactionFault::Elsewhere)
    }

    fn look<T>(&self, id: &str, look: impl FnOnce(&Transaction) -> T) -> Result<T, TransactionFault> {
        self.meta.read(|state| state.transactions().get(id).map(look)).ok_or(TransactionFault::Unknown)
    }

    pub(super) async fn write(&self, id: &str, step: Step) -> Changed {
        self.check_level()?;
        let change = TransactionChange { id: id.to_string(), now_ms: now_ms(&self.replicas.env), step };
        self.meta.change_here(&change).await.map_err(|error| match error {
            MetaError::NoLeader => TransactionFault::Elsewhere,
            _ => TransactionFault::Unavailable,
        })?
    }

    /// The same, but it waits a moment for the transaction before: clients pause for longer when they are told of that.
    async fn write_in_turn(&self, id: &str, step: Step) -> Changed {
        match self.write(id, step.clone()).await {
            Err(TransactionFault::Busy) => self.wait_until_closed(id).await?,
            changed => return changed,
        }
        self.write(id, step).await
    }

    async fn wait_until_closed(&self, id: &str) -> Result<(), TransactionFault> {
        let (mut progress, deadline) = (self.meta.group().progress(), Instant::now() + MARK_TIME);
        while self.look(id, Transaction::marker)?.is_some() {
            timeout_at(deadline, progress.changed())
                .await
                .ok()
                .and_then(Result::ok)
                .ok_or(TransactionFault::Busy)?;
        }
        Ok(())
    }

    /// Fences whoever had the id, and returns when that one's transaction has ended.
    pub async fn init(
        self: &Arc<Self>,
        id: &str,
        timeout_ms: i32,
        expected: Option<Holder>,
    ) -> Result<Holder, TransactionFault> {
        let now_ms = now_ms(&self.replicas.env);
        let reached_ms = self.replicas.membership.clock.reached_ms().unwrap_or(now_ms);
        let evicted = self.meta.read(|state| state.evictions_for(id, now_ms, reached_ms))?;
        let (holder, _) = self.write(id, Step::Init { timeout_ms, expected }).await?;
        if let Some((used_ms, oldest)) = evicted.first() {
            self.log_eviction(oldest, (now_ms - used_ms) / 1000, id);
        }
        self.finish(id).await;
        self.wait_until_closed(id).await.map(|()| holder)
    }

    fn log_eviction(&self, evicted: &str, idle_seconds: i64, new: &str) {
        let mut logged_at = lock(&self.eviction_logged_at);
        if logged_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            *logged_at = Some(Instant::now());
            tracing::warn!(
                evicted,
                idle_seconds,
                new,
                "the table of transactional ids is full, so new ids evict the least recently used ones, whose producers must \
                 restart; let applications reuse their ids (logged once a minute)"
            );
        }
    }

    /// Adds to a transaction for a client whose connection began at a time.
    pub async fn add(
        &self,
        id: &str,
        holder: Holder,
        partitions: BTreeSet<Place>,
        group: Option<String>,
        connected_at: Instant,
    ) -> Result<(), TransactionFault> {
        let (_, number) = self.write_in_turn(id, Step::Add { holder, partitions, group }).await?;
        lock(&self.connections)
            .entry(number)
            .and_modify(|newest| *newest = connected_at.max(*newest))
            .or_insert(connected_at);
        Ok(())
    }

    /// Whether a newer connection has added to the open transaction. What comes over this one may be meant for the one before.
    pub fn is_overtaken(&self, id: &str, holder: Holder, connected_at: Instant) -> bool {
        let open =
            self.look(id, |one| (one.phase == Phase::Open && one.holder == holder).then_some(one.number));
        open.ok().flatten().is_some_and(|number| lock(&self.connections).get(&number) > Some(&connected_at))
    }

    /// Keeps the offsets of a group until the transaction is decided. It `adds` the group, or must have it.
    pub async fn commit_offsets(
        &self,
        id: &str,
        holder: Holder,
        (group, claim): (&str, Option<Claim>),
        offsets: Offsets,
        adds: bool,
    ) -> Result<(), TransactionFault> {
        self.write_in_turn(id, Step::Offsets { holder, group: group.to_string(), claim, adds, offsets })
            .await
            .map(drop)
    }

    /// Decides a transaction, and returns with what its producer goes on. Its records can be read then, unless a partition is away.
    pub async fn end(
        self: &Arc<Self>,
        id: &str,
        holder: Holder,
        commits: bool,
        raises: bool,
    ) -> Result<Holder, TransactionFault> {
        let (next, _) = self.write_in_turn(id, Step::End { holder, commits, raises }).await?;
        self.finish(id).await;
        Ok(next)
    }

    /// Aborts the open transaction of an id, whichever node coordinates.
    pub async fn abort(self: &Arc<Self>, id: &str) -> Result<(), TransactionFault> {
        self.ask(Question::Abort { id: id.to_string() }).await.map(drop)
    }

    async fn ask(self: &Arc<Self>, question: Question) -> Changed {
        self.check_level()?;
        let membership = &self.replicas.membership;
        match self.meta.group().leader() {
            Some((leader, _)) if leader != membership.identity.id => {
                let response = membership.rpc.call::<TransactionRpc>(leader, META_GROUP, question).await;
                response.map_err(|_| TransactionFault::Unavailable)?
            }
            _ => self.answer(question).await,
        }
    }

    pub(super) async fn answer(self: &Arc<Self>, question: Question) -> Changed {
        match question {
            Question::Enlist { id, holder, places, adds } => {
                self.enlist_here(&id, holder, places, adds).await
            }
            Question::Owed { producer_id, place } => {
                self.confirm().await?;
                let is_owed = self.meta.read(|state| state.transactions().owe_marker(producer_id, place));
                is_owed.then(Default::default).ok_or(TransactionFault::NotOpen)
            }
            Question::Abort { id } => {
                self.confirm().await?;
                let changed =
                    self.write(&id, Step::Abort { number: self.look(&id, |one| one.number)? }).await?;
                self.finish(&id).await;
                Ok(changed)
            }
        }
    }
}
