//! SASL: a client says who it is. It sees each request of a connection first, and keeps those of strangers out.

use std::sync::Arc;

use bytes::Bytes;
use proglog_kafka::protocol::access::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use proglog_kafka::protocol::{ErrorCode, Request, RequestHeader, encode_response};
use proglog_node::access::{Caller, Denied, Secret};
use proglog_wire::parts::Parts;
use proglog_wire::scram::{First, Hash, nonce};

use super::requests::{read_header, row_of};
use super::row::Rights;
use super::{Context, Refused};
use crate::doors::credentials::{parse_oauthbearer, parse_plain};
use crate::doors::guard::WRONG_PAUSE;

/// The longest message of a mechanism.
const MESSAGE_BYTES_MAX: usize = 4 << 10;

const HANDSHAKE: i16 = SaslHandshakeRequest::API.key;
const AUTHENTICATE: i16 = SaslAuthenticateRequest::API.key;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mechanism {
    Scram(Hash),
    Plain,
    Token,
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
    /// The connection ends after the last answer.
    pub(super) has_failed: bool,
}

impl Login {
    /// Whether the next request must be a message of a mechanism.
    pub(super) fn has_begun(&self) -> bool {
        self.chosen.is_some()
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
            let said = self.step(context, mechanism, &frame).await?;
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
                let offered = MECHANISMS
                    .iter()
                    .filter(|(_, known)| context.caller.has_tls || *known != Mechanism::Plain);
                self.chosen = offered.clone().find(|(name, _)| *name == wanted).map(|(_, chosen)| *chosen);
                (self.is_bare, self.has_failed) = (version == 0, self.chosen.is_none());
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
                    Ok(said) => response.auth_bytes = said.into(),
                    Err(denied) => {
                        self.has_failed = true;
                        response.error_code = ErrorCode::SASL_AUTHENTICATION_FAILED.0;
                        response.error_message = Some(denied.to_string());
                    }
                }
                Ok(encode_response::<SaslAuthenticateRequest>(&response, version, correlation_id))
            }
            _ => Err(Refused::OutOfTurn),
        }
    }

    /// Answers a message of the mechanism. After the last one, the caller has its name.
    async fn step(
        &mut self,
        context: &mut Context,
        mechanism: Mechanism,
        message: &[u8],
    ) -> Result<String, Denied> {
        let message = std::str::from_utf8(message).ok().filter(|text| text.len() <= MESSAGE_BYTES_MAX);
        let (message, node, caller) = (message.unwrap_or_default(), &context.node, &context.caller);
        let mut last = String::new();
        let named: Result<Arc<Caller>, Denied> = match (mechanism, self.challenged.take()) {
            (Mechanism::Plain, _) => match parse_plain(message) {
                Some((user, password)) => node.authorizer().log_in_by_password(caller, user, password).await,
                None => Err(node.authorizer().deny(caller, Denied::Wrong)),
            },
            (Mechanism::Token, _) => {
                node.authorizer().log_in_by_token(caller, parse_oauthbearer(message).unwrap_or_default())
            }
            (Mechanism::Scram(hash), None) => {
                let first =
                    First::read(message).ok_or_else(|| node.authorizer().deny(caller, Denied::Wrong))?;
                let secret = node.authorizer().password_of(&first.user, Some(hash));
                let (iterations, salt, _) = secret.keys(hash).ok_or(Denied::Wrong)?;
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
                node.authorizer().log_in(caller, &first.user, proved)
            }
        };
        if named.is_err() {
            tokio::time::sleep(WRONG_PAUSE).await;
        }
        (context.caller, self.chosen) = (named?, None);
        Ok(last)
    }
}
