//! The kinds of questions that nodes ask each other. Smaller numbers are questions about logs.

pub(super) const JOIN: u8 = 32;
pub(super) const GREET: u8 = 33;
pub(super) const DESCRIBE: u8 = 34;
pub(super) const PRODUCE: u8 = 35;
pub(super) const READ: u8 = 36;
pub(super) const WAIT: u8 = 37;
pub(super) const REPORT: u8 = 38;
pub(super) const EXPLAIN: u8 = 39;
pub(super) const CHANGES: u8 = 40;
pub(super) const MEMBERS: u8 = 41;
pub(super) const FIGURES: u8 = 42;
pub(super) const GLANCE: u8 = 43;
pub(super) const PULSE: u8 = 44;
pub(super) const CLEAN: u8 = 45;
pub(super) const CLEAN_EVERYWHERE: u8 = 46;
pub(super) const RECOVER: u8 = 47;
pub(super) const CLEAR_LOSSES: u8 = 48;
