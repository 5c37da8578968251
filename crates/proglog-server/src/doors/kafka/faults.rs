//! Which error of ours is which of Kafka's. Clients decide by it whether they try again.

use proglog_kafka::protocol::ErrorCode;
use proglog_node::groups::GroupFault;
use proglog_node::meta::{MetaError, Refused, TransactionFault, Unclaimed};
use proglog_node::node::{AppendError, PartitionFault, TopicFault};
use proglog_partition::partition::{FetchError, ProduceError, Refusal};
use proglog_replication::raft::WriteError;
use proglog_wire::batch::{BadRecord, BatchFault, Rejected};

/// An error of ours that has a number in Kafka's protocol.
pub(super) trait Coded {
    fn code(&self) -> ErrorCode;
}

impl Coded for ErrorCode {
    fn code(&self) -> ErrorCode {
        *self
    }
}

impl Coded for PartitionFault {
    fn code(&self) -> ErrorCode {
        match self {
            PartitionFault::NoTopic(_) | PartitionFault::NoPartition { .. } => {
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            }
            PartitionFault::Opening
            | PartitionFault::NotKnownYet
            | PartitionFault::Stopping
            | PartitionFault::Elsewhere
            | PartitionFault::NoLeader => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            PartitionFault::Failed(_) => ErrorCode::KAFKA_STORAGE_ERROR,
        }
    }
}

impl Coded for WriteError {
    fn code(&self) -> ErrorCode {
        match self {
            WriteError::NotLeader { .. } | WriteError::Unknown => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            WriteError::Stopped(_) => ErrorCode::KAFKA_STORAGE_ERROR,
        }
    }
}

impl Coded for BatchFault {
    fn code(&self) -> ErrorCode {
        match self {
            // Producers send it again.
            BatchFault::Checksum { .. } | BatchFault::Length { .. } | BatchFault::Magic(2..) => {
                ErrorCode::CORRUPT_MESSAGE
            }
            BatchFault::Transactional => ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            BatchFault::OverLimit { .. } => ErrorCode::MESSAGE_TOO_LARGE,
            _ => ErrorCode::INVALID_RECORD,
        }
    }
}

impl Coded for ProduceError {
    fn code(&self) -> ErrorCode {
        match self {
            ProduceError::Batch(fault) => fault.code(),
            ProduceError::Write(error) => error.code(),
            ProduceError::Refused(Refusal::Fenced { .. }) => ErrorCode::INVALID_PRODUCER_EPOCH,
            // Never DUPLICATE_SEQUENCE_NUMBER, which clients report as success. A known duplicate gets its offset.
            ProduceError::Refused(Refusal::Gap { .. } | Refusal::Old { .. }) => {
                ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
            }
        }
    }
}

/// The code for a batch that has failed after it was queued.
///
/// Clients take the usual codes to mean that nothing was stored. franz-go may then cancel the batch and give its sequence to other
/// records, which would pass for its duplicate.
pub(super) fn code_of_queued(error: &ProduceError, is_idempotent: bool) -> ErrorCode {
    match error {
        ProduceError::Write(WriteError::Unknown | WriteError::Stopped(_)) if is_idempotent => {
            ErrorCode::REQUEST_TIMED_OUT
        }
        error => error.code(),
    }
}

impl Coded for AppendError {
    fn code(&self) -> ErrorCode {
        let is_of_time =
            |(_, bad): &(u32, BadRecord)| matches!(bad, BadRecord::Ahead { .. } | BadRecord::Behind { .. });
        match self {
            AppendError::Partition(fault) => fault.code(),
            AppendError::Produce(error) => error.code(),
            AppendError::TooLarge { .. } => ErrorCode::MESSAGE_TOO_LARGE,
            AppendError::DiskFull => ErrorCode::KAFKA_STORAGE_ERROR,
            AppendError::Rejected(Rejected::Batch(fault)) => fault.code(),
            AppendError::Rejected(Rejected::Records(bad)) if bad.iter().any(is_of_time) => {
                ErrorCode::INVALID_TIMESTAMP
            }
            AppendError::Rejected(Rejected::Records(_)) | AppendError::Refused(_) => {
                ErrorCode::INVALID_RECORD
            }
            AppendError::TooFewReplicas { .. } => ErrorCode::NOT_ENOUGH_REPLICAS,
            // Clients retry, and look for another leader.
            AppendError::ClockBehind { .. } => ErrorCode::KAFKA_STORAGE_ERROR,
        }
    }
}

impl Coded for FetchError {
    fn code(&self) -> ErrorCode {
        match self {
            FetchError::OutOfRange { .. } => ErrorCode::OFFSET_OUT_OF_RANGE,
            FetchError::NotLeader(error) => error.code(),
            FetchError::Elsewhere(_) => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            FetchError::Read(error) if error.is_corruption() => ErrorCode::CORRUPT_MESSAGE,
            FetchError::Read(_) => ErrorCode::KAFKA_STORAGE_ERROR,
        }
    }
}

impl Coded for MetaError {
    fn code(&self) -> ErrorCode {
        let refused = match self {
            MetaError::NoLeader | MetaError::Write(_) | MetaError::Full | MetaError::EventsWait => {
                return ErrorCode::COORDINATOR_NOT_AVAILABLE;
            }
            MetaError::Refused(refused) => refused,
        };
        match refused {
            Refused::TopicExists(_) => ErrorCode::TOPIC_ALREADY_EXISTS,
            Refused::NoTopic(_) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            Refused::Name(_) => ErrorCode::INVALID_TOPIC_EXCEPTION,
            Refused::Partitions { .. } => ErrorCode::INVALID_PARTITIONS,
            Refused::Setting(_) | Refused::StoreLevel(_) => ErrorCode::INVALID_CONFIG,
            Refused::NoGroup(_) => ErrorCode::GROUP_ID_NOT_FOUND,
            Refused::GroupInUse(_) => ErrorCode::NON_EMPTY_GROUP,
            Refused::TooManyGroups => ErrorCode::GROUP_MAX_SIZE_REACHED,
            Refused::Generation { .. } => ErrorCode::ILLEGAL_GENERATION,
            Refused::NodeName { .. }
            | Refused::Access(_)
            | Refused::Level(_)
            | Refused::NoNode(_)
            | Refused::LastNode(_)
            | Refused::NotThere { .. } => ErrorCode::INVALID_REQUEST,
        }
    }
}

/// The code for an idempotent producer that cannot get its id now.
///
/// After `COORDINATOR_NOT_AVAILABLE`, Java's producer looks for the coordinator of a transactional id that it does not have, and its I/O thread throws.
pub(super) fn code_without_coordinator(error: &MetaError) -> ErrorCode {
    match error.code() {
        ErrorCode::COORDINATOR_NOT_AVAILABLE => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        code => code,
    }
}

impl Coded for TopicFault {
    fn code(&self) -> ErrorCode {
        match self {
            TopicFault::Meta(MetaError::NoLeader | MetaError::Write(_)) => ErrorCode::REQUEST_TIMED_OUT,
            TopicFault::Meta(error) => error.code(),
            TopicFault::Partition(fault) => fault.code(),
            TopicFault::Write(error) => error.code(),
            TopicFault::OutOfRange { .. } => ErrorCode::OFFSET_OUT_OF_RANGE,
            TopicFault::Needed { .. } | TopicFault::Back { .. } | TopicFault::NoMajority { .. } => {
                ErrorCode::INVALID_REQUEST
            }
            TopicFault::TooMany { .. } => ErrorCode::INVALID_PARTITIONS,
            TopicFault::DiskFull { .. } => ErrorCode::KAFKA_STORAGE_ERROR,
        }
    }
}

impl Coded for GroupFault {
    fn code(&self) -> ErrorCode {
        match self {
            GroupFault::ReturnWith(_) => ErrorCode::MEMBER_ID_REQUIRED,
            GroupFault::UnknownMember => ErrorCode::UNKNOWN_MEMBER_ID,
            GroupFault::Fenced => ErrorCode::FENCED_INSTANCE_ID,
            GroupFault::Generation => ErrorCode::ILLEGAL_GENERATION,
            GroupFault::Rebalancing => ErrorCode::REBALANCE_IN_PROGRESS,
            GroupFault::Protocol => ErrorCode::INCONSISTENT_GROUP_PROTOCOL,
            GroupFault::Full => ErrorCode::GROUP_MAX_SIZE_REACHED,
            GroupFault::Elsewhere => ErrorCode::NOT_COORDINATOR,
            // Some clients then use the classic protocol.
            GroupFault::Level | GroupFault::ShareLevel => ErrorCode::UNSUPPORTED_VERSION,
            GroupFault::Unavailable => ErrorCode::COORDINATOR_NOT_AVAILABLE,
            GroupFault::NotUpgradable(_) | GroupFault::Classic => ErrorCode::GROUP_ID_NOT_FOUND,
            GroupFault::IsShareGroup | GroupFault::IsConsumerGroup | GroupFault::NoShareGroup => {
                ErrorCode::GROUP_ID_NOT_FOUND
            }
            GroupFault::LongShareId => ErrorCode::INVALID_REQUEST,
            GroupFault::Unreleased => ErrorCode::UNRELEASED_INSTANCE_ID,
            GroupFault::FencedEpoch => ErrorCode::FENCED_MEMBER_EPOCH,
            GroupFault::StaleEpoch => ErrorCode::STALE_MEMBER_EPOCH,
            GroupFault::Pattern(_) => ErrorCode::INVALID_REGULAR_EXPRESSION,
        }
    }
}

impl Coded for TransactionFault {
    fn code(&self) -> ErrorCode {
        match self {
            TransactionFault::Unknown => ErrorCode::INVALID_PRODUCER_ID_MAPPING,
            TransactionFault::Fenced => ErrorCode::INVALID_PRODUCER_EPOCH,
            TransactionFault::Busy => ErrorCode::CONCURRENT_TRANSACTIONS,
            TransactionFault::NotOpen => ErrorCode::INVALID_TXN_STATE,
            TransactionFault::TooMany | TransactionFault::TooLarge | TransactionFault::TooManyAborted => {
                ErrorCode::POLICY_VIOLATION
            }
            TransactionFault::Group(Unclaimed::UnknownMember) => ErrorCode::UNKNOWN_MEMBER_ID,
            TransactionFault::Group(Unclaimed::Stale) => ErrorCode::ILLEGAL_GENERATION,
            TransactionFault::Elsewhere => ErrorCode::NOT_COORDINATOR,
            TransactionFault::Level | TransactionFault::Unavailable => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        }
    }
}

/// Why a part of a request is not carried out, for programs and for people.
#[derive(Clone, Debug)]
pub(super) struct Failure(ErrorCode, Option<String>);

impl Failure {
    /// As [`Failure::fields`], for a request that creates, grows or deletes topics. If that has no timeout, librdkafka reports
    /// `REQUEST_TIMED_OUT` as success.
    pub(super) fn fields_of_topic<T>(outcome: &Result<T, Failure>, timeout_ms: i32) -> (i16, Option<String>) {
        let (code, message) = Failure::fields(outcome);
        let reads_as_success = code == ErrorCode::REQUEST_TIMED_OUT.0 && timeout_ms <= 0;
        (if reads_as_success { ErrorCode::NOT_CONTROLLER.0 } else { code }, message)
    }

    /// The two fields of an answer.
    pub(super) fn fields<T>(outcome: &Result<T, Failure>) -> (i16, Option<String>) {
        outcome
            .as_ref()
            .err()
            .map_or((ErrorCode::NONE.0, None), |Failure(code, message)| (code.0, message.clone()))
    }
}

impl From<ErrorCode> for Failure {
    fn from(code: ErrorCode) -> Self {
        Failure(code, None)
    }
}

impl From<TopicFault> for Failure {
    fn from(fault: TopicFault) -> Self {
        fault.code().because(fault)
    }
}

impl From<GroupFault> for Failure {
    fn from(fault: GroupFault) -> Self {
        fault.code().because(fault)
    }
}

/// Gives an error code its words.
pub(super) trait Because {
    fn because(self, reason: impl ToString) -> Failure;
}

impl Because for ErrorCode {
    fn because(self, reason: impl ToString) -> Failure {
        Failure(self, Some(reason.to_string()))
    }
}

/// The number of an outcome.
pub(super) fn code_of<T>(outcome: &Result<T, impl Coded>) -> i16 {
    match outcome {
        Ok(_) => ErrorCode::NONE.0,
        Err(error) => error.code().0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idempotent_producer_is_not_sent_to_a_coordinator() {
        for error in [MetaError::NoLeader, MetaError::Full, MetaError::Write(WriteError::Unknown)] {
            assert_eq!(code_without_coordinator(&error), ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
        }
    }

    #[test]
    fn a_topic_request_without_a_timeout_does_not_time_out() {
        let failed = Err::<(), Failure>(TopicFault::Meta(MetaError::NoLeader).into());
        assert_eq!(Failure::fields_of_topic(&failed, 0).0, ErrorCode::NOT_CONTROLLER.0);
        assert_eq!(Failure::fields_of_topic(&failed, 1).0, ErrorCode::REQUEST_TIMED_OUT.0);
    }

    #[test]
    fn an_idempotent_batch_that_may_be_stored_is_not_called_refused() {
        for (error, expected) in [
            (WriteError::Unknown, ErrorCode::REQUEST_TIMED_OUT),
            (WriteError::Stopped("a write has failed".to_string()), ErrorCode::REQUEST_TIMED_OUT),
            (WriteError::NotLeader { leader: None }, ErrorCode::NOT_LEADER_OR_FOLLOWER),
        ] {
            assert_eq!(code_of_queued(&error.into(), true), expected);
        }
    }
}
