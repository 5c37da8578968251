//! TLS for clients, servers and nodes, from certificates and keys in PEM.
//!
//! **Invariant.** Each connection is checked against the certificates that are in force when it begins: no session is resumed.

mod client;
mod explain;
#[cfg(feature = "server")]
mod identity;
mod pem;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "cli")]
mod stores;
#[cfg(all(test, feature = "cli"))]
mod tests;
#[cfg(feature = "server")]
mod verify;
#[cfg(feature = "server")]
mod version1;

pub use client::{ALERT, ClientTls};
pub use explain::explain;
#[cfg(feature = "cli")]
pub use identity::alternative_names;
#[cfg(feature = "server")]
pub use identity::{CertificateIdentity, certified_name};
pub use pem::{Pem, TlsFault};
#[cfg(feature = "server")]
pub use server::{Port, ServerPems, ServerTls, accept_from, server_tls};
#[cfg(feature = "cli")]
pub use stores::{may_hold_key, open_key_store, open_trust_store};
