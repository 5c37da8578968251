//! Share groups at the leader of a partition (KIP-932): which record is locked to which worker, and what happens to it.
//!
//! `window` is the state machine of one group in one partition, and `partition` connects it to the log, through `batches`.
//! `leader` has all of this node's, and saves them in the metadata log. `session` is what a worker's connection holds.
//!
//! **Invariants.** An acknowledgement is confirmed only once it is saved. A fetch that begins after that never gets the record:
//! before a node delivers, it shows by a save or by its followers that nobody has taken its place.

mod batches;
mod dead_letters;
mod error;
mod leader;
mod partition;
mod session;
mod window;

pub use error::ShareError;
pub use leader::SharePartitions;
pub use partition::Delivery;
pub use session::{ShareSession, ShareTurn};
pub use window::{Acknowledgement, Acquired, Demand};
