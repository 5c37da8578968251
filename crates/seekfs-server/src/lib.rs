//! Doors to [`seekfs`]: each is a thin translation.
//!
//! [`http`] has routes and [`s3`] answers all other paths; another server may take both into its own. [`mount`] is a file system.
//! [`config`] is the one configuration of all commands.

mod body;
pub mod cli;
mod conditions;
pub mod config;
pub mod http;
#[cfg_attr(any(feature = "no-mount", not(target_os = "linux")), path = "mount/absent.rs")]
pub mod mount;
pub mod node;
pub mod paths;
pub mod s3;
pub mod tokens;
