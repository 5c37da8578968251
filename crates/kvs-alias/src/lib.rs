//! Everything of the package `lsfs-kvs`, for programs that depend on it under the package name `kvs`.

#![forbid(unsafe_code)]

pub use store::*;
