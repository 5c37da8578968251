//! How much the registry holds. Each node has all of it in memory.

use proglog_node::api::StatusFinding;
use proglog_node::meta::CONTRACT_LEVEL;
use proglog_node::node::Node;

use super::fault::{Outcome, refuse};

/// Of compressed schemas.
const REGISTRY_BYTES_MAX: usize = 96 << 20;
/// Older nodes count the registry against the limit of the whole state.
const BYTES_MAX_OF_LEVEL_8: usize = 16 << 20;

pub(in crate::doors) struct Capacity {
    pub(in crate::doors) schemas: usize,
    pub(in crate::doors) bytes: usize,
    pub(in crate::doors) limit_bytes: usize,
}

impl Capacity {
    pub(in crate::doors) fn of(node: &Node) -> Capacity {
        node.meta().read(|state| Capacity {
            schemas: state.schemas().schema_count(),
            bytes: state.schemas().bytes(),
            limit_bytes: if state.level() >= CONTRACT_LEVEL {
                REGISTRY_BYTES_MAX
            } else {
                BYTES_MAX_OF_LEVEL_8
            },
        })
    }

    /// A warning when the registry is 80 % full, and an alarm from 95 % on.
    pub(in crate::doors) fn finding(&self) -> Option<StatusFinding> {
        let percent = self.bytes / (self.limit_bytes / 100);
        (percent >= 80).then(|| StatusFinding {
            text: format!("The schema registry is {percent} % full: {}", self.remedy()),
            is_alarm: percent >= 95,
            command: "lsfs schemas list".to_string(),
        })
    }

    fn remedy(&self) -> &'static str {
        match self.limit_bytes {
            REGISTRY_BYTES_MAX => "delete unused subjects permanently",
            _ => "upgrade all nodes, or delete unused subjects permanently",
        }
    }
}

/// The last room on a disk is for what frees some: a node stops when its meta log cannot be written.
pub(super) fn check_room(node: &Node, more_bytes: usize) -> Outcome<()> {
    if more_bytes == 0 {
        return Ok(());
    }
    let capacity = Capacity::of(node);
    if capacity.bytes + more_bytes > capacity.limit_bytes {
        refuse!(TooLarge, "the registry holds at most {} bytes: {}", capacity.limit_bytes, capacity.remedy());
    }
    let nodes = node.nodes("");
    let is_needed = nodes.iter().filter(|it| it.is_alive && !it.is_full).count() <= nodes.len() / 2;
    if let Some(full) = nodes.iter().find(|it| it.is_full && is_needed) {
        refuse!(Store, "the disk of {} is nearly full: free some space", full.name);
    }
    Ok(())
}
