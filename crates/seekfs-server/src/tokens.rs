//! Who may read what on a server of its own. All its doors ask here.

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};

/// The secrets of a server. Everybody may read everything if no namespace has one.
#[derive(Clone, Default)]
pub struct Tokens {
    /// By the name of a namespace or bucket, and `*` for all that have none of their own.
    pub by_name: BTreeMap<String, String>,
    /// That of peers. It opens all namespaces.
    pub of_peers: Option<String>,
}

impl Tokens {
    /// Whether everybody may read everything.
    pub fn is_open(&self) -> bool {
        self.by_name.is_empty()
    }

    /// The token of a namespace.
    pub fn of(&self, name: &str) -> Option<&str> {
        self.by_name.get(name).or_else(|| self.by_name.get("*")).map(String::as_str)
    }

    /// Whether who shows a token may read a namespace.
    pub fn opens(&self, name: &str, shown: &str) -> bool {
        // Hashes do not tell in how many letters a guess was right.
        let shown = Sha256::digest(shown);
        self.of(name).into_iter().chain(self.of_peers.as_deref()).any(|token| Sha256::digest(token) == shown)
    }
}
