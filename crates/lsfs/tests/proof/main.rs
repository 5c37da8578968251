//! The proof kit: tests for the promises of docs/durability.md and docs/format.md, and defective engines that show that
//! the tests would notice. docs/design/0010-proof-kit.md explains each part.

mod crash_data_stream;
mod crash_final_data;
mod crash_segment_set;
mod crash_stream;
mod damage;
mod faults;
mod fuzz;
mod fuzz_segments;
mod golden;
mod journal;
mod journal_images;
mod manifest_rebuild;
mod mutants;
mod segment_repair;
mod segment_set_damage;
mod segment_set_faults;
mod segment_set_list;
mod unreadable;
