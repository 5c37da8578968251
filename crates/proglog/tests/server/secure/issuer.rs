//! A mock OIDC issuer on loopback. Its keys are known by their numbers.

use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use proglog::tls::ServerTls;
use proglog_wire::socket::BoxStream;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Behavior {
    Publishes(u8),
    Closes,
    Hangs,
}

#[derive(Clone)]
pub(super) struct Issuer {
    pub(super) url: String,
    behavior: watch::Sender<Behavior>,
    tls: Option<Arc<ServerTls>>,
}

fn key(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap()
}

pub(super) fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

impl Issuer {
    pub(super) async fn start(behavior: Behavior, tls: Option<Arc<ServerTls>>) -> Issuer {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let issuer = Issuer { url, behavior: watch::Sender::new(behavior), tls };
        let serving = issuer.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serving.clone().answer(socket));
            }
        });
        issuer
    }

    async fn answer(self, socket: TcpStream) -> Option<()> {
        let stream = match &self.tls {
            Some(tls) => tls.accept(socket).await? as BoxStream,
            None => Box::new(socket) as BoxStream,
        };
        let service = service_fn(move |request: Request<Incoming>| {
            let document = self.clone().document(request.uri().path().to_string());
            async move {
                document.await.map(Response::new).ok_or_else(|| std::io::Error::other("the issuer is down"))
            }
        });
        auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await.ok()
    }

    async fn document(self, path: String) -> Option<String> {
        let mut changes = self.behavior.subscribe();
        let behavior = *changes.wait_for(|behavior| *behavior != Behavior::Hangs).await.ok()?;
        let Behavior::Publishes(number) = behavior else { return None };
        let body = if path == "/.well-known/openid-configuration" {
            json!({"issuer": self.url, "jwks_uri": format!("{}/keys", self.url)}).to_string()
        } else {
            let x = BASE64_URL_SAFE_NO_PAD.encode(key(number).public_key());
            json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": number.to_string(), "x": x}]}).to_string()
        };
        Some(body)
    }

    pub(super) fn set(&self, behavior: Behavior) {
        self.behavior.send_replace(behavior);
    }

    pub(super) fn flags(&self) -> String {
        format!("--oidc-issuer {} --oidc-audience kafka", self.url)
    }

    /// A token for `shop`, with changes to its header or claims.
    pub(super) fn token(&self, number: u8, changes: Value) -> String {
        let mut header = json!({"alg": "EdDSA", "kid": number.to_string()});
        let mut claims =
            json!({"iss": self.url, "aud": ["other", "kafka"], "sub": "shop", "exp": now() + 600});
        for (name, value) in changes.as_object().unwrap() {
            let part = if header.get(name).is_some() { &mut header } else { &mut claims };
            part[name] = value.clone();
        }
        let signed = [header, claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(key(number).sign(signed.as_bytes())))
    }
}
