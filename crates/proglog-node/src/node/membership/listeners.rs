//! What the greetings of other nodes say about their named listeners.

use super::Membership;

impl Membership {
    /// The address that another node last advertised for a listener.
    pub fn listener_address(&self, node: u64, name: &str) -> Option<String> {
        self.peer_states.listener_address(node, name)
    }

    /// Whether another node is alive, and has greeted without this listener.
    pub fn lacks_listener(&self, node: u64, name: &str) -> bool {
        self.peer_states.lacks_listener(node, name)
    }

    /// Describes each listener of this node that others lack. They may be too old to report that themselves.
    pub(crate) fn listener_warnings(&self) -> Vec<String> {
        let warning = |name: &String| {
            let lacking = self.others_known().into_iter().filter(|(id, _)| self.lacks_listener(*id, name));
            let nodes = lacking.map(|(id, _)| self.name_of(id)).collect::<Vec<_>>().join(", ");
            (!nodes.is_empty()).then(|| {
                format!(
                    "The listener {name} is missing on {nodes}, so its clients cannot use the partitions and groups led there: \
                     give all nodes the same --listener names"
                )
            })
        };
        self.listeners.keys().filter_map(warning).collect()
    }
}
