//! TLS for clients, servers and nodes, from certificates and keys in PEM.
//!
//! **Invariant.** Each connection is checked against the certificates that are in force when it begins: no session is resumed.

mod client;
mod pem;
#[cfg(feature = "server")]
mod server;

pub use client::ClientTls;
pub use client::{ALERT, explain};
pub use pem::{Pem, TlsFault};
#[cfg(feature = "cli")]
pub use server::alternative_names;
#[cfg(feature = "server")]
pub use server::certified_name;
#[cfg(feature = "server")]
pub use server::{Port, ServerPems, ServerTls};
