//! The two questions that doors ask: who calls, and may it do this.

mod audit;
pub(super) mod denials;
mod principals;
mod sessions;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use lsfs::Env;
use proglog_replication::metrics::Metrics;
use proglog_replication::raft::deadline_after;
use proglog_wire::scram::Hash;
use proglog_wire::threads::blocking;
use tokio::time::{Instant, sleep, timeout_at};

use super::clock::now_ms;
use super::membership::Membership;
use super::replicas::Replicas;
use super::routing::Router;
use crate::access::{
    ANONYMOUS, Action, Asking, Caller, Denied, Operation, Policy, PrincipalOptions, Proof, Resource, Rule,
    Rules, Secret, user_of_token,
};
use crate::meta::{
    AUDIT_TOPIC, Access, AccessChange, AccessRefused, ForgetPassword, MetaCommand, MetaError, MetaLog,
};
use denials::Denials;

/// A caller waits this long for a node that does not know the rules yet.
const RULES_TIME: Duration = Duration::from_secs(3);
/// One that wants to change something waits this long for the leader of the meta log.
const LEADER_TIME: Duration = Duration::from_secs(10);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(20);

/// Whether expired credentials are refused.
#[derive(Clone, Copy)]
enum Expiry {
    Checked,
    Ignored,
}

pub struct Authorizer {
    membership: Arc<Membership>,
    replicas: Arc<Replicas>,
    router: Arc<Router>,
    env: Env,
    meta: Arc<MetaLog>,
    metrics: Arc<Metrics>,
    /// It has a policy file that is not in force yet.
    lacks_policy: AtomicBool,
    /// Passwords are checked one after the other: guesses must not take all processors.
    hashing: Arc<tokio::sync::Mutex<()>>,
    denials: Denials,
    principal_options: OnceLock<PrincipalOptions>,
}

impl Authorizer {
    pub(super) fn new(replicas: &Arc<Replicas>, router: &Arc<Router>) -> Authorizer {
        Authorizer {
            membership: Arc::clone(&replicas.membership),
            replicas: Arc::clone(replicas),
            router: Arc::clone(router),
            env: replicas.env.clone(),
            meta: Arc::clone(&replicas.meta),
            metrics: Arc::clone(&replicas.metrics),
            lacks_policy: AtomicBool::new(false),
            hashing: Arc::default(),
            denials: Denials::default(),
            principal_options: OnceLock::new(),
        }
    }

    /// Whether this node's users and rules can be trusted. Waits a moment for that.
    pub async fn knows_rules(&self, caller: &Caller) -> bool {
        let knows = || {
            !self.lacks_policy.load(Ordering::Acquire)
                && self.meta.read(|state| {
                    let is_open =
                        !caller.has_tls && !state.events().have_begun() && !self.membership.is_new_member;
                    is_open || self.membership.has_caught_up(state)
                })
        };
        let mut begun = None;
        while !knows() {
            if begun.get_or_insert_with(Instant::now).elapsed() > RULES_TIME {
                return false;
            }
            sleep(LOOK_AGAIN_AFTER).await;
        }
        true
    }

    /// Returns when this node knows the users and rules of this moment. A change waits for that: through a node that has stood
    /// still, an admin that was removed could make a new one. So could anybody, if the node has missed the first rule.
    pub fn hear_present_rules(&self) -> BoxFuture<'_, Result<(), MetaError>> {
        Box::pin(async move {
            let heard = async {
                while !self.membership.hear_all().await {
                    sleep(LOOK_AGAIN_AFTER).await;
                }
            };
            timeout_at(deadline_after(LEADER_TIME), heard).await.map_err(|_| MetaError::NoLeader)
        })
    }

    /// Serves nobody until [`Self::set_policy`] has succeeded.
    pub(crate) fn expect_policy(&self) {
        self.lacks_policy.store(true, Ordering::Release);
    }

    /// Replaces what policy files have said, on all nodes, unless this is the file that this node has read last.
    pub(crate) fn set_policy(&self, policy: Policy) -> BoxFuture<'_, Result<(), MetaError>> {
        Box::pin(async move {
            let node = self.membership.identity.id;
            let is_known = || self.meta.read(|state| state.access().has_policy(node, &policy));
            // An old state may have another file than the last one.
            while !self.meta.read(|state| self.membership.has_caught_up(state)) {
                sleep(LOOK_AGAIN_AFTER).await;
            }
            if !is_known() {
                self.check_principals(&policy.rules)?;
                self.change_access(AccessChange::SetPolicy { node, policy: policy.clone() }).await?;
            }
            // The leader may have it long before this node does.
            is_known().then(|| self.lacks_policy.store(false, Ordering::Release)).ok_or(MetaError::NoLeader)
        })
    }

    /// Changes users or rules.
    ///
    /// # Errors
    /// If the meta log refuses it.
    pub async fn change_access(&self, change: AccessChange) -> Result<(), MetaError> {
        if let AccessChange::RemoveUser(user) = &change {
            self.meta.prepare_user_removal(user).await?;
        }
        self.meta.write(&MetaCommand::Access(change)).await?;
        // The first change makes the topic for events.
        self.replicas.open_partitions();
        Ok(())
    }

    /// Adds and removes rules, unless the caller is no admin afterwards. The meta log knows only one of its names,
    /// and neither its host nor the super users.
    pub async fn change_rules(
        &self,
        caller: &Caller,
        add: BTreeSet<Rule>,
        remove: BTreeSet<Rule>,
    ) -> Result<(), MetaError> {
        self.check_principals(&add)?;
        let (stays_admin, admin_name) = self.meta.read(|state| {
            let kept = state.access().listed().map(|(rule, _)| rule).filter(|rule| !remove.contains(rule));
            let (before, after) = (state.access().rules(), kept.chain(&add).collect::<Rules>());
            let stays_admin = |asking: Asking<'_>| before.have_admin(asking) && after.have_admin(asking);
            let admin_name = caller.names().filter(|name| stays_admin(Asking::new(name, None))).last();
            (stays_admin(self.asking(caller)), admin_name)
        });
        let by = match (stays_admin, admin_name) {
            (true, name) => name.unwrap_or(AccessChange::CHECKED_BY_NODE).to_string(),
            (false, Some(name)) => {
                return Err(MetaError::Refused(AccessRefused::LockOut(name.to_string()).into()));
            }
            // The meta log refuses it, and may have a better reason.
            (false, None) => caller.principal.clone(),
        };
        self.change_access(AccessChange::ChangeRules { by, add, remove }).await
    }

    /// Takes a mechanism of SCRAM from a user.
    pub async fn forget_password(&self, caller: &Caller, user: String, hash: Hash) -> Result<(), MetaError> {
        let is_last = self.meta.read(|state| {
            state.access().secrets(&user).iter().all(|secret| secret.only_mechanism() == Some(hash))
        });
        if is_last && caller.principal == user && caller.proof.depends_on_user() {
            return Err(MetaError::Refused(AccessRefused::OwnUser(user).into()));
        }
        if is_last {
            self.meta.prepare_user_removal(&user).await?;
        }
        self.meta.change(&ForgetPassword { user, hash }).await
    }

    fn verify_by(&self, access: &Access, caller: &Caller, expiry: Expiry) -> Result<(), Denied> {
        let time_ms = || match expiry {
            Expiry::Checked => now_ms(&self.env),
            Expiry::Ignored => i64::MIN,
        };
        let holds = match caller.proof {
            Proof::Unneeded if access.rules().admit_strangers() || self.asking(caller).is_super_user => true,
            Proof::Unneeded | Proof::Missing => return Err(Denied::Nameless),
            Proof::Certificate { expires_ms } | Proof::Jwt { expires_ms } => time_ms() <= expires_ms,
            Proof::Session { expires_ms, .. } if time_ms() >= expires_ms => false,
            Proof::Secret(salt) | Proof::Session { salt, .. } => {
                let mut secrets = access.secrets(&caller.principal).iter();
                secrets.any(|secret| secret.salt == salt && secret.is_valid_at(time_ms()))
            }
        };
        if holds { Ok(()) } else { Err(Denied::Expired) }
    }

    /// Whether a caller has shown who it is, and that still holds.
    pub fn verify(&self, caller: &Caller) -> Result<(), Denied> {
        self.meta.read(|state| self.verify_by(state.access(), caller, Expiry::Checked))
    }

    /// Whether a caller may do something, without a trace: lists leave out what it may not see.
    pub fn permits(&self, caller: &Caller, operation: impl Into<Operation>, resource: Resource<'_>) -> bool {
        self.permits_by(caller, operation.into(), resource, Expiry::Checked)
    }

    fn permits_by(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
        expiry: Expiry,
    ) -> bool {
        self.meta.read(|state| {
            let rules = state.access().rules();
            let spares_internal = match operation.action() {
                _ if resource != Resource::topic(resource.1) || !state.is_internal(resource.1) => true,
                Action::Produce => false,
                _ if resource.1 != AUDIT_TOPIC => true,
                Action::Consume | Action::Describe => true,
                Action::Alter => rules.have_admin(self.asking(caller)),
                Action::Create | Action::Delete | Action::Admin => false,
            };
            spares_internal
                && self.verify_by(state.access(), caller, expiry).is_ok()
                && rules.allow(self.asking(caller), operation, resource)
        })
    }

    /// Decides whether a caller may do something. The decision is counted, and a denial logged.
    pub fn authorize(
        &self,
        caller: &Caller,
        operation: impl Into<Operation>,
        resource: Resource<'_>,
    ) -> Result<(), Denied> {
        let operation = operation.into();
        if self.permits(caller, operation, resource) {
            self.metrics.acl_allowed.inc();
            return Ok(());
        }
        Err(self.refuse(caller, operation, resource, Expiry::Checked))
    }

    /// Decides whether a caller may finish what it was authorized to begin. Its credentials may have expired since, but must not be
    /// revoked. Only a denial is counted.
    #[doc(hidden)]
    pub fn reauthorize(&self, caller: &Caller, action: Action, resource: Resource<'_>) -> Result<(), Denied> {
        match self.permits_by(caller, action.into(), resource, Expiry::Ignored) {
            true => Ok(()),
            false => Err(self.refuse(caller, action.into(), resource, Expiry::Ignored)),
        }
    }

    /// Finds the cause of a denial, and counts and logs it.
    fn refuse(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
        expiry: Expiry,
    ) -> Denied {
        let forbidden = || Denied::Forbidden {
            principal: caller.principal.clone(),
            action: operation.action(),
            resource: resource.to_string(),
        };
        let verified = self.meta.read(|state| self.verify_by(state.access(), caller, expiry));
        self.deny(caller, verified.err().unwrap_or_else(forbidden))
    }

    /// Counts and logs a denial.
    pub fn deny(&self, caller: &Caller, denied: Denied) -> Denied {
        match denied {
            Denied::Forbidden { .. } => self.metrics.acl_denied.inc(),
            _ => self.metrics.authentication_failures.inc(),
        };
        self.denials.note(caller, &denied);
        denied
    }

    /// The hash of a user's password for a mechanism or its newest, or a decoy.
    pub fn password_of(&self, user: &str, hash: Option<Hash>) -> Secret {
        self.meta.read(|state| {
            let decoy = Secret::decoy(user, state.access().key());
            let fits =
                |secret: &&Secret| hash.map_or(secret.is_password(), |hash| secret.keys(hash).is_some());
            state.access().secrets(user).iter().rfind(fits).cloned().unwrap_or(decoy)
        })
    }

    /// The S3 secret of a user, and the password or token that it ends with: the oldest that is valid. Without one, it is a decoy.
    pub fn s3_secret(&self, user: &str) -> (String, Option<Secret>) {
        self.s3_secret_by(user, None)
    }

    /// The same, but with a salt only the password or token that has it counts.
    #[doc(hidden)]
    pub fn s3_secret_by(&self, user: &str, salt: Option<[u8; 16]>) -> (String, Option<Secret>) {
        self.meta.read(|state| {
            let (key, secrets) = (state.access().key(), state.access().secrets(user));
            let mut named = secrets.iter().filter(|secret| salt.is_none_or(|salt| salt == secret.salt));
            let (decoy, oldest) =
                (Secret::decoy(user, key), named.find(|secret| secret.is_valid_at(now_ms(&self.env))));
            (oldest.unwrap_or(&decoy).for_s3(user, key), oldest.cloned())
        })
    }

    fn token_of(&self, user: &str, token: &str) -> Option<Secret> {
        let secrets = self.meta.read(|state| state.access().secrets(user).to_vec());
        secrets.into_iter().find(|secret| !secret.is_password() && secret.matches(token))
    }

    /// Gives a caller the name of a user, if it has proved that it knows one of that user's secrets.
    pub fn log_in(&self, caller: &Caller, user: &str, proved: Option<Secret>) -> Result<Arc<Caller>, Denied> {
        let Some(secret) = proved else {
            // A name that nobody has may be a secret in the wrong field, so it is not logged.
            let is_known = self.meta.read(|state| {
                state.access().users().contains_key(user) || state.access().rules().are_about(user)
            });
            let claimed = caller.named(if is_known { user } else { ANONYMOUS }, Proof::Missing);
            return Err(self.deny(&claimed, Denied::Wrong));
        };
        self.admit(caller.named(user, Proof::Secret(secret.salt))).map(Arc::new)
    }

    pub fn log_in_by_token(&self, caller: &Caller, token: &str) -> Result<Arc<Caller>, Denied> {
        let user = user_of_token(token);
        self.log_in(caller, &user, self.token_of(&user, token))
    }

    /// A token of the user is a password, too: many tools have no other field.
    pub async fn log_in_by_password(
        &self,
        caller: &Caller,
        user: &str,
        password: &str,
    ) -> Result<Arc<Caller>, Denied> {
        let mut proved = self.token_of(user, password);
        if proved.is_none() {
            // The turn goes along: the work does not end when its caller hangs up.
            let turn = Arc::clone(&self.hashing).lock_owned().await;
            let (secret, password) = (self.password_of(user, None), password.to_string());
            (proved, _) = blocking(move || (secret.matches(&password).then_some(secret), turn)).await;
        }
        self.log_in(caller, user, proved)
    }
}
