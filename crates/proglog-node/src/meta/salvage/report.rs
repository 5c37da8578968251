//! What a salvage tells the operator.

use std::collections::BTreeMap;
use std::fmt;

use proglog_replication::raft::LogFragment;

/// The report travels in greetings, so it names only so many of each kind. The node's log names all.
const NAMES_MAX: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    EntriesLost,
    TopicAdopted,
    TopicRemoved,
    TopicRenumbered,
    FolderUnused,
    SchemaLost,
    SchemaUnknown,
    TransactionUnknown,
    TransactionAborted,
    PartitionUnreadable,
    AccessRedone,
    SecretLost,
    AuditEventLost,
    AccessDenied,
}

impl Outcome {
    fn heading(self) -> &'static str {
        match self {
            Outcome::EntriesLost => "Lost metadata entries",
            Outcome::TopicAdopted => {
                "Topics adopted from their folders, whose settings and partition counts need a check"
            }
            Outcome::TopicRemoved => "Topics removed, because their folders show a deletion",
            Outcome::TopicRenumbered => {
                "Topics without records on this node, which lost their ids and committed offsets"
            }
            Outcome::FolderUnused => "Folders left unused, because a newer topic has their name",
            Outcome::SchemaLost => "Lost schema ids",
            Outcome::SchemaUnknown => "Schemas and other registry changes may be lost",
            Outcome::TransactionUnknown => "Transactional ids whose offsets may be behind their records",
            Outcome::TransactionAborted => {
                "Partitions that abort an open transaction, although a lost entry may have committed it"
            }
            Outcome::PartitionUnreadable => "Partitions that could not be searched for open transactions",
            Outcome::AccessRedone => "Changes restored from the audit topic",
            Outcome::SecretLost => "Users that need a new password or token",
            Outcome::AuditEventLost => {
                "A lost change cannot be restored, because its event is missing or incomplete in the topic"
            }
            Outcome::AccessDenied => {
                "All access is denied until --acl-policy-file admits an admin, because ACLs may be lost. Added ACL"
            }
        }
    }
}

#[derive(Default)]
pub(super) struct Report(BTreeMap<Outcome, Vec<String>>);

impl Report {
    pub(super) fn of_gaps(tail: &[LogFragment]) -> Report {
        let mut report = Report::default();
        for fragment in tail {
            let LogFragment::Gap(gap) = fragment else { continue };
            let indexes = match gap.end - gap.start {
                0 => format!("an unknown number at {}", gap.start),
                1 => gap.start.to_string(),
                _ => format!("{} to {}", gap.start, gap.end - 1),
            };
            report.add(Outcome::EntriesLost, indexes);
        }
        report
    }

    pub(super) fn add(&mut self, outcome: Outcome, name: impl fmt::Display) {
        let (names, name) = (self.0.entry(outcome).or_default(), format!("{:.300}", name.to_string()));
        if !names.contains(&name) {
            tracing::warn!(name, "{}", outcome.heading());
            names.push(name);
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (outcome, names) in &self.0 {
            write!(f, "{}: {}", outcome.heading(), names[..names.len().min(NAMES_MAX)].join(", "))?;
            if names.len() > NAMES_MAX {
                write!(f, " and {} more", names.len() - NAMES_MAX)?;
            }
            f.write_str(". ")?;
        }
        f.write_str(
            "A lost ACL or user change without an audit event is undone, so revoked access may work again. \
             Lost entries may also have held topic settings, quotas, throttles, empty topics or partitions, and offset commits. \
             Check topic settings, ACLs, users and committed offsets, and that the registry has the schema ids of recent records. \
             Retention and compaction are paused until this loss is cleared",
        )
    }
}
