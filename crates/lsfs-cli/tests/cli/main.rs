//! The command `lsfs`, run as its users run it.

mod bad_input;
mod bench;
mod beside;
mod cat;
mod clerk;
mod config;
mod damage;
mod data;
mod dump;
mod exit_codes;
mod follow;
mod golden;
mod guides;
mod inspect;
mod interrupt;
mod kill;
mod kinds;
mod mapped;
mod names;
mod record;
mod repair;
mod state;
mod support;
mod tiered;
mod truncate;
mod up;
