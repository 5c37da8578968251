//! The two registries of an import, read by the same requests.

use std::time::Duration;

use anyhow::{Context, ensure};
use hyper::Method;
use lsfs_terminal::text::read_secret;
use reqwest::{Certificate, Client, StatusCode, Url};
use serde::de::DeserializeOwned;

use super::ImportArgs;
use crate::cli::exit::{No, WrongUsage};
use crate::cli::http::Session;
use crate::cli::schema::client::REGISTRY;
use crate::cli::server_arg::read_pem;

const ANSWER_TIME: Duration = Duration::from_secs(60);
const ANSWER_BYTES_MAX: usize = 256 << 20;

pub(super) enum Registry<'a> {
    Source(Source),
    Target(Session<'a>),
}

pub(super) struct Source {
    client: Client,
    url: Url,
    secret: Option<String>,
}

impl Source {
    pub(super) fn new(args: &ImportArgs) -> anyhow::Result<Source> {
        seekfs::store::install_cryptography();
        let client = Client::builder().timeout(ANSWER_TIME);
        let client = match &args.from_ca_file {
            Some(file) => client.tls_certs_only(Certificate::from_pem_bundle(&read_pem(file)?.bytes)?),
            None if args.from.scheme() == "http" => client.tls_certs_only([]),
            None => client,
        };
        let secret = args.from_credentials_file.as_deref().map(read_secret).transpose()?;
        Ok(Source { client: client.build()?, url: args.from.clone(), secret })
    }

    async fn get(&self, path: &str) -> anyhow::Result<Vec<u8>> {
        let request = self.client.get(format!("{}{path}", self.url.as_str().trim_end_matches('/')));
        let request = match self.secret.as_deref().map(|secret| secret.split_once(':').ok_or(secret)) {
            Some(Ok((user, password))) => request.basic_auth(user, Some(password)),
            Some(Err(token)) => request.bearer_auth(token),
            None => request,
        };
        // Without this header, Confluent Cloud leaves out the fields that old clients would refuse.
        let request = request.header("Confluent-Accept-Unknown-Properties", "true");
        let (mut response, mut body) = (request.send().await?, Vec::new());
        ensure!(response.status() != StatusCode::NOT_FOUND, No(format!("it has no {path}")));
        ensure!(
            response.status() != StatusCode::UNAUTHORIZED,
            "it wants a valid login: see --from-credentials-file"
        );
        response.error_for_status_ref()?;
        while let Some(part) = response.chunk().await? {
            body.extend(part);
            ensure!(
                body.len() <= ANSWER_BYTES_MAX,
                "the answer to {path} has more than {ANSWER_BYTES_MAX} bytes"
            );
        }
        Ok(body)
    }
}

/// Whether a registry has answered that it does not offer a route, or such a name.
fn is_unsupported(error: &anyhow::Error) -> bool {
    let status = error.downcast_ref().and_then(reqwest::Error::status);
    error.is::<WrongUsage>() || status.is_some_and(|status| matches!(status.as_u16(), 400 | 405 | 422 | 501))
}

impl Registry<'_> {
    /// `None` if it is not found.
    pub(super) async fn find<T: DeserializeOwned>(&mut self, path: &str) -> anyhow::Result<Option<T>> {
        let body = match self {
            Registry::Source(source) => source.get(path).await,
            Registry::Target(session) => session
                .call(Method::GET, &format!("{REGISTRY}{path}"), None::<&()>)
                .await
                .map(|it| it.0.into()),
        };
        match body {
            Err(error) if error.is::<No>() => Ok(None),
            body => serde_json::from_slice(&body?)
                .with_context(|| format!("the answer to {path} is not that of a schema registry")),
        }
    }

    /// The same for what not all registries offer.
    pub(super) async fn find_optional<T: DeserializeOwned>(
        &mut self,
        path: &str,
    ) -> anyhow::Result<Option<T>> {
        self.find(path).await.or_else(|error| if is_unsupported(&error) { Ok(None) } else { Err(error) })
    }

    pub(super) async fn get<T: DeserializeOwned>(&mut self, path: &str) -> anyhow::Result<T> {
        self.find(path)
            .await?
            .with_context(|| format!("it has no {path}; the URL of an lsfs ends with {REGISTRY}"))
    }
}
