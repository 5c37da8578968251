//! The key-value store through its public interface.

mod backup;
mod feed;
mod store;
mod threads;
