//! What a node chooses where its clients say nothing.

use std::time::Duration;

use super::Admin;

#[derive(Clone, Copy, Debug)]
pub struct Defaults {
    /// Of a topic that is made on first use, or without a number.
    pub partitions: u32,
    /// The shortest session that a member of a group may ask for.
    pub session_min_ms: i32,
    /// The session of a member with `group.protocol=consumer`.
    pub consumer_session_ms: i32,
    /// Whether DeleteRecords works with `cleanup.policy=compact`, as in release `fa46388`.
    pub trims_compacted: bool,
    /// Whether consumers read from a follower in their rack.
    pub fetch_from_follower: bool,
}

impl Defaults {
    /// Those of Kafka, except for its minimum session timeout of 6 s: release `fa46388` accepted shorter ones.
    pub const USUAL: Defaults = Defaults {
        partitions: 1,
        session_min_ms: 1,
        consumer_session_ms: 45_000,
        trims_compacted: false,
        fetch_from_follower: false,
    };

    pub fn consumer_session(&self) -> Duration {
        Duration::from_millis(self.consumer_session_ms as u64)
    }

    /// How often such a member sends a heartbeat.
    pub fn consumer_heartbeat_ms(&self) -> i32 {
        self.consumer_session_ms.min(Defaults::USUAL.consumer_session_ms) / 9
    }
}

impl Admin {
    pub fn defaults(&self) -> Defaults {
        self.defaults.get().copied().unwrap_or(Defaults::USUAL)
    }

    /// Sets them once, before clients are served.
    pub fn set_defaults(&self, defaults: Defaults) {
        self.defaults.set(defaults).expect("they are set once");
    }
}
