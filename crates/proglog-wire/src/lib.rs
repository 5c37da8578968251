//! What travels between clients and servers, and the ways on which it does.
//!
//! Record [`batch`]es, the fields of messages ([`codec`]), [`socket`]s, [`tls`] and [`scram`].
//!
//! This is a part of `lsfs-proglog`. Only what that crate re-exports and documents is a promise.

#![doc(hidden)]
#![forbid(unsafe_code)]

pub mod batch;
pub mod checksum;
pub mod codec;
pub mod parts;
pub mod scram;
pub mod socket;
pub mod start;
pub mod threads;
pub mod tls;
