//! Lets a command outlive its JWT: each new connection reads the token file again.

use std::path::{Path, PathBuf};

pub(crate) struct TokenSource {
    pub(crate) path: PathBuf,
    pub(crate) read: fn(&Path) -> Option<String>,
}

impl TokenSource {
    /// `None` if the file is gone or empty, or is a pipe, which can be read only once.
    pub(crate) fn token(&self) -> Option<String> {
        self.path.is_file().then(|| (self.read)(&self.path))?.filter(|token| !token.is_empty())
    }
}
