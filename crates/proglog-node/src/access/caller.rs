//! Who has sent a request.

use std::net::{IpAddr, SocketAddr};

use super::action::Action;
use super::rule::ANONYMOUS;
use super::secret::Salt;

/// Who has sent a request.
#[derive(Clone, Debug)]
pub struct Caller {
    pub principal: String,
    pub proof: Proof,
    pub address: SocketAddr,
    pub has_tls: bool,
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
}

impl Caller {
    /// One without TLS that has not said who it is.
    pub fn anonymous(address: SocketAddr) -> Caller {
        Caller { principal: ANONYMOUS.to_string(), proof: Proof::Unneeded, address, has_tls: false }
    }

    /// Who it is for rules.
    pub(crate) fn asking(&self) -> (&str, Option<IpAddr>) {
        (&self.principal, Some(self.address.ip()))
    }

    /// The same one, now that it has shown who it is.
    pub fn named(&self, principal: &str, proof: Proof) -> Caller {
        Caller { principal: principal.to_string(), proof, ..*self }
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
