//! Gives a client a token file. It is outside `client`, which is public API.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::client::Client;
use crate::token_source::TokenSource;

/// The same client, whose new connections prefer the token that a file has then to their first one.
pub fn with_token_file(
    mut client: Client,
    file: Option<PathBuf>,
    read: fn(&Path) -> Option<String>,
) -> Client {
    client.token_source = file.map(|path| Arc::new(TokenSource { path, read }));
    client
}
