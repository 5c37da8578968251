//! The questions that nodes ask each other. Smaller numbers are questions about logs.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use proglog_replication::cluster::Lane;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::Membership;
use crate::meta::MetaState;
use crate::node::layout::META_GROUP;

pub(crate) const JOIN: u8 = 32;
pub(crate) const GREET: u8 = 33;
pub(crate) const DESCRIBE: u8 = 34;
pub(crate) const PRODUCE: u8 = 35;
pub(crate) const READ: u8 = 36;
pub(crate) const WAIT: u8 = 37;
pub(crate) const REPORT: u8 = 38;
pub(crate) const EXPLAIN: u8 = 39;
pub(crate) const CHANGES: u8 = 40;
pub(crate) const MEMBERS: u8 = 41;
pub(crate) const FIGURES: u8 = 42;
pub(crate) const GLANCE: u8 = 43;
pub(crate) const PULSE: u8 = 44;
pub(crate) const CLEAN: u8 = 45;
pub(crate) const CLEAN_EVERYWHERE: u8 = 46;
pub(crate) const RECOVER: u8 = 47;
pub(crate) const CLEAR_LOSSES: u8 = 48;
pub(crate) const TRANSACTION: u8 = 49;
pub(crate) const MARK: u8 = 50;
pub(crate) const QUORUM: u8 = 51;
pub(crate) const DECIDED: u8 = 52;
pub(crate) const TABLES: u8 = 53;
pub(crate) const UPDATE_TABLE: u8 = 54;
pub(crate) const READ_INDEX: u8 = 57;
pub(crate) const BACKUP_LABEL: u8 = 58;
/// A question that is answered from memory.
const ANSWER_TIME: Duration = Duration::from_secs(2);

impl Membership {
    /// How many changes of topics and nodes there are, if this node leads the meta log.
    pub(crate) async fn changes_here(&self) -> Option<u64> {
        self.meta.group().confirm_lead().await.ok()?;
        Some(self.meta.read(MetaState::changes))
    }

    /// The same, whichever node leads. `None` if that one does not answer.
    pub(crate) async fn changes_now(&self) -> Option<u64> {
        match self.meta.group().leader() {
            Some((leader, _)) if leader != self.identity.id => {
                self.ask(leader, CHANGES, META_GROUP, Bytes::new()).await
            }
            _ => self.changes_here().await,
        }
    }

    /// Waits until this node knows of all topics, nodes, users and rules that there are now. `false` if that takes too long.
    pub(crate) async fn hear_all(&self) -> bool {
        let Some(changes) = self.changes_now().await else { return false };
        let mut progress = self.meta.group().progress();
        let heard = progress.wait_for(|_| self.meta.read(MetaState::changes) >= changes);
        timeout(ANSWER_TIME, heard).await.is_ok_and(|heard| heard.is_ok())
    }

    /// The same for many callers at once. Those that come during one question share the next.
    pub async fn hear_all_together(&self) -> bool {
        let (rounds, last) = &self.hearing;
        let (before, mut last) = (rounds.load(Ordering::SeqCst), last.lock().await);
        if last.0 <= before {
            *last = (rounds.fetch_add(1, Ordering::SeqCst) + 1, self.hear_all().await);
        }
        last.1
    }

    /// Asks another node. `None` if it does not answer soon.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        node: u64,
        kind: u8,
        group: u64,
        body: Bytes,
    ) -> Option<T> {
        let answer = timeout(ANSWER_TIME, self.ask_bytes(node, kind, group, body)).await.ok()??;
        serde_json::from_slice(&answer).ok()
    }

    /// As `ask`, for answers that are not JSON, or take longer.
    pub(crate) async fn ask_bytes(&self, node: u64, kind: u8, group: u64, body: Bytes) -> Option<Bytes> {
        let link = self.peers.as_ref()?.link(node, Lane::Entries)?;
        link.ask(kind, group, body.into()).await.ok()?.wait().await.ok()
    }
}
