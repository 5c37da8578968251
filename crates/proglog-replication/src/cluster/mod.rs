//! How nodes talk to each other.
//!
//! [`Net`] gives a stream of bytes to an address: TCP, or memory in simulations. On it go frames, each with its checksum.
//! [`Peers`] has a link to each other node, on which questions are asked. What they ask is none of this module's business.
//!
//! **Invariant.** The questions of a link arrive in the order in which they were asked, or not at all: a connection that breaks takes
//! those that follow along.

mod frame;
#[cfg(test)]
pub(crate) mod fuzz;
mod hello;
mod link;
#[cfg(test)]
pub(crate) mod memory;
mod net;
mod peers;
mod refusal;
mod serving;
#[cfg(test)]
mod tests;

pub use frame::Frame;
pub use hello::{Hello, Lane, overhear, refuse};
pub(crate) use link::CATCH_UP_BYTES;
pub use link::{Link, LinkError};
pub use net::ACCEPT_AGAIN_AFTER;
pub use net::{Net, Tcp, accept};
pub use peers::{Contact, Peers};
pub use refusal::{HelloRefusal, RefusalCode};
pub use serving::{Answers, Reply, serve};
