//! Versions of files in object storage.
//!
//! A reader names a version, a version names bytes by their hash, and bytes with a hash can be kept anywhere. So nothing that
//! was cached is ever stale. docs/design/0015-seekfs.md says more.
//!
//! [`layout`] has the names of objects, [`manifest`] what a version consists of; both are pure functions. [`store`] has the
//! places where objects are.
//!
//! ```
//! use std::sync::Arc;
//! use std::time::Duration;
//!
//! use seekfs::publish::{Changes, Content, Publisher, UploadOptions};
//! use seekfs::store::Directory;
//! use seekfs::{Options, SeekFs};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! let fs = SeekFs::new(Arc::new(Directory::new(dir.path())), &Options::default());
//!
//! let publisher = Publisher::new(fs.namespace("data")?, Duration::ZERO).await?;
//! let content = Content::Bytes("hello, world".into());
//! let mut changes = Changes::default();
//! changes.put(publisher.upload("greeting", content, None, &UploadOptions::default()).await?);
//! let version = publisher.publish(changes, None).await?;
//!
//! let view = fs.view("data", Some(version)).await?;
//! assert_eq!(view.file("greeting")?.read_whole(7..12).await?, "world");
//! # Ok(())
//! # }
//! ```

mod advisor;
mod answers;
mod bucket_tree;
mod budget;
mod cache;
mod chance;
mod error;
mod fetch;
mod flights;
mod hints;
pub mod layout;
pub mod manifest;
mod namespace;
mod objects;
mod open_file;
mod peers;
mod plan;
pub mod publish;
mod refusal;
mod retries;
mod runs;
mod scattered;
mod seekfs;
mod silence;
mod source;
mod stats;
pub mod store;
mod versions;

pub use advisor::FileUse;
pub use bucket_tree::{BucketEntry, BucketTree, FolderPage, PageStart};
pub use budget::Limits;
pub use cache::disk::CACHE_SEGMENTS;
#[doc(hidden)]
pub use chance::simulate;
pub use error::{Error, Result};
pub use hints::Hint;
pub use namespace::{Head, Namespace, namespaces};
pub use objects::{Object, Objects, Reply};
pub use open_file::{Ahead, OpenFile};
pub use peers::PEER_NAME_HEADER;
pub use retries::Retries;
pub use scattered::ScatteredReads;
pub use seekfs::{Options, SeekFs, View};
pub use stats::{Residence, Stats};
