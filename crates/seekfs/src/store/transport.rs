//! HTTP to every object store: certificates and proxies, patience with throttling and slow lines, and refusals in words.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt, TryStreamExt};
use http_body_util::BodyExt;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientOptions, Result};
use reqwest::{
    Body, Certificate, Client, ClientBuilder, NoProxy, Proxy, Response, StatusCode, header, redirect,
};
use tokio::time::{Instant, timeout};

use super::profile::{Profile, variable};
use crate::error::last_cause;
use crate::refusal::Refusal;
use crate::retries::Retries;
use crate::silence::{LastHeard, back_off};

/// A server that takes no connection within this time is unreachable.
const CONNECT_TIME: Duration = Duration::from_secs(5);
/// And so is one that neither takes nor sends a byte for this long.
const STALL_TIME: Duration = Duration::from_secs(300);
/// A burst opens many connections, and each keeps a descriptor and its buffers until it has been idle for this long.
const IDLE_TIME: Duration = Duration::from_secs(10);
const REDIRECTS_MAX: usize = 5;
/// The progress of an upload is seen in steps of this size.
const STEP_BYTES: usize = 64 << 10;
/// The waits while a store throttles add up to about two minutes, well within the 15 for which a signature is good.
const WHILE_THROTTLED: Retries = Retries { attempts: 16, first_wait: Duration::from_millis(200) };
const WAIT_MAX: Duration = Duration::from_secs(10);
/// A cache waits about five seconds: it asks again itself, and its readers have deadlines.
const WHILE_CACHE_IS_THROTTLED: Retries = Retries { attempts: 6, ..WHILE_THROTTLED };

pub(super) fn generic(reason: impl ToString) -> object_store::Error {
    object_store::Error::Generic { store: "S3", source: reason.to_string().into() }
}

/// Chooses the cryptography for TLS, unless the program has chosen one. Clients that are made before would panic.
pub fn install_cryptography() {
    static INSTALLED: std::sync::Once = std::sync::Once::new();
    INSTALLED.call_once(|| {
        #[allow(deprecated, reason = "the other provider is a large C library")]
        let _chosen = rustls::crypto::ring::default_provider().install_default();
    });
}

/// Builds a client, also on a system without certificates: `http://` needs none.
pub(crate) fn client_of(builder: impl Fn() -> ClientBuilder) -> reqwest::Result<Client> {
    install_cryptography();
    builder().build().or_else(|_| builder().tls_certs_only([]).build())
}

/// The authorities that are trusted beside the system's.
fn certificates() -> Result<Vec<Certificate>> {
    let parse = |pem: &[u8], name: &str| {
        let found = Certificate::from_pem_bundle(pem).ok().filter(|found| !found.is_empty());
        found.ok_or_else(|| generic(format!("{name} has no certificates in PEM")))
    };
    let mut all = Vec::new();
    if let Some(path) = Profile::chosen().ca_bundle() {
        let name = format!("the CA bundle {}", path.display());
        let pem = std::fs::read(path).map_err(|error| generic(format!("could not read {name}: {error}")))?;
        all.extend(parse(&pem, &name)?);
    }
    if let Some(pem) = variable("AWS_PROXY_CA_CERTIFICATE") {
        all.extend(parse(pem.as_bytes(), "AWS_PROXY_CA_CERTIFICATE")?);
    }
    Ok(all)
}

/// Sends the requests of one store. Clones share their connections.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    pub(super) client: Client,
    while_throttled: Retries,
}

impl Transport {
    /// With Amazon's settings. A store without `retries` is that of a cache.
    pub(super) fn for_s3(retries: Option<Retries>) -> Result<Transport> {
        let proxy = variable("AWS_PROXY_URL").map(Proxy::all).transpose();
        let excluded = variable("AWS_PROXY_EXCLUDES").and_then(|hosts| NoProxy::from_string(&hosts));
        let proxy =
            proxy.map_err(|_| generic("AWS_PROXY_URL is no URL"))?.map(|proxy| proxy.no_proxy(excluded));
        Transport::new(retries, &certificates()?, proxy)
    }

    /// Without a `proxy`, that of `HTTPS_PROXY` or `HTTP_PROXY` is used.
    pub(super) fn new(
        retries: Option<Retries>,
        trusted: &[Certificate],
        proxy: Option<Proxy>,
    ) -> Result<Transport> {
        let client = client_of(|| {
            let builder = Client::builder().user_agent(concat!("seekfs/", env!("CARGO_PKG_VERSION")));
            // Many connections carry more than one of HTTP/2. reqwest's redirects would take the session token elsewhere.
            let builder = builder.http1_only().redirect(redirect::Policy::none());
            let builder = builder.no_gzip().no_brotli().no_zstd().no_deflate();
            let builder = builder.connect_timeout(CONNECT_TIME);
            // reqwest would set a shorter one. Other systems have none, and each request is watched anyway.
            #[cfg(target_os = "linux")]
            let builder = builder.tcp_user_timeout(STALL_TIME);
            let builder = builder.pool_idle_timeout(IDLE_TIME);
            proxy.iter().cloned().fold(builder.tls_certs_merge(trusted.to_vec()), ClientBuilder::proxy)
        });
        let while_throttled = if retries.is_some() { WHILE_THROTTLED } else { WHILE_CACHE_IS_THROTTLED };
        Ok(Transport { client: client.map_err(|error| generic(last_cause(&error)))?, while_throttled })
    }

    /// Sends a request until the store stops throttling it.
    pub(super) async fn patiently<E, F: Future<Output = Result<Response, E>>>(
        &self,
        send: impl Fn() -> F,
    ) -> Result<Result<Response, Refusal>, E> {
        let mut waits = self.while_throttled.waits();
        loop {
            let answer = send().await?;
            if answer.status().is_success() {
                return Ok(Ok(answer));
            }
            let refusal = Refusal::of(answer).await;
            let Some(wait) = waits.next().filter(|_| refusal.is_throttling()) else {
                return Ok(Err(refusal));
            };
            tracing::info!("{refusal}; waiting");
            back_off(wait.max(refusal.retry_after.unwrap_or_default()).min(WAIT_MAX)).await;
        }
    }

    /// Some gateways send their clients on to the server that has the object.
    async fn follow(&self, mut request: HttpRequest) -> Result<Response, HttpError> {
        for _ in 0..REDIRECTS_MAX {
            let answer = self.send(request.clone()).await?;
            let location =
                answer.headers().get(header::LOCATION).filter(|_| answer.status().is_redirection());
            let next = location.and_then(|location| answer.url().join(location.to_str().ok()?).ok());
            let next = next.filter(|next| next.scheme() == "https" || answer.url().scheme() == "http");
            let Some((Ok(uri), next)) = next.map(|next| (next.as_str().parse(), next)) else {
                return Ok(answer);
            };
            if next.origin() != answer.url().origin() {
                request.headers_mut().remove(header::AUTHORIZATION);
                request.headers_mut().remove("x-amz-security-token");
            }
            *request.uri_mut() = uri;
        }
        self.send(request).await
    }

    async fn send(&self, request: HttpRequest) -> Result<Response, HttpError> {
        let ((mut head, body), heard) = (request.into_parts(), LastHeard::now());
        let mut request = self.client.request(head.method.clone(), head.uri.to_string());
        if !head.method.is_safe() {
            head.headers.insert(header::CONTENT_LENGTH, body.content_length().into());
            request = request.body(Body::wrap_stream(in_steps(body, heard.clone())));
        }
        let answer = heard.watch(STALL_TIME, request.headers(head.headers).send()).await;
        // Any request may be repeated: whoever writes allows for one that arrives twice.
        answer
            .ok_or_else(stalled)?
            .map_err(|error| HttpError::new_boxed(HttpErrorKind::Request, unreachable(&error).into()))
    }
}

/// Why a request has no answer.
pub(super) fn unreachable(error: &reqwest::Error) -> String {
    let (server, reason) = (error.url().map(|url| url.origin().ascii_serialization()), last_cause(error));
    let advice = if is_unknown_issuer(error) { "; name its authority in AWS_CA_BUNDLE" } else { "" };
    format!("the object store cannot be reached at {}: {reason}{advice}", server.unwrap_or_default())
}

fn is_unknown_issuer(error: &(dyn std::error::Error + 'static)) -> bool {
    if let Some(tls) = error.downcast_ref::<rustls::Error>() {
        return matches!(tls, rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer));
    }
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
        Some(wrapped) => is_unknown_issuer(wrapped),
        None => error.source().is_some_and(is_unknown_issuer),
    }
}

fn stalled() -> HttpError {
    HttpError::new_boxed(
        HttpErrorKind::Timeout,
        format!("the object store has stalled for {STALL_TIME:?}").into(),
    )
}

/// A body of which each step that the connection takes is a sign of life.
fn in_steps(body: HttpRequestBody, heard: LastHeard) -> impl Stream<Item = Result<Bytes, HttpError>> {
    let steps = |whole: Bytes| {
        let starts = (0..whole.len()).step_by(STEP_BYTES);
        stream::iter(starts.map(move |start| Ok(whole.slice(start..whole.len().min(start + STEP_BYTES)))))
    };
    body.into_data_stream().map_ok(steps).try_flatten().inspect(move |_| {
        heard.reach(Instant::now());
    })
}

fn is_listing(request: &HttpRequest) -> bool {
    let mut parameters = request.uri().query().unwrap_or_default().split('&');
    parameters.any(|parameter| parameter == "list-type=2" || parameter == "comp=list")
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut answer = match self.patiently(|| self.follow(request.clone())).await? {
            Ok(answer) => answer,
            // `object_store` would begin again.
            Err(refusal) if refusal.is_throttling() => {
                return Err(HttpError::new_boxed(HttpErrorKind::Unknown, refusal.to_string().into()));
            }
            Err(refusal) => {
                let mut response = HttpResponse::new(refusal.to_string().into());
                // By its status, a missing bucket would be a missing object, and a wrong region would be temporary.
                let is_final = refusal.cause().is_some() && refusal.status != StatusCode::UNAUTHORIZED;
                *response.status_mut() = match refusal.status {
                    _ if is_final => StatusCode::FORBIDDEN,
                    // As from a proxy. It says nothing of any object, so it must not count as damage.
                    StatusCode::NOT_FOUND if is_listing(&request) => StatusCode::BAD_REQUEST,
                    status => status,
                };
                return Ok(response);
            }
        };
        let (status, headers) = (answer.status(), std::mem::take(answer.headers_mut()));
        let broken = |error: reqwest::Error| HttpError::new(HttpErrorKind::Interrupted, error.without_url());
        let pieces = stream::try_unfold(answer, move |mut answer| async move {
            let piece = timeout(STALL_TIME, answer.chunk()).await.map_err(|_| stalled())?.map_err(broken)?;
            Ok::<_, HttpError>(piece.map(|piece| (piece, answer)))
        });
        let mut response =
            HttpResponse::new(HttpResponseBody::new(BodyExt::map_err(Body::wrap_stream(pieces), broken)));
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        Ok(response)
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_issuer_is_recognised_by_its_type() {
        use std::io::Error;

        use rustls::CertificateError::{Expired, UnknownIssuer};

        for (fault, expected) in [(UnknownIssuer, true), (Expired, false)] {
            // tokio-rustls and hyper-rustls each add an I/O error.
            let wrapped = Error::other(Error::other(rustls::Error::InvalidCertificate(fault)));
            assert_eq!(is_unknown_issuer(&HttpError::new(HttpErrorKind::Connect, wrapped)), expected);
        }
        assert!(!is_unknown_issuer(&Error::other("UnknownIssuer")));
    }

    #[tokio::test]
    async fn a_listing_that_is_not_found_is_no_missing_object() {
        use std::io::{BufRead, BufReader, Write};

        use object_store::ObjectStore;
        use object_store::aws::AmazonS3Builder;

        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for mut connection in listener.incoming().map_while(Result::ok).take(2) {
                BufReader::new(&connection).lines().map_while(Result::ok).find(String::is_empty);
                let answer = b"HTTP/1.1 404 Not Found\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
                connection.write_all(answer).unwrap();
            }
        });
        let builder = AmazonS3Builder::new().with_endpoint(endpoint).with_bucket_name("data");
        let builder = builder.with_access_key_id("dummy").with_secret_access_key("dummy");
        let store = builder.with_http_connector(Transport::new(None, &[], None).unwrap()).build().unwrap();
        let listing = crate::Error::store("")(store.list_with_delimiter(None).await.unwrap_err());
        assert!(listing.is_temporary() && !listing.is_damage(), "{listing}");
        assert!(listing.to_string().contains("404"), "{listing}");
        let object = store.get_opts(&"a".into(), Default::default()).await.unwrap_err();
        assert!(crate::Error::store("a")(object).is_damage());
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_may_take_hours_as_long_as_it_moves() {
        for (pause, arrived) in [(STALL_TIME / 2, Some(16 << 20)), (STALL_TIME * 2, None)] {
            let heard = LastHeard::now();
            let line = in_steps(vec![0; 16 << 20].into(), heard.clone()).fold(0, async |sent, step| {
                tokio::time::sleep(pause).await;
                sent + step.unwrap().len()
            });
            assert_eq!(heard.watch(STALL_TIME, line).await, arrived);
        }
    }
}
