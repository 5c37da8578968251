//! What a node chooses where its clients say nothing.

use super::Node;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Defaults {
    /// Of a topic that is made on first use, or without a number.
    pub(crate) partitions: u32,
    /// The shortest session that a member of a group may ask for.
    pub(crate) session_min_ms: i32,
}

impl Defaults {
    /// Those of Kafka.
    pub(crate) const USUAL: Defaults = Defaults { partitions: 1, session_min_ms: 6000 };
}

impl Node {
    pub(crate) fn defaults(&self) -> Defaults {
        self.defaults.get().copied().unwrap_or(Defaults::USUAL)
    }

    /// Sets them once, before clients are served.
    #[cfg(feature = "cli")]
    pub(crate) fn set_defaults(&self, defaults: Defaults) {
        self.defaults.set(defaults).expect("they are set once");
    }
}
