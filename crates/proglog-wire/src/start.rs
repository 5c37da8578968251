//! A position in a partition, as clients and the server name it.

/// Where reading begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "server", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "lowercase"))]
pub enum Start {
    /// With the first record that is there.
    Beginning,
    /// With the next one that comes.
    End,
    /// With this offset, in each partition that has it; others begin at the end that is nearer.
    Offset(i64),
    /// So many offsets before the end, in each partition.
    Last(i64),
    /// With the first record of this time or later, in milliseconds since 1970.
    Time(i64),
}
