//! Stands in for `consensus`, the disks and the network, on a queue of events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Range, RangeInclusive};

use lsfs_proof::Choices;
use lsfs_raft::{EntryKind, Vote};
use tokio::time::Instant;

use super::disk::{Disk, last_configuration};
use super::history::{History, Verdict};
use crate::raft::configuration::Configuration;
use crate::raft::entry::{Entry, LogId, index_after, log_id};
use crate::raft::replica::leading::HeartbeatRound;
use crate::raft::replica::{Action, Replica, RequestId, Write};
use crate::raft::transport::messages::{AppendResponse, VoteResponse};
use crate::raft::transport::request_kind::RequestKind;

pub(super) const NODES: RangeInclusive<u64> = 1..=5;

/// A node, and the number of its restarts.
type Process = (u64, u64);

enum Response {
    Append(AppendResponse),
    Vote(VoteResponse),
    Snapshot(LogId, Vote),
    Failed,
}

enum Event {
    Request(RequestId, Action),
    Response(RequestId, Response),
    Sync,
    Apply,
}

struct PendingRead {
    term: u64,
    round: HeartbeatRound,
    /// The leader's commit index when the read began, and the cluster's.
    index: u64,
    required: u64,
}

pub(super) struct Node {
    pub(super) replica: Replica,
    pub(super) disk: Disk,
    /// The longest time that a sync or an apply takes.
    pub(super) latency: u64,
    restarts: u64,
    is_applying: bool,
    /// Each waits for a write.
    responses: VecDeque<(u64, Process, RequestId, Response)>,
    reads: Vec<PendingRead>,
}

pub(super) struct Cluster {
    pub(super) choices: Choices,
    pub(super) nodes: Vec<Node>,
    pub(super) history: History,
    /// These nodes reach only each other.
    pub(super) partition: BTreeSet<u64>,
    /// The share of messages that are dropped, and of events that are very late.
    pub(super) loss_percent: u64,
    pub(super) confirmed_reads: u64,
    pub(super) now: u64,
    /// By their time, each with the process that has caused it.
    events: BTreeMap<u64, VecDeque<(Process, Event)>>,
}

impl Cluster {
    pub(super) fn new(choices: Choices, members: &Configuration) -> Cluster {
        let first = Entry { id: log_id(0, 0), kind: EntryKind::Configuration, data: members.encode().into() };
        let nodes = NODES.map(|node| {
            let mut disk = Disk::new(Vec::from_iter(members.is_voter(node).then(|| first.clone())));
            let (replica, responses, reads) = (disk.recover(node, 0, &[]), VecDeque::new(), Vec::new());
            Node { replica, disk, latency: 2, restarts: 0, is_applying: false, responses, reads }
        });
        let (history, partition, events) = Default::default();
        Cluster {
            choices,
            nodes: nodes.collect(),
            history,
            partition,
            loss_percent: 0,
            confirmed_reads: 0,
            now: 0,
            events,
        }
    }

    pub(super) fn node(&mut self, node: u64) -> &mut Node {
        &mut self.nodes[node as usize - 1]
    }

    pub(super) fn replica(&mut self, node: u64) -> &mut Replica {
        &mut self.node(node).replica
    }

    pub(super) fn chance(&mut self, percent: u64) -> bool {
        self.choices.below(100) < percent
    }

    /// Restarts a node, which loses its writes in flight and perhaps its commit index.
    pub(super) fn crash(&mut self, id: u64) {
        let node = &mut self.nodes[id as usize - 1];
        let applied = node.replica.log().applied().saturating_sub(self.choices.below(3).pow(3));
        node.replica = node.disk.recover(id, applied, &self.history.committed);
        node.replica.log_mut().set_cache_capacity(self.choices.below(1000) as usize);
        (node.restarts, node.is_applying) = (node.restarts + 1, false);
        node.reads.clear();
        for (_, caller, request, _) in std::mem::take(&mut node.responses) {
            self.schedule(2, caller, Event::Response(request, Response::Failed));
        }
    }

    pub(super) fn begin_read(&mut self, id: u64) {
        let required = self.history.committed.len() as u64;
        let Node { replica, reads, .. } = self.node(id);
        let round = replica.heartbeat(|_| true);
        reads.push(PendingRead { term: replica.term(), round, index: replica.committed(), required });
    }

    /// Advances the time by one unit.
    pub(super) fn tick(&mut self) -> Verdict {
        self.now += 1;
        for (process @ (id, restarts), event) in self.events.remove(&self.now).unwrap_or_default() {
            let is_alive = self.node(id).restarts == restarts;
            match event {
                Event::Request(request, Action::Read(indexes)) => {
                    if is_alive {
                        self.read_entries(id, request, indexes);
                    }
                }
                Event::Request(request, action) => {
                    self.deliver_request(process, request, action)?;
                    continue;
                }
                _ if !is_alive => continue,
                Event::Response(request, response) => self.deliver_response(id, request, response),
                Event::Sync => {
                    let Node { replica, disk, .. } = &mut self.nodes[id as usize - 1];
                    replica.on_durable(disk.sync(&self.history.committed).expect("a write is in flight"));
                }
                Event::Apply => self.apply(id)?,
            }
            self.turn(id)?;
        }
        Ok(())
    }

    /// Begins all that a replica asks for, and checks it.
    pub(super) fn turn(&mut self, id: u64) -> Verdict {
        let (process, latency) = ((id, self.node(id).restarts), self.node(id).latency);
        self.replica(id).replicate();
        if self.chance(30) {
            self.replica(id).send_commit();
        }
        for (request, action) in self.replica(id).take_actions() {
            self.schedule(2, process, Event::Request(request, action));
        }
        while let Some((number, write)) = self.replica(id).take_write() {
            if matches!(write, Write::Append(_)) && self.chance(70) {
                self.replica(id).on_readable(number);
            }
            self.node(id).disk.in_flight.push_back((number, write));
            self.schedule(latency, process, Event::Sync);
        }
        while let Node { replica, responses, .. } = self.node(id)
            && let Some((_, caller, request, response)) =
                responses.pop_front_if(|held| replica.is_durable(held.0))
        {
            self.schedule(2, caller, Event::Response(request, response));
        }
        let Node { replica, disk, is_applying, .. } = &mut self.nodes[id as usize - 1];
        self.history.observe(replica, disk)?;
        let tracked = replica.raft.prs().conf().voters();
        assert!(
            NODES.into_iter().all(|node| tracked.contains(node) == replica.members().is_voter(node)),
            "raft-rs counts other voters"
        );
        let can_apply =
            !replica.applicable().is_empty() || replica.log().applied() < index_after(disk.snapshot);
        if can_apply && !std::mem::replace(is_applying, true) {
            self.schedule(latency, process, Event::Apply);
        }
        self.finish_reads(id)
    }

    fn schedule(&mut self, latency: u64, process: Process, event: Event) {
        let latency = if self.chance(self.loss_percent) { 60 } else { latency };
        self.events
            .entry(self.now + 1 + self.choices.below(latency))
            .or_default()
            .push_back((process, event));
    }

    fn drops(&mut self, from: u64, to: u64) -> bool {
        self.partition.contains(&from) != self.partition.contains(&to) || self.chance(self.loss_percent)
    }

    fn deliver_request(&mut self, caller: Process, id: RequestId, action: Action) -> Verdict {
        let is_dropped = self.drops(caller.0, id.to);
        // A request that has timed out may still arrive.
        let fails = is_dropped || self.chance(self.loss_percent);
        if fails {
            self.schedule(4, caller, Event::Response(id, Response::Failed));
        }
        if is_dropped {
            return Ok(());
        }
        let snapshot = self.node(caller.0).disk.snapshot;
        let Node { replica, responses, .. } = &mut self.nodes[id.to as usize - 1];
        let response = match action {
            Action::Append(request) => Response::Append(replica.on_append(request)),
            Action::Vote(request) if id.kind == RequestKind::PreVote => {
                Response::Vote(replica.on_pre_vote(request))
            }
            Action::Vote(request) => Response::Vote(replica.on_vote(request)),
            Action::Transfer(request) => {
                replica.on_transfer(request);
                return self.turn(id.to);
            }
            Action::Snapshot(leader) => match snapshot.expect("a purged log has a snapshot") {
                // The sender was deposed before it could open the snapshot.
                last if last.term > leader.term => Response::Failed,
                last => {
                    replica.on_snapshot(
                        leader,
                        last,
                        last_configuration(&self.history.committed[..=last.index as usize]),
                    );
                    Response::Snapshot(last, replica.vote())
                }
            },
            Action::Read(_) => unreachable!("a read is local"),
        };
        if !fails {
            responses.push_back((replica.write_barrier(), caller, id, response));
        }
        self.turn(id.to)
    }

    fn deliver_response(&mut self, node: u64, id: RequestId, response: Response) {
        let response = if self.drops(id.to, node) { Response::Failed } else { response };
        // A replica only stores this time.
        let (replica, sent_at) = (self.replica(node), Instant::now());
        match (response, id.kind) {
            (Response::Append(response), _) => replica.on_append_response(id, sent_at, Some(response)),
            (Response::Vote(response), _) => replica.on_vote_response(id, sent_at, response),
            (Response::Snapshot(last, vote), _) => replica.on_snapshot_response(id, Some((last, vote))),
            (Response::Failed, RequestKind::Vote | RequestKind::PreVote | RequestKind::Transfer) => {}
            (Response::Failed, RequestKind::Snapshot) => replica.on_snapshot_response(id, None),
            (Response::Failed, _) => replica.on_append_response(id, sent_at, None),
        }
    }

    fn read_entries(&mut self, node: u64, id: RequestId, indexes: Range<u64>) {
        let count = 1 + self.choices.below(8) as usize;
        let Node { replica, disk, .. } = self.node(node);
        let is_wanted = replica.is_current(id) && replica.log().start() <= indexes.start;
        let entries = indexes.take(if is_wanted { count } else { 0 }).map(|index| disk.read(index).clone());
        replica.on_entries_read(id, entries.collect());
    }

    fn apply(&mut self, id: u64) -> Verdict {
        let Node { replica, disk, is_applying, .. } = &mut self.nodes[id as usize - 1];
        *is_applying = false;
        replica.on_applied(replica.log().applied().max(index_after(disk.snapshot)));
        for index in replica.applicable() {
            if *disk.read(index) != self.history.committed[index as usize] {
                return Err(format!("node {id} applies another entry at {index}"));
            }
            replica.on_applied(index + 1);
        }
        Ok(())
    }

    fn finish_reads(&mut self, id: u64) -> Verdict {
        let Node { replica, reads, .. } = &mut self.nodes[id as usize - 1];
        reads.retain(|read| replica.is_leader() && replica.term() == read.term);
        let applied = replica.log().applied();
        while let Some(read) = reads.first()
            && replica.is_established()
            && applied >= read.index
            && replica.members().is_quorum(|node| replica.has_acked(node, read.round))
        {
            if applied < read.required {
                return Err(format!("a read on node {id} sees {applied} of {} entries", read.required));
            }
            reads.remove(0);
            self.confirmed_reads += 1;
        }
        Ok(())
    }
}
