//! Stores of objects.
//!
//! The trait is [`ObjectStore`]: [`open_s3`] for S3 and compatibles, [`Directory`] as the embedded default, [`open_cloud`] for
//! others. A [`Bucket`] is for objects that nobody has published.

mod account;
mod bucket;
mod cloud;
mod credentials;
#[cfg(feature = "crt")]
mod crt;
mod directory;
mod large_file;
mod listing;
mod profile;
mod root_fallback;
mod s3;
mod transport;
mod unfinished;
mod url;

pub(crate) use account::Account;
pub use bucket::{Bucket, BucketRequest};
pub(crate) use bucket::{Exactly, Pieces, pieces_of};
pub use cloud::open_cloud;
#[cfg(feature = "crt")]
pub use crt::open_crt;
pub use directory::Directory;
pub(crate) use listing::Listing;
pub use object_store::ObjectStore;
#[doc(hidden)]
pub use root_fallback::{claim_root, open_prefix};
pub use s3::{S3Options, open_s3};
pub(crate) use transport::client_of;
pub use transport::install_cryptography;
pub use unfinished::abort_unfinished;
pub use url::{S3Url, open_url};
