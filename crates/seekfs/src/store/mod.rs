//! Stores of objects.
//!
//! The trait is [`ObjectStore`]: [`open_s3`] for S3 and compatibles, [`Directory`] as the embedded default, [`open_cloud`] for
//! others. A [`Bucket`] is for objects that nobody has published.

mod bucket;
mod cloud;
#[cfg(feature = "crt")]
mod crt;
mod directory;
mod s3;
mod url;

pub use bucket::{Bucket, BucketRequest};
pub(crate) use bucket::{Pieces, pieces_of};
pub use cloud::open_cloud;
#[cfg(feature = "crt")]
pub use crt::open_crt;
pub use directory::Directory;
pub use object_store::ObjectStore;
pub use s3::{S3Options, install_cryptography, open_s3};
pub use url::open_url;
