//! Observers: consumers that live in the server, and go on where they were after a crash.
//!
//! A [`LogObserver`] is shown the records of one topic. The [`LogEventPublisher`] runs it on a thread of its own (`life`), keeps its
//! [`Cursor`] (`saved`), and starts it again when it fails. Five are built in: [`Analytics`], [`Alerts`], [`Backup`], [`Counts`]
//! and [`Forward`]. docs/observers.md tells how they are used, docs/design/0023-observers.md why they are so.
//!
//! **Invariants.** Observers read the log as any consumer does, and nothing waits for them. A cursor is saved only with the state that
//! belongs to it, and only after [`LogObserver::flush`] or at the observer's own wish.

mod alerts;
mod analytics;
mod backup;
mod counts;
mod cursor;
mod delivery;
mod divergence;
mod field;
mod forward;
mod freshness;
mod life;
mod progress;
mod publisher;
mod saved;
mod source;
mod tombstones;
mod verification;
mod windows;

pub use alerts::{Alerts, Rule};
pub use analytics::Analytics;
pub use backup::{Backup, BackupReader};
pub use counts::Counts;
pub use cursor::{Cursor, ObserverError};
pub use field::Field;
pub use forward::Forward;
pub use life::LogObserver;
pub use progress::{ObserverOptions, Progress};
pub use publisher::{LogEventPublisher, PublisherError};
pub use windows::Period;
pub use windows::milliseconds;
