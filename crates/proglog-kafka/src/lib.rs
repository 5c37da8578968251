//! Kafka's protocol, and a client for it.
//!
//! [`protocol`] has the messages, and [`client`] a producer and a consumer. Neither needs a disk.
//!
//! This is a part of `lsfs-proglog`. Only what that crate re-exports and documents is a promise.

#![doc(hidden)]
#![forbid(unsafe_code)]

pub mod client;
pub mod protocol;
pub mod token_file;
mod token_source;
