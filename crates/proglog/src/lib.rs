//! A durable commit log for every Kafka and gRPC client.
//!
//! Producers append records to a *topic*, and consumers read them by number, for as long as they are kept. A record is on the
//! disk when its producer hears of it.
//!
//! - [`client`] is a client for this server and others that speak Kafka's protocol, and [`batch`] the unit in which records
//!   travel and are stored.
//! - [`node`] is what a server holds open: the [`partition`]s of its topics and the [`meta`] log, each a replicated log
//!   ([`raft`]). [`doors`] are the ways in: Kafka's protocol, gRPC and HTTP, all on one port.
//! - [`tier`] is where old records go: files in an object store.
//! - [`cluster`] is how nodes talk to each other: connections, frames, questions and answers.
//! - [`tls`] and [`access`] say who calls, and what it may do.
//! - [`filter`] chooses records for people, in the console and in `proglog consume`.
//! - [`observers`] are consumers inside the server: alerts, backups, views.
//! - [`metrics`] is what a node counts while it works.
//! - [`cli`] is the command `proglog`.
//!
//! The design and its reasons are in `docs/design/0014-proglog.md` and `0016-cluster.md`, the bytes on disk in `docs/format.md`.

#![forbid(unsafe_code)]

#[cfg(feature = "server")]
pub mod access;
#[cfg(feature = "server")]
pub mod api;
pub mod batch;
#[cfg(feature = "cli")]
pub mod cli;
pub mod client;
#[cfg(feature = "server")]
pub mod cluster;
#[cfg(feature = "server")]
pub mod doors;
#[cfg(feature = "server")]
pub mod filter;
#[cfg(feature = "server")]
mod groups;
#[cfg(feature = "server")]
pub mod meta;
#[cfg(feature = "server")]
pub mod metrics;
#[cfg(feature = "server")]
mod nearest;
#[cfg(feature = "server")]
pub mod node;
#[cfg(feature = "server")]
pub mod observers;
#[cfg(feature = "server")]
pub mod partition;
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "a client needs only some of it"))]
mod parts;
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "a client needs only some of it"))]
mod protocol;
#[cfg(feature = "server")]
pub mod raft;
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "a client needs only some of it"))]
mod scram;
#[cfg(all(test, feature = "server"))]
mod sim;
pub mod socket;
#[cfg(feature = "server")]
pub mod threads;
#[cfg(feature = "server")]
pub mod tier;
pub mod tls;
