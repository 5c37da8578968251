//! What the HTTP interface says of tables.

use serde::{Deserialize, Serialize};

/// `GET /v1/tables`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TableList {
    /// How many there are on all pages.
    pub total: usize,
    /// By name.
    pub tables: Vec<TableInfo>,
}

/// `GET /v1/tables/{topic}`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TableInfo {
    /// Its topic, and its folder.
    pub name: String,
    /// The namespace with that folder, which is a bucket of the S3 endpoint.
    pub namespace: String,
    /// The node that writes it.
    pub writer: Option<String>,
    /// When its files last changed. Until that is known, the four counts are 0.
    pub updated_ms: Option<i64>,
    /// One for each record.
    pub rows: u64,
    /// The rows that have an error.
    pub misfits: u64,
    /// Its Parquet files.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// The offsets that it has not reached, up to the first open transaction of each partition.
    pub lag: Option<u64>,
    /// Whether it has just the topic's records. In the answer to an update, those count that the topic had at its beginning.
    pub is_current: bool,
    /// Why it does not go on.
    pub error: Option<String>,
    /// Only the description of one table has them.
    pub columns: Vec<TableColumn>,
}

/// A column of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TableColumn {
    /// Its name in queries.
    pub name: String,
    /// Such as `long` or `decimal(9, 2)`.
    #[serde(rename = "type")]
    pub type_name: String,
    /// The field of the values that it holds, if any.
    pub field: Option<String>,
}
