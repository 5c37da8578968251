//! The entry from which on commands are applied by the rules of level 10.
//!
//! That level changes the outcome of older commands: which leaders they move, which transactional ids they evict, and whose offset wins.
//! Old entries must replay as before, and a single node has no entry that names its level. So the log itself marks the switch.

use super::stored::stored;

pub(super) const ISOLATION_LEVEL: u32 = 10;

/// Written before the first command whose outcome depends on the level, once all nodes have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Activation {
    Level10,
    /// From here on, removed users are remembered.
    Level11,
}

stored!(enum Activation {
    10 => Level10 {},
    11 => Level11 {},
});

impl Activation {
    pub(super) fn level(&self) -> u32 {
        match self {
            Activation::Level10 => ISOLATION_LEVEL,
            Activation::Level11 => super::PRINCIPAL_LEVEL,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Semantics {
    Legacy,
    Level10,
}

impl Semantics {
    pub(super) fn of_level(level: u32) -> Semantics {
        if level < ISOLATION_LEVEL { Semantics::Legacy } else { Semantics::Level10 }
    }
}
