//! SASL: a client says who it is. It sees each request of a connection first, and keeps those of strangers out.
//!
//! A client may authenticate again at any time. If either login has a JWT, mechanism and principal must stay (KIP-368). If its
//! credentials have expired, any other request ends the connection.

use std::sync::Arc;

use bytes::Bytes;
use proglog_kafka::protocol::access::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use proglog_kafka::protocol::{ErrorCode, Request, RequestHeader, encode_response};
use proglog_node::access::{Caller, Denied, Proof, Secret};
use proglog_wire::parts::Parts;
use proglog_wire::scram::{First, Hash, nonce};

use super::requests::{read_header, row_of};
use super::row::Rights;
use super::{Context, Refused};
use crate::doors::credentials::{parse_authzid, parse_oauthbearer, parse_plain};
use crate::doors::guard::WRONG_PAUSE;
use crate::doors::oidc::{is_jwt, log_in_by_bearer};

/// The longest message of PLAIN and SCRAM.
const MESSAGE_BYTES_MAX: usize = 4 << 10;
/// The challenge that refuses a JWT. The client acknowledges it, and then gets the error (RFC 7628, section 3.2.3).
const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;
/// Clients convert a session's lifetime to nanoseconds, which must not overflow.
const LIFETIME_MS_MAX: i64 = 7 * 24 * 60 * 60 * 1000;

const HANDSHAKE: i16 = SaslHandshakeRequest::API.key;
const AUTHENTICATE: i16 = SaslAuthenticateRequest::API.key;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mechanism {
    Scram(Hash),
    Plain,
    Token,
}

impl Mechanism {
    fn is_offered_to(self, caller: &Caller) -> bool {
        match self {
            Mechanism::Scram(_) => caller.logins.scram,
            Mechanism::Plain => caller.logins.plain && (caller.has_tls || caller.allows_plain_passwords),
            Mechanism::Token => caller.logins.oauthbearer,
        }
    }
}

const MECHANISMS: [(&str, Mechanism); 4] = [
    ("SCRAM-SHA-256", Mechanism::Scram(Hash::Sha256)),
    ("SCRAM-SHA-512", Mechanism::Scram(Hash::Sha512)),
    ("PLAIN", Mechanism::Plain),
    ("OAUTHBEARER", Mechanism::Token),
];

/// How far a connection has come.
#[derive(Default)]
pub(super) struct Login {
    /// The mechanism whose next message must come now.
    chosen: Option<Mechanism>,
    /// Its messages have no headers.
    is_bare: bool,
    /// What SCRAM has said so far, and about which password.
    challenged: Option<Box<(First, String, Secret)>>,
    /// Why a JWT was refused, until the client has acknowledged that.
    rejection: Option<String>,
    /// The mechanism by which the client has authenticated.
    completed: Option<Mechanism>,
    /// The connection ends after the last answer.
    pub(super) has_failed: bool,
}

impl Login {
    /// Whether the next request must be a message of a mechanism.
    pub(super) fn has_begun(&self) -> bool {
        self.chosen.is_some()
    }

    /// Whether the next request may have a JWT, and so be large.
    pub(super) fn expects_jwt(&self, context: &Context) -> bool {
        self.chosen == Some(Mechanism::Token) && context.oidc.is_some()
    }

    /// Returns the answer to a request that is part of logging in, and `None` for another one that may pass.
    pub(super) async fn take(
        &mut self,
        context: &mut Context,
        frame: &Bytes,
    ) -> Result<Option<Parts>, Refused> {
        let key = frame.first_chunk().map_or(-1, |key| i16::from_be_bytes(*key));
        if self.has_begun() || matches!(key, HANDSHAKE | AUTHENTICATE) {
            return Box::pin(self.answer(context, frame.clone())).await.map(Some);
        }
        match context.node.authorizer().verify(&context.caller) {
            Err(Denied::Nameless) if row_of(key).is_some_and(|row| row.rights == Rights::Open) => Ok(None),
            Err(denied) => Err(context.node.authorizer().deny(&context.caller, denied).into()),
            Ok(()) => Ok(None),
        }
    }

    async fn answer(&mut self, context: &mut Context, frame: Bytes) -> Result<Parts, Refused> {
        if let Some(mechanism) = self.chosen.filter(|_| self.is_bare) {
            let said = self.step(context, mechanism, &frame).await.map_err(|_| Denied::Wrong)?;
            return Ok(Bytes::from([&(said.len() as u32).to_be_bytes(), said.as_bytes()].concat()).into());
        }
        let fault = |version| move |fault| Refused::Fault { name: "SASL", version, fault };
        let (header, row, body) = read_header(frame).map_err(fault(0))?;
        let RequestHeader { api_key: key, api_version: version, correlation_id, .. } = header;
        match (key, self.chosen) {
            _ if !row.is_some_and(|row| row.api.versions.contains(&version)) => {
                Err(Refused::Unknown { key, version })
            }
            (HANDSHAKE, None) => {
                let wanted = SaslHandshakeRequest::decode(body, version).map_err(fault(version))?.mechanism;
                let offered = MECHANISMS.iter().filter(|(_, known)| known.is_offered_to(&context.caller));
                self.chosen = offered.clone().find(|(name, _)| *name == wanted).map(|(_, chosen)| *chosen);
                (self.is_bare, self.has_failed) = (version == 0, self.chosen.is_none());
                if self.has_failed {
                    let reason = format!("this listener does not offer the SASL mechanism {wanted:.20}");
                    context.node.authorizer().deny_login(&context.caller, &reason);
                }
                let code =
                    if self.has_failed { ErrorCode::UNSUPPORTED_SASL_MECHANISM } else { ErrorCode::NONE };
                let response = SaslHandshakeResponse {
                    error_code: code.0,
                    mechanisms: offered.map(|(name, _)| name.to_string()).collect(),
                };
                Ok(encode_response::<SaslHandshakeRequest>(&response, version, correlation_id))
            }
            (AUTHENTICATE, Some(mechanism)) => {
                let request = SaslAuthenticateRequest::decode(body, version).map_err(fault(version))?;
                let mut response = SaslAuthenticateResponse::default();
                match self.step(context, mechanism, &request.auth_bytes).await {
                    Ok(said) => {
                        response.auth_bytes = said.into();
                        if let (None, Proof::Jwt { expires_ms }) = (self.chosen, context.caller.proof) {
                            // Zero would mean that the session never ends.
                            response.session_lifetime_ms =
                                (expires_ms - context.node.now_ms()).clamp(1, LIFETIME_MS_MAX);
                        }
                    }
                    Err(reason) => {
                        self.has_failed = true;
                        response.error_code = ErrorCode::SASL_AUTHENTICATION_FAILED.0;
                        response.error_message = Some(reason);
                    }
                }
                Ok(encode_response::<SaslAuthenticateRequest>(&response, version, correlation_id))
            }
            _ => Err(Refused::OutOfTurn),
        }
    }

    /// Answers a message of the mechanism. After the last one, the caller has its name. An error is for the client.
    async fn step(
        &mut self,
        context: &mut Context,
        mechanism: Mechanism,
        message: &[u8],
    ) -> Result<String, String> {
        if let Some(reason) = self.rejection.take() {
            return Err(format!("{reason} (invalid_token)"));
        }
        let fits = mechanism == Mechanism::Token || message.len() <= MESSAGE_BYTES_MAX;
        let message = std::str::from_utf8(message).ok().filter(|_| fits).unwrap_or_default();
        let (authorizer, caller) = (context.node.authorizer(), &context.caller);
        let explain = |denied: Denied| denied.to_string();
        let malformed = || explain(authorizer.deny(caller, Denied::Wrong));
        let mut last = String::new();
        let named: Result<Arc<Caller>, String> = match (mechanism, self.challenged.take()) {
            (Mechanism::Plain, _) => match parse_plain(message) {
                Some((user, password)) => {
                    authorizer.log_in_by_password(caller, user, password).await.map_err(explain)
                }
                None => Err(malformed()),
            },
            (Mechanism::Token, _) => {
                let token = parse_oauthbearer(message).unwrap_or_default();
                match log_in_by_bearer(&context.node, context.oidc.as_deref(), caller, token).await {
                    // Earlier releases of our client would take a challenge for success.
                    named if !is_jwt(token) => named,
                    Ok(named) if parse_authzid(message).is_some_and(|wanted| wanted != named.principal) => {
                        Err(authorizer.deny_login(&named, "the authorization id is not the JWT's principal"))
                    }
                    Ok(named) => Ok(named),
                    Err(reason) => {
                        self.rejection = Some(reason);
                        tokio::time::sleep(WRONG_PAUSE).await;
                        return Ok(INVALID_TOKEN.to_string());
                    }
                }
            }
            (Mechanism::Scram(hash), None) => {
                let first = First::read(message).ok_or_else(malformed)?;
                let secret = authorizer.password_of(&first.user, Some(hash));
                let (iterations, salt, _) = secret.keys(hash).ok_or_else(malformed)?;
                let challenge = first.challenge(&nonce(), salt, iterations);
                self.challenged = Some(Box::new((first, challenge.clone(), secret)));
                return Ok(challenge);
            }
            (Mechanism::Scram(hash), Some(challenged)) => {
                let (first, challenge, secret) = *challenged;
                let checked =
                    secret.keys(hash).and_then(|(.., keys)| first.check(hash, keys, &challenge, message));
                let proved = checked.is_some().then_some(secret);
                last = checked.unwrap_or_default();
                authorizer.log_in(caller, &first.user, proved).map_err(explain)
            }
        };
        if named.is_err() {
            tokio::time::sleep(WRONG_PAUSE).await;
        }
        let named = named?;
        if let Some(earlier) = self.completed
            && (has_jwt(caller) || has_jwt(&named))
            && (earlier != mechanism || named.principal != caller.principal)
        {
            let reason = "with a JWT, re-authentication cannot change the principal or the SASL mechanism";
            return Err(authorizer.deny_login(caller, reason));
        }
        (context.caller, self.chosen, self.completed) = (named, None, Some(mechanism));
        Ok(last)
    }
}

fn has_jwt(caller: &Caller) -> bool {
    matches!(caller.proof, Proof::Jwt { .. })
}

/// Whether a request was denied because its JWT expired while it was being served.
pub(super) fn is_expired_jwt(caller: &Caller, denied: &Denied) -> bool {
    has_jwt(caller) && matches!(denied, Denied::Expired)
}
