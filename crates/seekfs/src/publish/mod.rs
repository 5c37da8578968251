//! Publishing: new versions of a namespace.
//!
//! A [`Publisher`] uploads single files and makes a version of [`Changes`]. [`Staging`] does both for a whole tree.

mod adopt;
mod changes;
mod contents;
mod digest;
mod gc;
mod hashes;
mod local;
mod parts;
mod publisher;
mod staging;
mod upload;

pub use adopt::BucketObject;
pub use changes::Changes;
pub use gc::{GcOptions, GcReport};
pub use hashes::KnownHashes;
pub use local::Content;
pub use publisher::Publisher;
pub use staging::{FileCounts, Staging};
pub use upload::UploadOptions;
