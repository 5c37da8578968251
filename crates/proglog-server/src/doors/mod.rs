//! The doors of a node: one port for Kafka's protocol, gRPC and HTTP.
//!
//! `listener` tells by the first byte of a connection what it speaks. Each door turns requests into calls of
//! [`Node`](proglog_node::node::Node) and back, and knows nothing of files or replication.
//!
//! **Invariants.** Requests and answers that are on their way take no more memory than the `Budget` has; without room,
//! nothing more is read from sockets. A stalled client loses its connection only if others wait for the memory that such clients hold.
//! Connections that do no work have a limited number of seats in the `Lobby`.

mod budget;
mod console;
mod context;
mod credentials;
pub(crate) mod grpc;
mod guard;
mod handshake;
mod http;
mod iceberg;
mod ip_limit;
mod kafka;
mod listener;
mod lobby;
mod log_limit;
mod mapped_ports;
mod metrics;
mod network;
mod oidc;
mod origins;
mod pace;
mod pool;
mod prefetch;
mod produce;
mod proxy_protocol;
mod quota_state;
mod quotas;
mod receive;
mod redirects;
mod registry;
mod request_audit;
mod routing;
mod session;
mod share_session;
mod signers;

pub use listener::{OtherDoors, Server, ServerOptions, start_server};
pub use network::{Listener, NetworkOptions};
pub use oidc::{Oidc, OidcOptions};
pub use signers::{FileRights, Signers};

pub(crate) use budget::Budget;
