//! The append error as it was released. It cannot get new variants, so the server uses [`AppendError`].

use proglog_partition::partition::ProduceError;
use proglog_replication::raft::WriteError;
use proglog_wire::batch::{BadRecord, BatchFault, RecordFault, Rejected};

use super::replicas::appending::AppendError;
use super::replicas::fault::PartitionFault;

/// Why a batch was not appended.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AppendFault {
    /// Its partition cannot be used.
    #[error(transparent)]
    Partition(#[from] PartitionFault),
    /// It is larger than the topic allows.
    #[error("a batch of {found} bytes is over max.message.bytes of the topic, which is {limit}")]
    TooLarge {
        /// Bytes of the batch.
        found: usize,
        /// The topic's setting.
        limit: usize,
    },
    /// A record is of the future. Retention by time would wait for it.
    #[error(
        "a timestamp lies {ahead_ms} ms ahead of the server's clock; message.timestamp.after.max.ms is {limit_ms}"
    )]
    Timestamp {
        /// How far it lies ahead.
        ahead_ms: i64,
        /// The topic's setting.
        limit_ms: i64,
    },
    /// There is hardly any space left.
    #[error("the disk is nearly full: delete records, or free disk space")]
    DiskFull,
    /// The leader of the partition refuses it.
    #[error("{0}")]
    Refused(String),
    /// The partition did not take it.
    #[error(transparent)]
    Produce(#[from] ProduceError),
}

impl From<BatchFault> for AppendFault {
    fn from(fault: BatchFault) -> Self {
        AppendFault::Produce(fault.into())
    }
}

impl AppendFault {
    /// Whether an idempotent producer can send the batch again.
    #[doc(hidden)]
    pub fn is_passing(&self) -> bool {
        match self {
            AppendFault::Partition(fault) => !matches!(fault, PartitionFault::Failed(_)),
            AppendFault::Produce(ProduceError::Write(error)) => !matches!(error, WriteError::Stopped(_)),
            _ => false,
        }
    }

    pub(super) fn of(error: AppendError) -> AppendFault {
        match error {
            AppendError::Partition(fault) => AppendFault::Partition(fault),
            AppendError::TooLarge { found, limit } => AppendFault::TooLarge { found, limit },
            AppendError::DiskFull => AppendFault::DiskFull,
            AppendError::Produce(error) => AppendFault::Produce(error),
            AppendError::Rejected(Rejected::Batch(fault)) => fault.into(),
            AppendError::Rejected(Rejected::Records(ref bad)) => match bad[0] {
                (index, BadRecord::NoKey) => BatchFault::Record { index, fault: RecordFault::NoKey }.into(),
                (_, BadRecord::Ahead { ahead_ms, limit_ms }) => AppendFault::Timestamp { ahead_ms, limit_ms },
                (_, BadRecord::Behind { .. } | BadRecord::TooLarge { .. }) => {
                    AppendFault::Refused(error.to_string())
                }
            },
            AppendError::Refused(_)
            | AppendError::TooFewReplicas { .. }
            | AppendError::ClockBehind { .. } => AppendFault::Refused(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_errors_keep_their_released_variants() {
        let of = |bad: BadRecord| AppendFault::of(AppendError::Rejected(Rejected::Records(vec![(3, bad)])));
        let ahead = of(BadRecord::Ahead { ahead_ms: 2, limit_ms: 1 });
        assert!(matches!(ahead, AppendFault::Timestamp { ahead_ms: 2, limit_ms: 1 }));
        assert!(matches!(of(BadRecord::NoKey), AppendFault::Produce(ProduceError::Batch(_))));
        assert!(matches!(of(BadRecord::TooLarge { found: 2, limit: 1 }), AppendFault::Refused(_)));
        assert!(AppendFault::Partition(PartitionFault::NoLeader).is_passing() && !ahead.is_passing());
        let error = AppendError::TooFewReplicas { in_sync: 2, needed: 3 };
        let text = error.to_string();
        assert!(matches!(AppendFault::of(error), AppendFault::Refused(reason) if reason == text));
    }
}
