//! Lets a command outlive its JWT: each new connection reads the token file again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::client::Client;

pub(crate) struct TokenSource {
    path: PathBuf,
    read: fn(&Path) -> Option<String>,
}

impl TokenSource {
    /// `None` if the file is gone or empty, or is a pipe, which can be read only once.
    pub(crate) fn token(&self) -> Option<String> {
        self.path.is_file().then(|| (self.read)(&self.path))?.filter(|token| !token.is_empty())
    }
}

/// The same client, whose new connections prefer the token that a file has then to their first one.
pub fn with_token_file(
    mut client: Client,
    file: Option<PathBuf>,
    read: fn(&Path) -> Option<String>,
) -> Client {
    client.token_source = file.map(|path| Arc::new(TokenSource { path, read }));
    client
}
