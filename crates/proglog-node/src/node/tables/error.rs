//! Why a table is not updated or read.

use std::ops::Range;
use std::time::Duration;

use proglog_partition::tier::TierError;
use proglog_table::{COLUMNS_MAX, FormatError};

use crate::meta::ONLY_COPY;
use crate::node::admin::topics::TopicFault;
use crate::node::replicas::fault::PartitionFault;

pub(super) type Fallible<T> = Result<T, TableError>;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[doc(hidden)]
pub enum TableError {
    #[error(transparent)]
    Store(#[from] TierError),
    #[error(transparent)]
    Format(#[from] FormatError),
    #[error(transparent)]
    Setting(#[from] TopicFault),
    #[error("{0}")]
    NoStore(String),
    #[error("tables need an object store that all nodes reach: start them with the same --store")]
    UnsharedStore,
    #[error("the namespace {0} has files that are not this cluster's tables: move them to another one")]
    ForeignNamespace(String),
    #[error("the disk of the object store has less than 512 MiB free")]
    NoSpace,
    #[error("the metadata log has no leader")]
    NoMetadataLeader,
    #[error("the table was removed")]
    Removed,
    #[error("partition {0}: {1}")]
    Partition(u32, #[source] PartitionFault),
    #[error("offset {offset} of partition {partition} cannot be read: {cause}")]
    Read { partition: u32, offset: i64, cause: String },
    #[error("records of partition {0} were removed each time that it was read")]
    Unstable(u32),
    #[error("{0} is missing")]
    Missing(String),
    #[error("reading its files took over {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("the thread that converts records has failed: {0}")]
    Worker(String),
    #[error("at most {COLUMNS_MAX} fields can have chosen types")]
    TooManyTypes,
    #[error("table.schema names the subject {0}, which has no schema")]
    NoSubject(String),
    #[error("it is not rebuilt, since {ONLY_COPY}")]
    OnlyCopy,
    #[error(
        "{object} is damaged in the object store ({reason}): put it back from a backup. It is not rebuilt, since {ONLY_COPY}"
    )]
    DamagedOnlyCopy { object: String, reason: String },
    #[error(
        "partition {partition} has lost records, and the table cannot tell whether it has those at offsets {offsets:?}: restore a \
         newer backup. It is not rebuilt, since {ONLY_COPY}"
    )]
    UnknownRows { partition: u32, offsets: Range<i64> },
    #[error(
        "partition {partition} has lost records, and the table waits until those from offset {offset} on are committed: a transaction may be open"
    )]
    OpenTransaction { partition: u32, offset: i64 },
    #[error("table.direct needs the folder {0} of the object store, which has other objects")]
    DirectFolderTaken(String),
    #[error("the metadata for table.direct is not written: {0}")]
    Direct(#[from] object_store::Error),
}
