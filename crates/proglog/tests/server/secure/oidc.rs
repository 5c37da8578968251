//! JWTs of an OIDC issuer, re-authentication, and the logins that a listener allows.

use std::fs::File;
use std::io::{Read, Write};

use base64::prelude::{BASE64_STANDARD, Engine};
use kafka_protocol::messages::{
    DescribeClusterRequest, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use proglog::tls::{Pem, Port, ServerPems, ServerTls};
use serde_json::json;
use tokio::net::TcpStream;

use super::issuer::{Behavior, Issuer, now};
use super::{Site, wait};
use crate::command::Serving;
use crate::kafka::wire::{ask, call, name, with};

fn get(server: &str, path: &str, authorization: &str) -> String {
    let mut socket = std::net::TcpStream::connect(server).unwrap();
    let request = format!("GET {path} HTTP/1.0\r\nAuthorization: {authorization}\r\n\r\n");
    socket.write_all(request.as_bytes()).unwrap();
    std::io::read_to_string(socket).unwrap()
}

fn list_topics(server: &str, token: &str) -> String {
    get(server, "/v1/topics", &format!("Bearer {token}"))
}

fn accepts(server: &str, token: &str) -> bool {
    list_topics(server, token).contains(" 200 OK")
}

fn bearer(token: &str) -> String {
    format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}")
}

async fn say(stream: &mut TcpStream, message: String) -> SaslAuthenticateResponse {
    ask(stream, 1, &with!(SaslAuthenticateRequest, auth_bytes: message.into())).await.unwrap()
}

async fn log_in(stream: &mut TcpStream, mechanism: &str, message: String) -> SaslAuthenticateResponse {
    let chosen = ask(stream, 1, &with!(SaslHandshakeRequest, mechanism: name(mechanism))).await.unwrap();
    assert_eq!(chosen.error_code, 0);
    say(stream, message).await
}

async fn is_served(stream: &mut TcpStream) -> bool {
    ask(stream, 0, &with!(DescribeClusterRequest)).await.is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_jwt_names_a_principal_or_is_refused_with_its_cause() {
    let (site, issuer) = (Site::new(), Issuer::start(Behavior::Publishes(1), None).await);
    site.write("policy.csv", "p, shop, *, admin\n");
    let serving = site.serve("one", &format!("{} --acl-policy-file policy.csv", issuer.flags()));
    let server = serving.server.as_str();
    let large = issuer.token(1, json!({"groups": "g".repeat(20_000)}));
    wait("the keys", || accepts(server, &large));
    site.write("jwt", &large);
    let produce = format!("produce orders --token-file jwt --server {server}");
    site.ok(&produce);
    let other = format!("Bearer {}", issuer.token(1, json!({"sub": "ann@example.com"})));
    assert!(get(server, "/v1/topics/orders", &other).contains("ann@example.com is not allowed"));

    for (changes, cause) in [
        (json!({"exp": now() - 1}), "has expired"),
        (json!({"exp": null}), "claim `exp`"),
        (json!({"nbf": now() + 500}), "not valid yet"),
        (json!({"iss": "other"}), "--oidc-issuer"),
        (json!({"aud": "mail"}), "--oidc-audience"),
        (json!({"aud": null}), "claim `aud`"),
        (json!({"sub": ""}), "claim `sub`"),
        (json!({"alg": "none"}), "algorithm"),
        (json!({"alg": "HS256"}), "algorithm"),
        (json!({"alg": "RS256"}), "algorithm"),
        (json!({"groups": "g".repeat(25_000)}), "over the limit"),
    ] {
        let token = issuer.token(1, changes);
        let answer = list_topics(server, &token);
        assert!(answer.contains(" 401 ") && answer.contains(cause), "{answer}");
        site.wait_for_log("one", cause);
        site.write("jwt", &token);
        site.fails(&produce, cause);
    }
    assert!(list_topics(server, &issuer.token(2, json!({"kid": "1"}))).contains("signature"));
    assert!(!site.read("one.log").contains("anonymous clients may do everything"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_session_ends_with_its_token_unless_the_same_principal_renews_it() {
    let (site, issuer) = (Site::new(), Issuer::start(Behavior::Publishes(1), None).await);
    let serving = site.serve("one", &issuer.flags());
    let (server, long) = (serving.server.as_str(), issuer.token(1, json!({})));
    let connect = async || TcpStream::connect(server).await.unwrap();
    wait("the keys", || accepts(server, &long));
    let (mut renewed, mut lapsed) = (connect().await, connect().await);
    let short = issuer.token(1, json!({"exp": now() + 4}));
    for stream in [&mut renewed, &mut lapsed] {
        let lifetime_ms = log_in(stream, "OAUTHBEARER", bearer(&short)).await.session_lifetime_ms;
        assert!((1..=4000).contains(&lifetime_ms));
    }
    let acting_as = |who: &str| bearer(&long).replacen("n,,", &format!("n,a={who},"), 1);
    assert_eq!(log_in(&mut connect().await, "OAUTHBEARER", acting_as("root")).await.error_code, 58);
    wait("the expiry", || !accepts(server, &short));

    let mut late = connect().await;
    let challenge = log_in(&mut late, "OAUTHBEARER", bearer(&short)).await;
    assert_eq!(challenge.error_code, 0);
    assert_eq!(challenge.auth_bytes, r#"{"status":"invalid_token"}"#);
    assert_eq!(say(&mut late, "\u{1}".to_string()).await.error_code, 58);

    assert!(!is_served(&mut lapsed).await);
    assert!(log_in(&mut renewed, "OAUTHBEARER", acting_as("shop")).await.session_lifetime_ms > 4000);
    assert!(is_served(&mut renewed).await);
    let other = bearer(&issuer.token(1, json!({"sub": "root"})));
    assert_eq!(log_in(&mut renewed, "OAUTHBEARER", other).await.error_code, 58);
    assert!(!is_served(&mut renewed).await);

    let local = serving.call("user add ann", "").trim().to_string();
    for (first, second) in [(&local, &long), (&long, &local)] {
        let mut stream = connect().await;
        assert_eq!(log_in(&mut stream, "OAUTHBEARER", bearer(first)).await.error_code, 0);
        assert_eq!(log_in(&mut stream, "OAUTHBEARER", bearer(second)).await.error_code, 58);
    }
    site.wait_for_log("one", "anonymous clients may do everything on the main port");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn keys_rotate_and_outlast_an_outage_that_the_status_reports() {
    let (site, issuer) = (Site::new(), Issuer::start(Behavior::Closes, None).await);
    let serving = site.serve("one", &issuer.flags());
    let server = serving.server.as_str();
    let [old, new] = [1, 2].map(|key| issuer.token(key, json!({})));
    let has_alarm = || get(server, "/v1/status", "").contains("OIDC issuer");
    wait("the alarm", has_alarm);
    assert!(serving.metrics().contains("\nproglog_oidc_failing 1"));
    assert!(list_topics(server, &old).contains("cannot be fetched"));

    issuer.set(Behavior::Publishes(1));
    wait("the recovery", || accepts(server, &old) && !has_alarm());
    assert!(serving.metrics().contains("\nproglog_oidc_failing 0"));
    for outage in [Behavior::Hangs, Behavior::Closes] {
        issuer.set(outage);
        assert!(list_topics(server, &new).contains("cannot be fetched"));
        assert!(accepts(server, &old));
    }
    issuer.set(Behavior::Publishes(2));
    wait("the new key", || accepts(server, &new));
    assert!(!accepts(server, &old));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_issuer_may_have_a_private_ca_no_discovery_and_another_claim() {
    let site = Site::new();
    let pem = |file: &str| Pem { name: file.to_string(), bytes: site.read(file).into_bytes() };
    let pems = ServerPems { certificate: pem("node.pem"), key: pem("node-key.pem"), ca: None };
    let issuer =
        Issuer::start(Behavior::Publishes(1), Some(ServerTls::new(Port::Clients, &pems).unwrap())).await;
    let flags = format!(
        "--oidc-issuer corp --oidc-audience a,kafka --oidc-principal-claim email --oidc-jwks-url {}/keys",
        issuer.url
    );
    let token = |is_verified: bool| {
        issuer.token(1, json!({"iss": "corp", "email": "a@example.com", "email_verified": is_verified}))
    };
    let trusting = site.serve("one", &format!("{flags} --oidc-ca-file ca.pem --oidc-refresh-seconds 1"));
    wait("the keys", || accepts(&trusting.server, &token(true)));
    assert!(!accepts(&trusting.server, &token(false)));
    let _distrusting = site.serve("two", &format!("{flags} --oidc-ca-file other/ca.pem"));
    site.wait_for_log("two", "invalid peer certificate");
    issuer.set(Behavior::Publishes(2));
    wait("the withdrawal", || !accepts(&trusting.server, &token(true)));
}

#[tokio::test]
async fn plain_works_with_insecure_and_harmless_headers_reach_the_registry() {
    let site = Site::new();
    let serving = site.serve("one", "--insecure");
    let (server, printed) = (serving.server.as_str(), serving.call("user add shop", ""));
    let token = printed.trim();
    let mut stream = TcpStream::connect(server).await.unwrap();
    assert_eq!(log_in(&mut stream, "PLAIN", format!("\0shop\0{token}")).await.error_code, 0);
    let other = bearer(serving.call("user add ann", "").trim());
    assert_eq!(log_in(&mut stream, "OAUTHBEARER", other).await.error_code, 0, "local users may take turns");
    assert!(is_served(&mut stream).await);

    assert!(get(server, "/v1/registry/subjects", "Basic Og==").ends_with("[]"));
    assert!(get(server, "/subjects?deleted=true", &format!("Bearer {token}")).ends_with("[]"));
    assert!(get(server, "/subjects", "Bearer shop.wrong").contains(" 401 "));
    assert!(!get(server, "/subjects", "").contains(" 200 OK"), "it may be a bucket");
}

#[tokio::test]
async fn a_listener_accepts_only_its_own_logins() {
    let site = Site::new();
    let listeners =
        [("plain", "PLAIN"), ("oauthbearer", "OAUTHBEARER"), ("scram", "SCRAM-SHA-256 SCRAM-SHA-512")];
    let flags =
        listeners.map(|(auth, _)| format!("--listener name={auth},bind=127.0.0.1:0,tls=proxy,auth={auth}"));
    let serving = site.serve("one", &flags.join(" "));
    let token = serving.call("user add shop", "").trim().to_string();
    let basic = format!("Basic {}", BASE64_STANDARD.encode(format!("shop:{token}")));
    for (auth, mechanisms) in listeners {
        let (_, rest) = serving.said.split_once(&format!("{auth} on ")).unwrap();
        let server = rest.split([',', ' ', '\n']).next().unwrap();
        assert_eq!(accepts(server, &token), auth == "oauthbearer");
        assert_eq!(get(server, "/v1/topics", &basic).contains(" 200 OK"), auth == "plain");
        assert!(get(server, "/v1/topics", "Basic Og==").contains(" 401 "));
        let answer = call(server, 1, with!(SaslHandshakeRequest, mechanism: name("GSSAPI"))).await;
        assert_eq!(Vec::from_iter(answer.mechanisms.iter().map(|name| name.as_str())).join(" "), mechanisms);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn grpc_takes_a_jwt_and_applies_the_acls_of_its_principal() {
    let (site, issuer) = (Site::new(), Issuer::start(Behavior::Publishes(1), None).await);
    site.write("policy.csv", "p, shop, *, admin\n");
    let serving = site.serve("one", &format!("{} --acl-policy-file policy.csv", issuer.flags()));
    let (server, valid) = (serving.server.as_str(), issuer.token(1, json!({})));
    let produce = |token: &str| {
        let request = format!(
            "POST /log.v1.Log/Produce HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\nAuthorization: Bearer {token}\r\n\
             Content-Type: application/grpc\r\nContent-Length: 10\r\n\r\n\0\0\0\0\x05\x0a\x03\x0a\x01v"
        );
        let (mut socket, mut answer) = (std::net::TcpStream::connect(server).unwrap(), Vec::new());
        socket.write_all(request.as_bytes()).unwrap();
        socket.read_to_end(&mut answer).unwrap();
        String::from_utf8_lossy(&answer).into_owned()
    };
    wait("the keys", || accepts(server, &valid));
    assert!(produce(&issuer.token(1, json!({"exp": now() - 1}))).contains("grpc-status: 16"));
    assert!(produce(&issuer.token(1, json!({"sub": "ann"}))).contains("grpc-status: 7"));
    produce(&valid);
    site.write("jwt", &valid);
    assert_eq!(site.ok(&format!("consume default --token-file jwt --server {server}")), "v\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_consumer_outlives_its_jwt_if_the_token_file_is_renewed() {
    let (site, issuer) = (Site::new(), Issuer::start(Behavior::Publishes(1), None).await);
    let serving = site.serve("one", &issuer.flags());
    let (server, long) = (serving.server.as_str(), issuer.token(1, json!({})));
    wait("the keys", || accepts(server, &long));
    let produce = format!("produce default --server {server}");
    site.ok(&produce);
    let short = issuer.token(1, json!({"exp": now() + 5}));
    site.write("jwt", &short);
    let mut follow = site.command(&format!("consume default --follow --token-file jwt --server {server}"));
    follow.stdout(File::create(site.path("printed")).unwrap());
    let _killed_on_drop =
        Serving { process: follow.spawn().unwrap(), server: String::new(), said: String::new() };
    wait("the first record", || site.read("printed") == "a line\n");

    site.write("jwt", &long);
    wait("the expiry", || !accepts(server, &short));
    site.ok(&produce);
    wait("the second record", || site.read("printed") == "a line\na line\n");
}
