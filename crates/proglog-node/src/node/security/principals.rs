//! Gives callers their principals, and checks the principals in changes of users and ACLs.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use proglog_wire::tls::CertificateIdentity;

use super::Authorizer;
use crate::access::{
    ANONYMOUS, Asking, Caller, ClusterKey, Denied, PrincipalOptions, Proof, Rule, Secret,
    is_distinguished_name, is_short_name,
};
use crate::api::StatusFinding;
use crate::meta::{AccessChange, MetaError, PRINCIPAL_LEVEL, Refused};
use crate::node::clock::now_ms;

/// A warning lists this many ACLs or users.
const LISTED_MAX: usize = 10;
/// How long the status names a user that has inherited a removed user's ACLs.
const HEIR_NOTICE_MS: i64 = 7 * 24 * 60 * 60 * 1000;

fn shortened(mut items: Vec<String>) -> Vec<String> {
    if items.len() > LISTED_MAX {
        let more = items.split_off(LISTED_MAX).len();
        items.push(format!("{more} more"));
    }
    items
}

/// Why a deny for this principal does not hold on every node, if it does not.
fn deny_warning(options: &PrincipalOptions, level: u32, principal: &str) -> Option<String> {
    options.spelling_warning(principal).or_else(|| {
        (level < PRINCIPAL_LEVEL && is_distinguished_name(principal))
            .then(|| format!("{principal:?} is ignored by nodes below level {PRINCIPAL_LEVEL}: upgrade them"))
    })
}

impl Authorizer {
    /// Sets the mapping rules and super users, before the node serves. Only the first call counts.
    pub fn set_principal_options(&self, options: PrincipalOptions) {
        for warning in options.super_users().iter().filter_map(|name| options.spelling_warning(name)) {
            tracing::warn!("--super-users: {warning}");
        }
        if options.is_super_user(ANONYMOUS) {
            tracing::warn!(
                "--super-users: clients without credentials may do everything on listeners that admit them"
            );
        }
        self.principal_options.get_or_init(|| options);
    }

    fn options(&self) -> &PrincipalOptions {
        static DEFAULT: LazyLock<PrincipalOptions> = LazyLock::new(PrincipalOptions::default);
        self.principal_options.get().unwrap_or_else(|| LazyLock::force(&DEFAULT))
    }

    /// Who a caller is for ACLs. An anonymous one never logs in, so nothing has marked it as a super user.
    pub(super) fn asking<'a>(&self, caller: &'a Caller) -> Asking<'a> {
        let mut asking = caller.asking();
        asking.is_super_user |= caller.proof == Proof::Unneeded && self.options().is_super_user(ANONYMOUS);
        asking
    }

    /// The last step of every login.
    pub(super) fn admit(&self, caller: Caller) -> Result<Caller, Denied> {
        self.verify(&caller).map_err(|denied| self.deny(&caller, denied))?;
        let is_super_user = match caller.proof {
            Proof::Certificate { .. } => caller.is_super_user,
            _ => self.options().is_super_user(&caller.principal),
        };
        Ok(Caller { is_super_user, ..caller })
    }

    /// Counts and logs a failed login whose cause [`Denied`] cannot express, and returns that cause.
    pub fn deny_login(&self, caller: &Caller, reason: &str) -> String {
        self.metrics.authentication_failures.inc();
        self.denials.note_reason(caller, reason.to_string());
        reason.to_string()
    }

    fn reject(&self, caller: &Caller, claimed: &str, reason: &str) -> Denied {
        self.deny_login(caller, &format!("{reason}: {claimed:.1024}"));
        Denied::Wrong
    }

    /// Gives a caller the names of a certificate that TLS has verified. A failure is counted and logged with its cause.
    pub fn log_in_by_certificate(
        &self,
        caller: &Caller,
        certificate: &CertificateIdentity,
    ) -> Result<Caller, Denied> {
        let named = self.options().identify(caller, certificate);
        self.admit(named.map_err(|reason| self.reject(caller, &certificate.subject, reason))?)
    }

    /// Gives a caller the principal of a verified JWT. A failure is counted and logged with its cause.
    pub fn log_in_by_jwt(
        &self,
        caller: &Caller,
        principal: &str,
        expires_ms: i64,
    ) -> Result<Arc<Caller>, Denied> {
        if !is_short_name(principal) {
            let reason = "the JWT's principal is empty, too long, reserved or a certificate's subject, or has control characters";
            return Err(self.reject(caller, principal, reason));
        }
        self.admit(caller.named(principal, Proof::Jwt { expires_ms })).map(Arc::new)
    }

    /// Refuses new ACLs on subjects while some node would ignore them. Old logs have such ACLs, so replay cannot check this.
    pub(super) fn check_principals(&self, rules: &BTreeSet<Rule>) -> Result<(), Refused> {
        let (level, principals) = self.meta.read(|state| {
            let new = rules.iter().filter(|rule| !state.access().has_rule(rule));
            (state.level(), new.map(|rule| rule.principal.as_str()).collect::<BTreeSet<_>>())
        });
        for principal in principals {
            if level < PRINCIPAL_LEVEL && is_distinguished_name(principal) {
                return Err(Refused::Setting(format!(
                    "an ACL for {principal} needs level {PRINCIPAL_LEVEL}, and a node has level {level}: upgrade all nodes first"
                )));
            }
            if let Some(warning) = self.options().spelling_warning(principal) {
                tracing::warn!("the ACL for {warning}");
            }
        }
        Ok(())
    }

    /// The status's notes on denies that do not take effect.
    pub fn deny_findings(&self) -> Vec<StatusFinding> {
        self.meta.read(|state| {
            let denies = state.access().listed().filter(|(rule, _)| rule.denies);
            let principals: BTreeSet<&str> = denies.map(|(rule, _)| rule.principal.as_str()).collect();
            principals
                .into_iter()
                .filter_map(|principal| deny_warning(self.options(), state.level(), principal))
                .take(LISTED_MAX)
                .map(|warning| StatusFinding {
                    text: format!("The deny for {warning}"),
                    is_alarm: false,
                    command: "lsfs acl list".to_string(),
                })
                .collect()
        })
    }

    /// The status's note on inherited ACLs. Kafka's admin clients hide the warning of [`Self::add_secret`].
    pub fn inheritance_finding(&self) -> Option<StatusFinding> {
        let since_ms = now_ms(&self.env) - HEIR_NOTICE_MS;
        let heirs = shortened(self.meta.read(|state| state.heirs_since(since_ms))).join(", ");
        (!heirs.is_empty()).then(|| StatusFinding {
            text: format!("New users have the ACLs of removed users with the same names: {heirs}"),
            is_alarm: false,
            command: "lsfs acl list".to_string(),
        })
    }

    /// Gives a user a password or token. If that creates a user whose name has rights already, it logs and returns a warning.
    pub async fn add_secret(
        &self,
        user: String,
        secret: Secret,
        replaces: bool,
    ) -> Result<Option<String>, MetaError> {
        let (is_new, mut rights) = self.meta.read(|state| {
            (state.access().secrets(&user).is_empty(), shortened(state.access().inherited_by(&user)))
        });
        if is_new && self.options().is_super_user(&user) {
            rights.push("all rights of a super user".to_string());
        }
        let warning = (!rights.is_empty()).then(|| {
            format!("the new user {user} inherits what its name has already: {}", rights.join("; "))
        });
        let (time_ms, key) = (now_ms(&self.env), ClusterKey::random());
        self.change_access(AccessChange::AddSecret { user, secret, replaces, time_ms, key }).await?;
        Ok(warning.inspect(|warning| tracing::warn!("{warning}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deny_on_a_subject_is_reported_while_a_node_ignores_it() {
        let options = PrincipalOptions::default();
        assert!(deny_warning(&options, PRINCIPAL_LEVEL - 1, "CN=a,O=b").unwrap().contains("upgrade"));
        assert_eq!(deny_warning(&options, PRINCIPAL_LEVEL - 1, "a"), None);
        assert_eq!(deny_warning(&options, PRINCIPAL_LEVEL, "CN=a,O=b"), None);
    }
}
