//! What the protocols know of their connection.

use std::sync::Arc;

use super::Doors;
use crate::doors::handshake::note_refusal;
use crate::doors::ip_limit::EXCEEDED;
use crate::doors::lobby::Seat;
use crate::doors::mapped_ports::MappedPorts;
use crate::doors::network::Listener;
use crate::doors::proxy_protocol::Endpoints;

/// A connection whose client address is known.
#[derive(Clone)]
pub(super) struct Link {
    pub(super) doors: Arc<Doors>,
    pub(super) seat: Arc<Seat>,
    pub(super) listener: Arc<Listener>,
    pub(super) ends: Endpoints,
    /// It is over the limit of its address.
    pub(super) is_probe_only: bool,
}

impl Link {
    pub(super) fn mapped_ports(&self) -> Option<&MappedPorts> {
        self.doors.mapped_ports.as_deref().filter(|_| self.listener.name.is_none())
    }

    pub(super) fn note_ip_limit(&self) {
        self.doors.ip_limit.note_refusal(self.ends.client.ip());
        self.note_limit(EXCEEDED);
    }

    pub(super) fn note_limit(&self, cause: &'static str) {
        note_refusal(
            &self.doors.context.node.metrics().refused.busy,
            &self.listener,
            self.ends.client,
            cause,
        );
    }
}
