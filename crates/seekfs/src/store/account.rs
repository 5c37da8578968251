//! The other buckets of a server: those that are mounted as they are, and those whose objects a version has adopted.

use std::fmt;
use std::sync::{Arc, OnceLock};

use super::bucket::Bucket;
use super::s3::S3Options;
use crate::error::Result;

/// A server of S3 and the keys for it. By default they are those of the environment. A manifest never chooses them.
#[derive(Default)]
pub(crate) struct Account {
    options: OnceLock<S3Options>,
    /// All others share its connections and its keys.
    first: OnceLock<Bucket>,
}

impl Account {
    /// The first call counts.
    pub(crate) fn set(&self, options: &S3Options) {
        self.options.get_or_init(|| options.clone());
    }

    pub(crate) fn bucket(&self, name: &str) -> Result<Arc<Bucket>> {
        let first = match self.first.get() {
            Some(first) => first,
            None => {
                let options = self.options.get_or_init(S3Options::from_env).clone();
                let opened = Bucket::open(&S3Options { bucket: name.to_string(), ..options })?;
                self.first.get_or_init(|| opened)
            }
        };
        first.beside(name).map(Arc::new)
    }
}

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Account").finish_non_exhaustive()
    }
}
