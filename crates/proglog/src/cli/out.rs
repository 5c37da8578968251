//! Calls the HTTP API, and prints its response as JSON or as text.

use hyper::Method;
use lsfs_terminal::output;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::http::{Answer, call};
use super::server_arg::ServerArg;

/// Which server, and how its answer is printed.
#[derive(Debug, clap::Args)]
pub(super) struct Out {
    #[command(flatten)]
    pub(super) server: ServerArg,
    /// Print the server's response as JSON
    #[arg(long)]
    pub(super) json: bool,
}

impl Out {
    /// Gets a path, and prints the answer.
    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        in_words: impl FnOnce(T) -> String,
    ) -> anyhow::Result<()> {
        self.call(Method::GET, path, None::<&()>, in_words).await
    }

    /// Calls a method on a path, and prints the answer.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<&(impl Serialize + Sync)>,
        in_words: impl FnOnce(T) -> String,
    ) -> anyhow::Result<()> {
        let answer = call(&self.server, method, path, body).await?;
        self.print(&answer, || answer.read().map(in_words))
    }

    /// Prints an answer as it is, or in words.
    pub(super) fn print(
        &self,
        answer: &Answer,
        in_words: impl FnOnce() -> anyhow::Result<String>,
    ) -> anyhow::Result<()> {
        match self.json {
            true => output::show(&[&answer.0[..], b"\n"].concat()),
            false => output::show(in_words()?.as_bytes()),
        }
    }
}
