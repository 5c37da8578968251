//! Console sessions. A session token is signed with the cluster's key and stored nowhere, so every node accepts it.
//!
//! **Invariant.** The signature covers the salt of the password that was shown, so a session ends when that password is revoked.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use proglog_wire::scram::Hash;
use subtle::ConstantTimeEq;

use super::Authorizer;
use crate::access::{Caller, ClusterKey, Proof};
use crate::node::clock::now_ms;

/// No other token starts like this: a colon in a user's name is encoded there.
const PREFIX: &str = "session:";
const ENDED: &str = "the session has expired, or its password was revoked: sign in again";

#[derive(Debug, PartialEq, Eq)]
struct SessionToken<'a> {
    user: &'a str,
    expires_ms: i64,
    signature: String,
}

impl<'a> SessionToken<'a> {
    /// Not with SHA-256: the salts of decoys tell strangers what that gives for any text.
    fn sign(user: &'a str, expires_ms: i64, salt: &[u8], key: &ClusterKey) -> SessionToken<'a> {
        let claims = format!("session {} {expires_ms} {user}", BASE64_URL_SAFE_NO_PAD.encode(salt));
        let signature = BASE64_URL_SAFE_NO_PAD.encode(&Hash::Sha512.sign(&key.0, &claims)[..32]);
        SessionToken { user, expires_ms, signature }
    }

    fn parse(text: &'a str) -> Option<SessionToken<'a>> {
        let (expires_ms, rest) = text.strip_prefix(PREFIX)?.split_once(':')?;
        let (signature, user) = rest.split_once(':')?;
        Some(SessionToken { user, expires_ms: expires_ms.parse().ok()?, signature: signature.to_string() })
    }

    fn is_valid(&self, salt: &[u8], key: &ClusterKey, now_ms: i64) -> bool {
        let expected = SessionToken::sign(self.user, self.expires_ms, salt, key).signature;
        let is_signed = bool::from(expected.as_bytes().ct_eq(self.signature.as_bytes()));
        // Anybody could sign with an empty key.
        is_signed && !key.0.is_empty() && now_ms < self.expires_ms
    }
}

impl fmt::Display for SessionToken<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}:{}:{}", self.expires_ms, self.signature, self.user)
    }
}

impl Authorizer {
    /// A session token for a caller. `None` unless it has logged in with a secret of its user.
    #[doc(hidden)]
    pub fn create_session(&self, caller: &Caller, lifetime: Duration) -> Option<String> {
        let Proof::Secret(salt) = caller.proof else { return None };
        let expires_ms = now_ms(&self.env).saturating_add_unsigned(lifetime.as_millis() as u64);
        let key = self.meta.read(|state| state.access().key().clone());
        Some(SessionToken::sign(&caller.principal, expires_ms, &salt, &key).to_string())
    }

    /// Whether a token claims to be that of a session.
    #[doc(hidden)]
    pub fn is_session(&self, token: &str) -> bool {
        token.starts_with(PREFIX)
    }

    /// Gives a caller the user of a session. A failure is counted and logged, and its cause may be sent to the client.
    #[doc(hidden)]
    pub fn log_in_by_session(&self, caller: &Caller, token: &str) -> Result<Arc<Caller>, String> {
        if !caller.logins.plain {
            return Err(self.deny_login(caller, "this listener does not accept passwords over HTTP"));
        }
        let session = SessionToken::parse(token).ok_or_else(|| self.deny_login(caller, ENDED))?;
        let now_ms = now_ms(&self.env);
        let proved = self.meta.read(|state| {
            let (key, secrets) = (state.access().key(), state.access().secrets(session.user));
            secrets.iter().find(|secret| session.is_valid(&secret.salt, key, now_ms)).cloned()
        });
        let mut user = self.log_in(caller, session.user, proved).map_err(|_| ENDED.to_string())?;
        if let Proof::Secret(salt) = user.proof {
            // A stream checks its caller again and again, and so ends with the session.
            Arc::make_mut(&mut user).proof = Proof::Session { salt, expires_ms: session.expires_ms };
        }
        Ok(user)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_valid_only_for_its_password_its_cluster_and_its_time() {
        let (key, no_key) = (ClusterKey::random(), ClusterKey::default());
        let text = SessionToken::sign("a:b", 1000, b"salt", &key).to_string();
        let session = SessionToken::parse(&text).unwrap();
        assert_eq!(session.user, "a:b");
        assert!(session.is_valid(b"salt", &key, 999));
        assert!(!session.is_valid(b"salt", &key, 1000));
        assert!(!session.is_valid(b"other", &key, 999));
        assert!(!session.is_valid(b"salt", &ClusterKey::random(), 999));
        assert!(!SessionToken::sign("a", 1000, b"salt", &no_key).is_valid(b"salt", &no_key, 999));
    }

    #[test]
    fn fuzz_session_tokens() {
        let key = ClusterKey(vec![7; 32]);
        let signed = SessionToken::sign("ann", 1000, b"salt", &key);
        lsfs_proof::fuzz_target(&[signed.to_string()], |input| {
            let text = String::from_utf8_lossy(input);
            if let Some(session) = SessionToken::parse(&text) {
                assert_eq!(session.is_valid(b"salt", &key, 0), session == signed);
            }
        });
    }
}
