//! Tells the cluster clock who votes, and operators when this node's system clock is wrong.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::Membership;
use crate::api::in_largest_unit;
use crate::node::clock::ClockSkew;

impl Membership {
    pub(super) fn update_clock_voters(&self) {
        let Some(peers) = &self.peers else { return };
        let mut members: BTreeSet<u64> = self.meta.read(|state| state.nodes().keys().copied().collect());
        if !members.remove(&self.identity.id) {
            // The metadata log is still being copied to this node.
            members.extend(peers.others());
        }
        self.clock.set_peers(&members);
    }

    /// Describes how the system clock differs from those of the other nodes, if it does.
    pub(crate) fn clock_warning(&self) -> Option<String> {
        let ClockSkew { peer, ahead_ms, is_outvoted } = self.clock.skew()?;
        // The extra percent keeps 30 days, less a network delay, from being rounded down to 29.
        let rounded_ms = ahead_ms.abs() + (ahead_ms.abs() / 100).min(5000);
        let (count, unit) = in_largest_unit(rounded_ms, ["days", "hours", "minutes", "seconds"]);
        let (node, peer) = (&self.identity.name, self.name_of(peer));
        let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
        let effect = match is_outvoted {
            true => format!("{node} uses the time of the majority"),
            false => "retention uses the time that a majority has reached".to_string(),
        };
        Some(format!("The clock of {node} is {count} {unit} {direction} that of {peer}, so {effect}"))
    }

    /// Logs when the system clock begins or ceases to differ.
    pub(super) fn log_clock_change(&self) {
        let warning = self.clock_warning();
        match (self.clock.has_warned.swap(warning.is_some(), Ordering::Relaxed), warning) {
            (false, Some(warning)) => tracing::warn!("{warning}; synchronise the clocks with NTP"),
            (true, None) => tracing::info!("the clock of this node agrees with the cluster again"),
            _ => {}
        }
    }
}
