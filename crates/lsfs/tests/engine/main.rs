//! The engine through its public interface, and the rules of this repository.

mod clerk;
mod consistency;
mod dump;
mod files;
mod format_examples;
mod journal;
mod models;
mod page_cache;
mod pinning_disk;
mod record_stream;
mod regressions;
mod repair;
mod repair_segment_set;
mod segment_set;
mod segment_set_model;
mod stale_slices;
mod threads;
mod waiting;
