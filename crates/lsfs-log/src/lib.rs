//! Segmented logs over interchangeable stores: the module [`lsfs::log`] as a crate. The principal type is [`Log`].

#![forbid(unsafe_code)]

pub use lsfs::log::*;
