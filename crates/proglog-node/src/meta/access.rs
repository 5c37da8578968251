//! Users and rules, as part of the meta state.

use std::collections::{BTreeMap, BTreeSet};

use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use proglog_wire::scram::Hash;
use serde::{Deserialize, Serialize};

use super::lists::{put_list, put_text, take_list};
use super::stored::stored;
use crate::access::{
    ANONYMOUS, Asking, ClusterKey, Policy, RULES_MAX, Rule, Rules, Secret, USER_BYTES_MAX,
    is_extended_user_name, is_user_name,
};

const ADD_SECRET: u32 = 1;
const REMOVE_USER: u32 = 2;
const CHANGE_RULES: u32 = 3;
const SET_POLICY: u32 = 4;
const KEEP_NEWEST: u32 = 5;
/// As [`ADD_SECRET`], for a user name that needs level 11.
const ADD_EXTENDED_SECRET: u32 = 6;

const USERS_MAX: usize = 10_000;
/// The most secrets of one user. Several let a new token come into use before the old one expires.
const SECRETS_MAX: usize = 16;

/// A change of users or rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessChange {
    /// Gives a user a password or one more token, and makes the user if it is new.
    AddSecret {
        /// Its name.
        user: String,
        /// The hash.
        secret: Secret,
        /// Whether all its other secrets go. Else only an earlier password does, for a new one.
        replaces: bool,
        /// Its secrets that have expired by this time go, too.
        time_ms: i64,
        /// It becomes the cluster's, if that has none yet.
        key: ClusterKey,
    },
    /// Forgets a user's secrets. Rules for its name stay: a certificate may have the same.
    RemoveUser(String),
    /// Forgets all secrets of a user but the last one.
    KeepNewest(String),
    /// Adds and removes rules, all or none.
    ChangeRules {
        /// The principal that asks. It must be an admin afterwards.
        by: String,
        /// New rules.
        add: BTreeSet<Rule>,
        /// Rules that go.
        remove: BTreeSet<Rule>,
    },
    /// Replaces what policy files have said.
    SetPolicy {
        /// The node that has read the file.
        node: u64,
        /// What it says.
        policy: Policy,
    },
}

/// Takes one mechanism of SCRAM from a user. One without secrets is forgotten.
pub(crate) struct ForgetPassword {
    pub(crate) user: String,
    pub(crate) hash: Hash,
}

stored!(struct ForgetPassword { user, hash });
stored!(enum Hash {
    1 => Sha256 {},
    2 => Sha512 {},
});

/// Why users and rules stay as they are.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum AccessRefused {
    /// The name cannot be that of a user.
    #[error(
        "the name of a user has 1 to {USER_BYTES_MAX} bytes without control characters or outer spaces, does not start with User: or \
         end with *, and is not {ANONYMOUS}"
    )]
    Name,
    /// There is no such user.
    #[error("there is no user {0}")]
    NoUser(String),
    /// There is no such rule.
    #[error("there is no ACL `{0}`")]
    NoRule(String),
    /// Only a file takes back what a file has said.
    #[error("the ACL `{0}` is of the policy file: remove it there")]
    OfFile(String),
    /// Nobody might be left to undo it.
    #[error(
        "after this, {0} could not change rules any more: first run `lsfs acl add {0} '*' admin`, or let another admin do it"
    )]
    LockOut(String),
    /// The same for a caller without a name, who should not be made an admin.
    #[error(
        "after this, you could not change rules any more, since you have no name: run `lsfs user add root > root.token`, and then \
         `lsfs acl add root '*' admin --token-file root.token`"
    )]
    Nameless,
    /// Its secrets may be the last way in.
    #[error(
        "{0} cannot remove itself: let another admin do it, or run `lsfs user add {0} --replace` for a new secret"
    )]
    OwnUser(String),
    /// A limit is reached.
    #[error(
        "there can be {USERS_MAX} users with {SECRETS_MAX} secrets each, and {RULES_MAX} ACLs: remove or replace some"
    )]
    TooMany,
}

/// Who is who, and who may do what.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    key: ClusterKey,
    users: BTreeMap<String, Vec<Secret>>,
    added: BTreeSet<Rule>,
    of_file: BTreeSet<Rule>,
    /// The digest of the policy file that each node has read last.
    files: BTreeMap<u64, Vec<u8>>,
    /// Both kinds of rules, for decisions.
    rules: Rules,
}

impl Access {
    /// It comes with the first user.
    pub(crate) fn key(&self) -> &ClusterKey {
        &self.key
    }

    /// The secrets of each user.
    #[doc(hidden)]
    pub fn users(&self) -> &BTreeMap<String, Vec<Secret>> {
        &self.users
    }

    /// The secrets of a user; none if it is unknown.
    #[doc(hidden)]
    pub fn secrets(&self, user: &str) -> &[Secret] {
        self.users.get(user).map_or(&[], Vec::as_slice)
    }

    /// What the rules allow.
    pub fn rules(&self) -> &Rules {
        &self.rules
    }

    /// Each rule, and whether it is of a policy file.
    #[doc(hidden)]
    pub fn listed(&self) -> impl Iterator<Item = (&Rule, bool)> {
        self.added.union(&self.of_file).map(|rule| (rule, self.of_file.contains(rule)))
    }

    pub(crate) fn has_rule(&self, rule: &Rule) -> bool {
        self.added.contains(rule) || self.of_file.contains(rule)
    }

    /// The ACLs that a new user of this name gets, as policy lines. None if the user exists.
    pub(crate) fn inherited_by(&self, user: &str) -> Vec<String> {
        if self.users.contains_key(user) {
            return Vec::new();
        }
        self.listed().filter(|(rule, _)| rule.principal == user).map(|(rule, _)| rule.to_string()).collect()
    }

    /// Whether this is the file that a node has read last.
    pub(crate) fn has_policy(&self, node: u64, policy: &Policy) -> bool {
        self.files.get(&node) == Some(&policy.digest)
    }

    pub(super) fn forget_password(&mut self, ForgetPassword { user, hash }: &ForgetPassword) {
        let mut secrets = self.users.remove(user).unwrap_or_default();
        secrets.retain_mut(|secret| secret.give_up(*hash));
        self.users.extend((!secrets.is_empty()).then(|| (user.clone(), secrets)));
    }

    /// Redoes a change of ACLs that was once accepted. After that of a policy file, each node reads its file again.
    pub(super) fn force_rules(&mut self, add: &BTreeSet<Rule>, remove: &BTreeSet<Rule>, is_of_file: bool) {
        if is_of_file {
            self.of_file = &(&self.of_file - remove) | add;
            self.added = &self.added - &self.of_file;
            self.files.clear();
        } else {
            self.added = &(&self.added - remove) | add;
        }
        self.rules = self.added.union(&self.of_file).collect();
    }

    /// If a change is refused, nothing has changed.
    pub(super) fn apply(&mut self, change: AccessChange) -> Result<(), AccessRefused> {
        match change {
            AccessChange::AddSecret { user, secret, replaces, time_ms, key } => {
                if !is_user_name(&user) {
                    return Err(AccessRefused::Name);
                }
                let mut secrets = if replaces { Vec::new() } else { self.secrets(&user).to_vec() };
                secrets.retain(|old| old.is_valid_at(time_ms));
                match secret.only_mechanism() {
                    Some(hash) => secrets.retain_mut(|old| old.give_up(hash)),
                    None => secrets.retain(|old| !(old.is_password() && secret.is_password())),
                }
                secrets.push(secret);
                if secrets.len() > SECRETS_MAX
                    || self.users.len() >= USERS_MAX && !self.users.contains_key(&user)
                {
                    return Err(AccessRefused::TooMany);
                }
                self.users.insert(user, secrets);
                if self.key.0.is_empty() {
                    self.key = key;
                }
            }
            AccessChange::RemoveUser(user) => {
                drop(self.users.remove(&user).ok_or(AccessRefused::NoUser(user))?)
            }
            AccessChange::KeepNewest(user) => {
                let secrets = self.users.get_mut(&user).ok_or(AccessRefused::NoUser(user))?;
                secrets.drain(..secrets.len().saturating_sub(1));
            }
            AccessChange::ChangeRules { by, add, remove } => {
                if let Some(rule) = remove.intersection(&self.of_file).next() {
                    return Err(AccessRefused::OfFile(rule.to_string()));
                }
                if let Some(rule) = remove.first().filter(|_| remove.is_disjoint(&self.added)) {
                    return Err(AccessRefused::NoRule(rule.to_string()));
                }
                let added = &(&self.added - &remove) | &add;
                if added.len() > RULES_MAX {
                    return Err(AccessRefused::TooMany);
                }
                let rules: Rules = added.union(&self.of_file).collect();
                // Before, too: another admin may have taken its right while this was on its way.
                if by != AccessChange::CHECKED_BY_NODE
                    && [&self.rules, &rules].iter().any(|rules| !rules.have_admin(Asking::new(&by, None)))
                {
                    return Err(if by == ANONYMOUS {
                        AccessRefused::Nameless
                    } else {
                        AccessRefused::LockOut(by)
                    });
                }
                (self.added, self.rules) = (added, rules);
            }
            AccessChange::SetPolicy { node, policy } => {
                self.files.insert(node, policy.digest);
                self.of_file = policy.rules;
                // The file takes these over. Else one would stay unseen when its line goes.
                self.added = &self.added - &self.of_file;
                self.rules = self.added.union(&self.of_file).collect();
            }
        }
        Ok(())
    }

    pub(super) fn encode(&self, out: &mut FieldWriter) {
        out.put_bytes(&self.key.0);
        put_list(out, &self.users, |out, (name, secrets)| {
            put_text(out, name);
            put_list(out, secrets, |out, secret| secret.encode(out));
        });
        put_rules(out, &self.added);
        put_rules(out, &self.of_file);
        put_list(out, &self.files, |out, (node, digest)| {
            out.put_u64(*node);
            out.put_bytes(digest);
        });
    }

    pub(super) fn decode(fields: &mut FieldReader<'_>) -> Result<Access, StateFault> {
        let key = ClusterKey(fields.bytes("key of the cluster")?.to_vec());
        let users = take_list(fields, "users", |fields| {
            Ok((fields.string("user")?, take_list(fields, "secrets", Secret::decode)?))
        })?;
        let (added, of_file) = (take_rules(fields)?, take_rules(fields)?);
        let files = take_list(fields, "policy files", |fields| {
            Ok((fields.u64("node id")?, fields.bytes("digest")?.to_vec()))
        })?;
        let rules = added.union(&of_file).collect();
        Ok(Access {
            key,
            users: users.into_iter().collect(),
            added,
            of_file,
            files: files.into_iter().collect(),
            rules,
        })
    }
}

fn put_rules(out: &mut FieldWriter, rules: &BTreeSet<Rule>) {
    put_list(out, rules, |out, rule| {
        [&rule.principal, &rule.resource(), &rule.action()].into_iter().for_each(|text| put_text(out, text));
        out.put_u32(rule.denies.into());
    });
}

fn take_rules(fields: &mut FieldReader<'_>) -> Result<BTreeSet<Rule>, StateFault> {
    let mut found = 0;
    let rules = take_list(fields, "rules", |fields| {
        let (principal, resource, action) =
            (fields.string("principal")?, fields.string("resource")?, fields.string("action")?);
        let rule = Rule::parse(&principal, &resource, &action, fields.truth("whether a rule denies")?);
        found += 1;
        rule.map_err(|_| StateFault::Value { field: "number of a rule", found })
    })?;
    Ok(rules.into_iter().flatten().collect())
}

impl AccessChange {
    /// Stands for the author of a change of ACLs if only its node can tell that it stays an admin. No principal has this name.
    pub(crate) const CHECKED_BY_NODE: &'static str = "\0checked";

    /// Whether a node below level 11 could not read it, or would apply it differently. No entry of an older log does.
    pub(super) fn needs_principal_level(&self) -> bool {
        match self {
            AccessChange::AddSecret { user, .. } => is_extended_user_name(user),
            AccessChange::ChangeRules { by, add, remove } => {
                by == Self::CHECKED_BY_NODE || add.iter().chain(remove).any(Rule::has_long_principal)
            }
            AccessChange::SetPolicy { policy, .. } => policy.rules.iter().any(Rule::has_long_principal),
            AccessChange::RemoveUser(_) | AccessChange::KeepNewest(_) => false,
        }
    }

    pub(super) fn encode(&self, out: &mut FieldWriter) {
        match self {
            AccessChange::AddSecret { user, secret, replaces, time_ms, key } => {
                out.put_u32(if is_extended_user_name(user) { ADD_EXTENDED_SECRET } else { ADD_SECRET });
                put_text(out, user);
                secret.encode(out);
                out.put_u32((*replaces).into());
                out.put_u64(*time_ms as u64);
                out.put_bytes(&key.0);
            }
            AccessChange::RemoveUser(user) => {
                out.put_u32(REMOVE_USER);
                put_text(out, user);
            }
            AccessChange::KeepNewest(user) => {
                out.put_u32(KEEP_NEWEST);
                put_text(out, user);
            }
            AccessChange::ChangeRules { by, add, remove } => {
                out.put_u32(CHANGE_RULES);
                put_text(out, by);
                put_rules(out, add);
                put_rules(out, remove);
            }
            AccessChange::SetPolicy { node, policy } => {
                out.put_u32(SET_POLICY);
                out.put_u64(*node);
                out.put_bytes(&policy.digest);
                put_rules(out, &policy.rules);
            }
        }
    }

    pub(super) fn decode(fields: &mut FieldReader<'_>) -> Result<AccessChange, StateFault> {
        Ok(match fields.u32("change of access")? {
            number @ (ADD_SECRET | ADD_EXTENDED_SECRET) => AccessChange::AddSecret {
                user: match fields.string("user")? {
                    // An older node logged this change and refused it, so its replay must be refused too.
                    user if number == ADD_SECRET && is_extended_user_name(&user) => String::new(),
                    user => user,
                },
                secret: Secret::decode(fields)?,
                replaces: fields.truth("whether a secret replaces others")?,
                time_ms: fields.u64("time of a change")? as i64,
                key: ClusterKey(fields.bytes("key of the cluster")?.to_vec()),
            },
            REMOVE_USER => AccessChange::RemoveUser(fields.string("user")?),
            KEEP_NEWEST => AccessChange::KeepNewest(fields.string("user")?),
            CHANGE_RULES => AccessChange::ChangeRules {
                by: fields.string("principal")?,
                add: take_rules(fields)?,
                remove: take_rules(fields)?,
            },
            SET_POLICY => AccessChange::SetPolicy {
                node: fields.u64("node id")?,
                policy: Policy { digest: fields.bytes("digest")?.to_vec(), rules: take_rules(fields)? },
            },
            found => return Err(StateFault::Value { field: "change of access", found }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_that_an_older_node_refused_does_not_appear_on_replay() {
        let (user, key) = ("ann@example.test".to_string(), ClusterKey::default());
        let (_, secret) = Secret::new_token(&user, None);
        let mut out = FieldWriter::default();
        AccessChange::AddSecret { user, secret, replaces: false, time_ms: 0, key }.encode(&mut out);
        let replay = |bytes: &[u8]| {
            let change = AccessChange::decode(&mut FieldReader::new(bytes)).unwrap();
            (change.needs_principal_level(), Access::default().apply(change))
        };
        let mut bytes = out.into_bytes();
        assert_eq!(replay(&bytes), (true, Ok(())));
        bytes[..4].copy_from_slice(&ADD_SECRET.to_le_bytes());
        assert_eq!(replay(&bytes), (false, Err(AccessRefused::Name)));
    }
}
