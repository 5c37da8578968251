//! The key-value store through its public interface.

mod backup;
mod cold;
mod feed;
mod store;
mod threads;
