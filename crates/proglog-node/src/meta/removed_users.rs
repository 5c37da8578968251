//! Remembers removed users while ACLs allow their names something, so that the status can report who inherits those.

use std::collections::BTreeMap;

use super::access::{Access, AccessChange};
use super::stored::stored;

/// A change that may have created or removed a user.
pub(super) enum Turnover {
    Granted { user: String, time_ms: i64 },
    Revoked(String),
}

impl Turnover {
    pub(super) fn of(change: &AccessChange) -> Option<Turnover> {
        match change {
            AccessChange::AddSecret { user, time_ms, .. } => {
                Some(Turnover::Granted { user: user.clone(), time_ms: *time_ms })
            }
            AccessChange::RemoveUser(user) => Some(Turnover::Revoked(user.clone())),
            _ => None,
        }
    }
}

/// Each name has an ACL, so the limit on ACLs bounds them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RemovedUsers {
    /// When a new user took the name, if one has.
    reused_ms: BTreeMap<String, Option<i64>>,
}

stored!(struct RemovedUsers { reused_ms });

impl RemovedUsers {
    pub(super) fn reused_since(&self, since_ms: i64) -> Vec<String> {
        let names = self.reused_ms.iter();
        names.filter(|(_, reused_ms)| **reused_ms >= Some(since_ms)).map(|(name, _)| name.clone()).collect()
    }

    /// Follows each change of users or ACLs.
    pub(super) fn update(&mut self, access: &Access, turnover: Option<Turnover>) {
        match turnover {
            Some(Turnover::Revoked(user)) if access.secrets(&user).is_empty() => {
                self.reused_ms.insert(user, None);
            }
            Some(Turnover::Granted { user, time_ms }) => {
                self.reused_ms.entry(user).and_modify(|reused_ms| *reused_ms = reused_ms.or(Some(time_ms)));
            }
            _ => {}
        }
        self.reused_ms.retain(|name, _| access.rules().have_allow_for(name));
    }
}
