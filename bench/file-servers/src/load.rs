//! What clients ask of a server.

/// What is read at random places.
pub(crate) enum Load {
    /// So many bytes in one request.
    Range(u64),
    /// So many items of 4 KiB in one request.
    Readv(usize),
}
