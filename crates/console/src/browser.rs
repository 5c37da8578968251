//! Browsers send the requests of any page to any address, and add cookies by themselves.

use std::net::IpAddr;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, Method, Request, StatusCode, header};
use axum::response::{AppendHeaders, IntoResponse, Response};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
/// Browsers drop a cookie of more than 4,096 bytes, so a large JWT takes several.
const COOKIE_BYTES: usize = 3900;
const COOKIES_MAX: usize = 4;
const TOKEN_LIFETIME: Duration = Duration::from_secs(30 * 24 * 60 * 60);

pub(crate) fn text(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// The host and the port by which a request names the server.
fn authority<B>(request: &Request<B>) -> &str {
    request.uri().authority().map_or_else(|| text(request.headers(), header::HOST), |named| named.as_str())
}

fn host_and_port(authority: &str) -> (&str, &str) {
    let split =
        authority.rsplit_once(':').filter(|(_, port)| port.bytes().all(|digit| digit.is_ascii_digit()));
    let (host, port) = split.unwrap_or((authority, ""));
    (host.trim_matches(['[', ']']), port)
}

/// The pages that may call a server: its own.
#[derive(Clone, Debug, Default)]
pub struct Sites {
    /// What browsers may call it, beside its addresses and `localhost`. `None` for any name: where it has TLS or wants a token, a name
    /// that a stranger has pointed to it gains nothing.
    pub names: Option<Vec<String>>,
    /// What somebody can do who has used another name.
    pub advice: &'static str,
}

impl Sites {
    /// Checks that no page of another site has sent a request. Programs that do not look like browsers pass.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn admit<B>(&self, request: &Request<B>) -> Result<(), String> {
        let (headers, authority) = (request.headers(), authority(request));
        let origin = headers.contains_key(header::ORIGIN).then(|| text(headers, header::ORIGIN));
        let is_other_origin =
            origin.is_some_and(|origin| origin.split_once("://").is_none_or(|(_, of)| of != authority));
        // Images and frames are asked for without an origin, and how long they take would tell what a filter has found.
        let is_embedded = matches!(text(headers, FETCH_SITE), "cross-site" | "same-site")
            && request.uri().path().starts_with("/v1/");
        if is_other_origin || is_embedded {
            return Err("pages of other sites cannot read or change anything here".to_string());
        }
        let is_browser = [header::ORIGIN, header::REFERER, header::ACCEPT_LANGUAGE]
            .iter()
            .any(|name| headers.contains_key(name))
            || text(headers, header::USER_AGENT).starts_with("Mozilla/");
        // Browsers send this header only over TLS and to their own machine, and no page can add it. Node.js always does.
        let Some(names) = self.names.as_ref().filter(|_| is_browser && !headers.contains_key(FETCH_MODE))
        else {
            return Ok(());
        };
        let (host, _) = host_and_port(authority);
        let is_own = host.parse::<IpAddr>().is_ok()
            || host.rsplit('.').next() == Some("localhost")
            || names.iter().any(|name| name.eq_ignore_ascii_case(host));
        is_own.then_some(()).ok_or_else(|| {
            format!("this server does not answer browsers under the name {host:.100}, which anybody may have pointed to it: {}", self.advice)
        })
    }
}

/// Cookies are kept by host, so servers on one machine need different names for theirs.
fn cookie_name<B>(request: &Request<B>, part: usize) -> String {
    let (_, port) = host_and_port(authority(request));
    if part == 0 { format!("lsfs-token-{port}") } else { format!("lsfs-token-{port}-{part}") }
}

fn cookie<B>(request: &Request<B>, part: usize) -> Option<&str> {
    let lines = request.headers().get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
    let mut pairs = lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(name, _)| *name == cookie_name(request, part)).map(|(_, value)| value)
}

/// A JWT stays as it is, since encoding it again would add a third. Its dots tell it from base64.
fn cookie_value(token: &str) -> String {
    let is_jwt = token.starts_with("eyJ")
        && token.contains('.')
        && token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if is_jwt { token.to_string() } else { BASE64_URL_SAFE_NO_PAD.encode(token) }
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = text(headers, header::AUTHORIZATION).split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// The token that a request shows: in its `Authorization`, or without that in the cookie of the console.
pub fn token<B>(request: &Request<B>) -> Option<String> {
    let headers = request.headers();
    if headers.contains_key(header::AUTHORIZATION) {
        return bearer(headers).map(str::to_string);
    }
    let value: String = (0..COOKIES_MAX).map_while(|part| cookie(request, part)).collect();
    if value.is_empty() {
        return None;
    }
    if value.contains('.') {
        return Some(value);
    }
    String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(value).ok()?).ok()
}

/// `PUT /console/token` puts the token of its `Authorization` into a cookie that no script can read, and `DELETE` removes that. Whether
/// it is good, the next request shows. No page of another site can send either.
pub(crate) async fn keep_token(request: axum::extract::Request) -> Response {
    let value = match (request.method() == Method::PUT, bearer(request.headers())) {
        (true, Some(token)) => cookie_value(token),
        (true, None) => return StatusCode::BAD_REQUEST.into_response(),
        (false, _) => String::new(),
    };
    if value.len() > COOKIES_MAX * COOKIE_BYTES {
        return StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE.into_response();
    }
    (StatusCode::NO_CONTENT, AppendHeaders(set_cookies(&request, &value, TOKEN_LIFETIME))).into_response()
}

/// The response to a sign-in: it puts a session's token into the cookie that [`token`] reads.
pub fn keep_session<B>(request: &Request<B>, token: &str, lifetime: Duration) -> Response {
    let cookies = set_cookies(request, &cookie_value(token), lifetime);
    (StatusCode::NO_CONTENT, AppendHeaders(cookies)).into_response()
}

/// The headers that store an ASCII value, and remove what is left of a longer one.
fn set_cookies<B>(request: &Request<B>, mut value: &str, lifetime: Duration) -> Vec<(HeaderName, String)> {
    // A proxy may have ended TLS, so the browser is asked.
    let secure = if text(request.headers(), header::ORIGIN).starts_with("https:") { "; Secure" } else { "" };
    let mut headers = Vec::new();
    for part in 0..COOKIES_MAX {
        let (piece, rest) = value.split_at(value.len().min(COOKIE_BYTES));
        value = rest;
        if part == 0 || !piece.is_empty() || cookie(request, part).is_some() {
            let seconds = if piece.is_empty() { 0 } else { lifetime.as_secs() };
            let name = cookie_name(request, part);
            let line =
                format!("{name}={piece}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}");
            headers.push((header::SET_COOKIE, line));
        }
    }
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(path: &str, headers: &str) -> Request<()> {
        let pairs = headers.split('|').map(|pair| pair.split_once(": ").unwrap());
        pairs.fold(Request::get(path), |request, (name, value)| request.header(name, value)).body(()).unwrap()
    }

    #[test]
    fn only_pages_of_the_server_itself_are_admitted() {
        let sites = Sites { names: Some(vec!["node-1".to_string()]), advice: "" };
        for (path, headers, is_admitted) in [
            ("/v1/topics", "host: evil.example:1", true),
            ("/v1/topics", "host: evil.example:1|user-agent: Mozilla/5.0", false),
            ("/blob", "host: evil.example|accept-language: de", false),
            ("/blob", "host: localhost.evil.example|referer: x", false),
            ("http://evil.example:1/v1/topics", "referer: x", false),
            ("/v1/topics", "host: Node-1:1|user-agent: Mozilla/5.0", true),
            ("/v1/topics", "host: [::1]|user-agent: Mozilla/5.0", true),
            ("/v1/topics", "host: [::1]:1|origin: http://[::1]:1", true),
            ("/v1/topics", "host: localhost:1|origin: http://localhost:2", false),
            ("/v1/topics", "host: localhost:1|origin: null", false),
            ("/v1/topics", "host: localhost:1|sec-fetch-site: same-site|sec-fetch-mode: no-cors", false),
            ("/v1/topics", "host: localhost:1|sec-fetch-site: cross-site|sec-fetch-mode: navigate", false),
            ("/blob", "host: service|accept-language: *|sec-fetch-mode: cors", true),
            ("/blob", "host: localhost:1|sec-fetch-site: cross-site|sec-fetch-mode: no-cors", true),
        ] {
            assert_eq!(sites.admit(&request(path, headers)).is_ok(), is_admitted, "{path} {headers}");
        }
        assert!(Sites::default().admit(&request("/", "host: any.example|referer: x")).is_ok());
    }

    #[test]
    fn a_cookie_counts_for_its_own_port_and_only_without_an_authorization() {
        let token = |headers| token(&request("/", headers));
        assert_eq!(token("host: a:1|cookie: x=y; lsfs-token-1=YWJj").as_deref(), Some("abc"));
        assert_eq!(token("host: a:2|cookie: lsfs-token-1=YWJj"), None);
        assert_eq!(
            token("host: a:1|cookie: lsfs-token-1=YWJj|authorization: bearer x").as_deref(),
            Some("x")
        );
        assert_eq!(token("host: a:1|cookie: lsfs-token-1=YWJj|authorization: Basic x"), None);
    }

    #[test]
    fn a_large_jwt_takes_several_cookies_which_a_short_token_removes() {
        let jwt = format!("eyJ.{}.c", "b".repeat(13_000));
        let set = set_cookies(&request("/", "host: a:1"), &cookie_value(&jwt), TOKEN_LIFETIME);
        assert!(set.iter().all(|(_, line)| line.len() < 4096));
        let pairs = Vec::from_iter(set.iter().filter_map(|(_, line)| line.split(';').next()));
        let next = request("/", &format!("host: a:1|cookie: {}", pairs.join("; ")));
        assert_eq!(token(&next), Some(jwt));
        let replaced = set_cookies(&next, "YWJj", TOKEN_LIFETIME);
        assert_eq!(replaced.iter().filter(|(_, line)| line.contains("Max-Age=0")).count(), 3);
    }

    #[test]
    fn fuzz_hosts_origins_and_tokens() {
        let sites = Sites { names: Some(vec!["node-1".to_string()]), advice: "" };
        let seeds = [
            "host: [::1]:1|origin: http://[::1]:1|cookie: a=b; lsfs-token-1=YWJj",
            "host: node-1|user-agent: Mozilla/5.0|sec-fetch-site: none|authorization: Bearer abc",
        ];
        lsfs_proof::fuzz_target(&seeds, |input| {
            let headers = String::from_utf8_lossy(input);
            let pairs = headers.split('|').filter_map(|pair| pair.split_once(": "));
            let request =
                pairs.fold(Request::get("/v1/topics"), |request, (name, value)| request.header(name, value));
            if let Ok(request) = request.body(()) {
                let _answers = (sites.admit(&request), token(&request));
            }
        });
    }
}
