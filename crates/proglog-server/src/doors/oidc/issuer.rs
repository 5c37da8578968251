//! Downloads an issuer's keys. No URL ever comes from a token.

use std::error::Error;
use std::net::IpAddr;
use std::time::Duration;

use reqwest::{Certificate, Client, Url};
use serde_json::Value;

use super::OidcOptions;
use super::jwks::{self, Key};

/// The limit for one request, including its body.
const REQUEST_TIME: Duration = Duration::from_secs(5);
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

pub(super) struct Issuer {
    client: Client,
    url: Url,
    /// If `url` is a discovery document, the issuer that it must name. Otherwise `url` has the keys.
    discovers: Option<String>,
}

impl Issuer {
    pub(super) fn new(options: &OidcOptions) -> Result<Issuer, String> {
        let (flag, url) = match &options.jwks_url {
            Some(url) => ("--oidc-jwks-url", url.clone()),
            None => {
                let base = options.issuer.trim_end_matches('/');
                ("--oidc-issuer", format!("{base}/.well-known/openid-configuration"))
            }
        };
        let url = parse_url(&url)
            .ok_or_else(|| format!("{flag} must be an https:// or http:// URL without a password"))?;
        let (has_tls, host) = (url.scheme() == "https", url.host_str().unwrap_or_default());
        let is_local = host == "localhost"
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        if !has_tls && !is_local {
            tracing::warn!(%url, "OIDC keys are fetched without TLS: whoever can alter them can forge tokens");
        }
        seekfs::store::install_cryptography();
        let builder = || {
            // Neither a redirect nor the discovery document may lead from TLS to plain text.
            let builder = Client::builder().https_only(has_tls);
            let builder = builder.timeout(REQUEST_TIME).user_agent("lsfs").pool_max_idle_per_host(0);
            if is_local { builder.no_proxy() } else { builder }
        };
        let built = match &options.ca_pem {
            Some(_) if !has_tls => return Err(format!("--oidc-ca-file needs an https:// URL in {flag}")),
            Some(pem) => {
                let roots = Certificate::from_pem_bundle(pem).ok().filter(|roots| !roots.is_empty());
                builder().tls_certs_only(roots.ok_or("--oidc-ca-file has no PEM certificate")?).build()
            }
            None if has_tls => builder().build(),
            // The system may have no CAs.
            None => builder().build().or_else(|_| builder().tls_certs_only([]).build()),
        };
        let client = built.map_err(|error| {
            format!("{flag}: {}; give the issuer's CA with --oidc-ca-file", root_cause(&error))
        })?;
        Ok(Issuer { client, url, discovers: options.jwks_url.is_none().then(|| options.issuer.clone()) })
    }

    pub(super) async fn download_keys(&self) -> Result<Vec<Key>, String> {
        let mut url = self.url.clone();
        if let Some(expected) = &self.discovers {
            let document = self.get(&url).await?;
            let named = document["issuer"].as_str().unwrap_or_default();
            if named != expected.as_str() {
                let named = named.escape_debug().to_string();
                return Err(format!(
                    "{url} names the issuer \"{named:.200}\", which --oidc-issuer must equal"
                ));
            }
            let found = document["jwks_uri"].as_str().and_then(parse_url);
            url = found.ok_or_else(|| format!("{url} has no usable jwks_uri; set --oidc-jwks-url"))?;
        }
        let set = self.get(&url).await?;
        jwks::parse(&set).ok_or_else(|| format!("{url} is not a JSON Web Key Set"))
    }

    async fn get(&self, url: &Url) -> Result<Value, String> {
        let failed = |error: reqwest::Error| {
            let cause = root_cause(&error);
            let advice =
                if cause.contains("UnknownIssuer") { "; give its CA with --oidc-ca-file" } else { "" };
            format!("{url}: {cause}{advice}")
        };
        let mut response = self.client.get(url.clone()).send().await.map_err(failed)?;
        if !response.status().is_success() {
            return Err(format!("{url} answers {}", response.status()));
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            if body.len() + chunk.len() > DOCUMENT_BYTES_MAX {
                return Err(format!("{url} sends more than {DOCUMENT_BYTES_MAX} bytes"));
            }
            body.extend_from_slice(&chunk);
        }
        serde_json::from_slice(&body).map_err(|_| format!("{url} does not send JSON"))
    }
}

/// URLs appear in the log and the status, so they must have no password.
fn parse_url(text: &str) -> Option<Url> {
    Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https") && url.password().is_none())
}

fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
