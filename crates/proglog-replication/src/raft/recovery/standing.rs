//! What the replicas of a log tell each other about their promises, and what follows from that.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use lsfs_raft::RaftLog;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::losses::{has_open_hole, holes, offset_before};
use super::promise::{End, Promise, Promised, Trust};
use crate::cluster::Peers;
use crate::raft::liveness::pings::Pings;
use crate::raft::planted::Bug;
use crate::raft::state::machine::State;
use crate::raft::transport::network::call;
use crate::raft::transport::request_kind::RequestKind;

/// Nodes answer the question from this level on.
pub const HEALING_LEVEL: u32 = 5;
/// How long to wait for a node that is down, and for one that is up but slow.
const ANSWER_TIME: Duration = Duration::from_secs(1);
const SLOW_ANSWER_TIME: Duration = Duration::from_secs(20);

/// How much of a [`Standing`] is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Detail {
    /// No offsets and no holes. Elections wait for this, so it reads nothing from the disk.
    Promises,
    /// Also how far the log is compacted. This lists its directory.
    Compaction,
    /// The promises, offsets and holes. This reads the log backwards to its last record.
    Offsets,
}

impl Detail {
    /// Older nodes send an empty body, and always answer with the offsets.
    fn encode(self) -> Bytes {
        match self {
            Detail::Promises => Bytes::from_static(&[1]),
            Detail::Compaction => Bytes::from_static(&[2]),
            Detail::Offsets => Bytes::new(),
        }
    }

    pub(crate) fn decode(body: &[u8]) -> Detail {
        [Detail::Promises, Detail::Compaction]
            .into_iter()
            .find(|detail| detail.encode() == body)
            .unwrap_or(Detail::Offsets)
    }
}

/// How one replica stands.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Standing {
    pub promised: Promised,
    /// The voters as it knows them: two sets while they change.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    pub leads: bool,
    /// Whether its log is open. If not, it waits for entries or for an operator.
    pub(crate) runs: bool,
    /// The offset after the last record in its log.
    pub next_offset: u64,
    /// The offset after the last of those that it knows to be committed.
    pub committed_offset: u64,
    /// The offsets before that which it cannot read: the first of each range, and the one after the last.
    pub holes: Vec<(u64, u64)>,
    /// Whether it has lost entries after its last record. Only promises tell their offsets.
    #[serde(default)]
    pub has_open_hole: bool,
    /// Whether its log is too damaged to open. The offsets are then unknown until a repair, and 0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_repair: bool,
    /// Entries before this index may have lost records by compaction. `None` unless requested, and below level 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) compacted_before: Option<u64>,
}

impl Standing {
    pub fn has_holes(&self) -> bool {
        self.has_open_hole || !self.holes.is_empty()
    }

    /// What a log has that begins with the offset `base`. It reads from the disk.
    pub(crate) fn of_log<S: State>(
        log: &RaftLog,
        base: u64,
        promise: &Promise,
    ) -> lsfs_raft::Result<Standing> {
        Ok(Standing {
            committed_offset: offset_before::<S>(log, promise.get().committed.next, base)?,
            next_offset: offset_before::<S>(log, u64::MAX, base)?,
            holes: holes::<S>(log, base)?,
            has_open_hole: has_open_hole::<S>(log)?,
            promised: promise.get(),
            ..Standing::default()
        })
    }
}

/// The replicas that answer, by node.
pub struct Standings(pub BTreeMap<u64, Standing>);

impl Standings {
    pub(crate) async fn ask(
        peers: &Peers,
        pings: &Pings,
        group: u64,
        detail: Detail,
        own: Option<Standing>,
    ) -> Standings {
        let asked = peers.others().filter(|node| answers(peers, *node)).map(async |node| {
            let is_up = || pings.seen(node, group).is_some_and(|seen| seen.steady_since.is_some());
            let mut request = pin!(call(peers, node, RequestKind::Standing, group, detail.encode()));
            let sent = Instant::now();
            loop {
                match timeout(ANSWER_TIME, &mut request).await {
                    Ok(answer) => return Some((node, serde_json::from_slice(&answer?).ok()?)),
                    // A new request would only queue behind this one.
                    Err(_) if is_up() && sent.elapsed() < SLOW_ANSWER_TIME => {}
                    Err(_) => return None,
                }
            }
        });
        Standings(
            join_all(asked).await.into_iter().flatten().chain(own.map(|own| (peers.node(), own))).collect(),
        )
    }

    /// The replica with the newest log.
    pub fn best(&self) -> Option<(u64, &Standing)> {
        let best = self.0.iter().max_by_key(|(_, one)| (one.promised.held, !one.has_holes(), one.runs));
        best.map(|(node, standing)| (*node, standing))
    }

    /// The voters by the newest log that names any.
    pub(crate) fn voters(&self) -> &[BTreeSet<u64>] {
        let naming = self.0.values().filter(|one| one.voters.iter().any(|voters| !voters.is_empty()));
        naming.max_by_key(|one| one.promised.held).map_or(&[], |newest| &newest.voters)
    }

    /// The voters that have not answered.
    pub fn silent(&self) -> BTreeSet<u64> {
        self.voters().iter().flatten().copied().filter(|node| !self.0.contains_key(node)).collect()
    }

    /// Whether those that have answered could elect a leader.
    pub(crate) fn are_most(&self) -> bool {
        self.voters().iter().all(|voters| is_majority(voters, |node| self.0.contains_key(&node)))
    }

    pub fn term(&self) -> u64 {
        self.0.values().map(|one| one.promised.term).max().unwrap_or_default()
    }

    /// The newest log of the voters beside a node, by some measure, and no less than anybody knows to be committed.
    pub(crate) fn newest_beside(&self, node: u64, end: impl Fn(&Promised) -> End) -> End {
        let others = self.voters().iter().flatten().filter(|other| **other != node);
        let ends = others.filter_map(|other| self.0.get(other)).map(|one| end(&one.promised));
        ends.chain(self.0.values().map(|one| one.promised.committed)).max().unwrap_or_default()
    }

    /// Whether each majority has a replica that has answered and knows what it had, if this node does not count as one.
    pub fn remember_without(&self, node: u64) -> bool {
        let is_blind = |voter: u64| {
            voter == node || self.0.get(&voter).is_none_or(|one| one.promised.trust == Trust::Blind)
        };
        !self.voters().is_empty() && !self.voters().iter().any(|voters| is_majority(voters, is_blind))
            || Bug::HealsWithoutProof.is_planted()
    }

    /// Whether a replica with a newer log has compacted entries that this one may need to catch up. A node that does not say may have.
    pub(crate) fn have_compacted_past(&self, own: &Promised) -> bool {
        let shared = own.committed.next.min(own.held.next);
        self.0.values().any(|other| {
            other.promised.held > own.held && other.compacted_before.is_none_or(|before| before > shared)
        })
    }

    /// The newest end that any replica remembers.
    pub fn needed(&self) -> End {
        self.0.values().map(|one| one.promised.floor.max(one.promised.committed)).max().unwrap_or_default()
    }
}

fn is_majority(voters: &BTreeSet<u64>, is_one: impl Fn(u64) -> bool) -> bool {
    voters.iter().filter(|voter| is_one(**voter)).count() > voters.len() / 2
}

/// Whether a node understands the question, as far as this one knows.
pub(crate) fn answers(peers: &Peers, node: u64) -> bool {
    peers.contacts().get(&node).is_none_or(|contact| contact.level >= HEALING_LEVEL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_log_counts_as_compacted_unless_its_node_says_otherwise() {
        let promised = |next| {
            let end = End { term: 1, next };
            Promised { held: end, committed: end, ..Promised::default() }
        };
        for (next, compacted_before, expected) in
            [(20, Some(10), false), (20, Some(11), true), (20, None, true), (10, None, false)]
        {
            let other = Standing { promised: promised(next), compacted_before, ..Standing::default() };
            let heard = Standings([(2, other)].into());
            assert_eq!(heard.have_compacted_past(&promised(10)), expected, "{next}, {compacted_before:?}");
        }
    }
}
