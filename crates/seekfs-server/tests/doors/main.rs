//! The built command as programs meet it that know nothing of it: through a mount, through the S3 door, and beside its peers.

mod announced;
mod buckets;
mod cli;
mod faults;
mod foreign;
mod http;
mod mount;
mod objects;
mod peers;
mod reach;
mod s3;
#[path = "../../../seekfs/tests/namespaces/support/s3.rs"]
mod s3_server;
mod semantics;
mod store;
mod story;
mod support;
mod syncing;
mod trees;
