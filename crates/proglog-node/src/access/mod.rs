//! Who is who, and who may do what: rules, secrets and callers, as plain values.
//!
//! The meta log keeps rules and users, and the node decides by them. The reasons are in `docs/design/0017-security.md`.
//!
//! **Invariants.** A rule that denies wins over all that allow. Nothing here prints a secret or its hash.

mod action;
mod caller;
pub mod deprecated;
#[cfg(test)]
mod fuzz;
mod mapping;
mod names;
mod policy;
mod principals;
mod resource;
mod rule;
mod secret;

pub use action::{Action, Operation};
pub use caller::Caller;
pub use caller::Denied;
pub use caller::{Logins, Proof};
pub use names::{ANONYMOUS, KAFKA_ANONYMOUS, decode_user, encode_user, spelling_warning};
pub(crate) use names::{
    USER_BYTES_MAX, is_distinguished_name, is_extended_user_name, is_short_name, is_user_name,
};
pub use policy::{Policy, PolicyFault};
pub use principals::PrincipalOptions;
pub use resource::{Resource, ResourceKind};
pub(crate) use rule::Asking;
pub use rule::{RULES_MAX, Rule, RuleFault, Rules};
pub(crate) use secret::user_of_token;
pub use secret::{ClusterKey, Secret};
