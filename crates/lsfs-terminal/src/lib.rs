//! What commands have in common, so that they look and feel the same.
//!
//! [`input`] and [`lines`] read standard input, [`output`] writes standard output, [`progress`] and [`log`] say on standard
//! error what is going on, and [`summary`] what was done. [`size`] reads and shows numbers of bytes, [`stop`] turns Ctrl-C into a request to stop in good
//! order, and [`exit`] has the exit codes. [`node`] finds the node on this machine.
//! [`text`], [`records`] and [`time`] read what people have saved or typed, and [`escape`] shows what is stored.
//! [`variables`] and [`memory`] fit a command to its container.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod commands;
pub mod escape;
pub mod exit;
#[cfg(feature = "commands")]
pub mod hints;
pub mod input;
pub mod lines;
#[cfg(feature = "commands")]
pub mod log;
pub mod memory;
#[cfg(feature = "commands")]
pub mod node;
pub mod output;
pub mod progress;
#[cfg(feature = "commands")]
pub mod records;
pub mod size;
pub mod stop;
pub mod summary;
pub mod text;
#[cfg(feature = "commands")]
pub mod time;
#[cfg(feature = "opentelemetry")]
mod traces;
pub mod variables;
