//! Why a file of a table cannot be read or written.

use parquet::errors::ParquetError;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FormatError {
    #[error("a batch cannot be read: {0}")]
    Batch(String),
    #[error(transparent)]
    Parquet(#[from] ParquetError),
    #[error("an Iceberg manifest cannot be used: {0}")]
    Manifest(String),
    #[error("table.json has version {found}, and this node reads version {known}: upgrade it")]
    NewerState { found: u32, known: u32 },
    #[error("a partition has more than {0} keys: give the topic more partitions")]
    TooManyKeys(usize),
}
