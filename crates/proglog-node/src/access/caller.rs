//! Who has sent a request.

use std::net::SocketAddr;

use super::action::Action;
use super::names::ANONYMOUS;
use super::rule::Asking;
use super::secret::Salt;

/// Who has sent a request.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Its name in logs, messages and audit events.
    pub principal: String,
    /// Its certificate's subject, if `principal` is the short name.
    pub subject: Option<String>,
    /// Other names in its certificate. Others may share them, so only a deny applies.
    pub deny_only_names: Vec<String>,
    /// Its certificate's subject before any mapping, for the log of denials.
    pub logged_subject: Option<String>,
    pub is_super_user: bool,
    pub proof: Proof,
    pub address: SocketAddr,
    pub has_tls: bool,
    pub logins: Logins,
    /// Whether it may send a password without TLS: the node has `--insecure`, or a proxy ends TLS.
    pub allows_plain_passwords: bool,
}

/// The ways to authenticate that a caller's listener accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Logins {
    pub mtls: bool,
    pub scram: bool,
    /// SASL PLAIN and HTTP Basic.
    pub plain: bool,
    /// SASL OAUTHBEARER and HTTP bearer tokens.
    pub oauthbearer: bool,
}

impl Logins {
    pub const ALL: Logins = Logins { mtls: true, scram: true, plain: true, oauthbearer: true };
}

/// How a caller has shown who it is. Each request checks whether that still holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// It has not, and the port allows that.
    Unneeded,
    /// It has not, and the port wants it.
    Missing,
    Certificate {
        expires_ms: i64,
    },
    /// The password or token that has this salt.
    Secret(Salt),
    /// A token of the OIDC issuer.
    Jwt {
        expires_ms: i64,
    },
    /// A console session that began with the secret of this salt.
    Session {
        salt: Salt,
        expires_ms: i64,
    },
}

impl Proof {
    /// Whether it ends when the caller's user is deleted.
    pub fn depends_on_user(self) -> bool {
        matches!(self, Proof::Secret(_) | Proof::Session { .. })
    }
}

impl Caller {
    /// One without TLS that has not said who it is.
    pub fn anonymous(address: SocketAddr) -> Caller {
        Caller {
            principal: ANONYMOUS.to_string(),
            subject: None,
            deny_only_names: Vec::new(),
            logged_subject: None,
            is_super_user: false,
            proof: Proof::Unneeded,
            address,
            has_tls: false,
            logins: Logins::ALL,
            allows_plain_passwords: false,
        }
    }

    /// Who it is for rules.
    pub(crate) fn asking(&self) -> Asking<'_> {
        Asking {
            principal: &self.principal,
            subject: self.subject.as_deref(),
            deny_only_names: &self.deny_only_names,
            is_super_user: self.is_super_user,
            host: Some(self.address.ip()),
        }
    }

    /// The names under which an allow or a quota applies, Kafka's first.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.subject.as_deref().into_iter().chain([self.principal.as_str()])
    }

    /// The same one, now that it has shown who it is.
    pub fn named(&self, principal: &str, proof: Proof) -> Caller {
        Caller {
            principal: principal.to_string(),
            subject: None,
            deny_only_names: Vec::new(),
            logged_subject: None,
            is_super_user: false,
            proof,
            ..*self
        }
    }
}

/// Why a request is not carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The caller has not said who it is.
    #[error("this server needs a client certificate, a token or a password")]
    Nameless,
    /// It is not told which of them, so that it cannot look for users.
    #[error("the user, the password or the token is wrong")]
    Wrong,
    /// What it has shown was good once.
    #[error("the certificate, token or password has expired, or was removed")]
    Expired,
    /// The rules do not allow it.
    #[error("{principal} is not allowed `{action}` on {resource}")]
    Forbidden {
        /// Who has asked.
        principal: String,
        /// What it wanted to do.
        action: Action,
        /// To what, as rules name it.
        resource: String,
    },
}
