//! Prepares the removal of a user, and reports who has inherited a removed user's ACLs.

use super::access::Access;
use super::activation::Activation;
use super::state::MetaState;
use super::{MetaError, MetaLog, PRINCIPAL_LEVEL};

impl MetaState {
    /// The users that have inherited a removed user's ACLs since then.
    pub(crate) fn heirs_since(&self, since_ms: i64) -> Vec<String> {
        self.removed_users.reused_since(since_ms)
    }
}

impl MetaLog {
    /// Lets the state remember a user that is about to be removed, unless a node is too old for that.
    pub(crate) async fn prepare_user_removal(&self, user: &str) -> Result<(), MetaError> {
        let leaves_acls =
            |access: &Access| !access.secrets(user).is_empty() && access.rules().have_allow_for(user);
        if self.read(|state| state.level() >= PRINCIPAL_LEVEL && leaves_acls(state.access())) {
            self.change(&Activation::Level11).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::access::AccessChange;
    use super::super::change::decode_change;
    use super::super::command::MetaCommand;
    use super::*;
    use crate::access::{ClusterKey, Policy, Secret};

    fn apply(state: &mut MetaState, change: AccessChange) {
        state.apply(MetaCommand::Access(change)).unwrap();
        assert_eq!(MetaState::decode(&state.encode()).unwrap().removed_users, state.removed_users);
    }

    #[test]
    fn only_the_reuse_of_a_name_with_acls_counts_and_only_from_level_11_on() {
        let policy = |text: &str| AccessChange::SetPolicy { node: 1, policy: Policy::parse(text).unwrap() };
        let remove = || AccessChange::RemoveUser("ann".to_string());
        let add = |time_ms: i64| {
            let ((_, secret), key) = (Secret::new_token("ann", None), ClusterKey::default());
            AccessChange::AddSecret { user: "ann".to_string(), secret, replaces: true, time_ms, key }
        };
        let mut state = MetaState::default();
        for change in [policy("p, ann, t, produce"), add(1), remove(), add(2)] {
            apply(&mut state, change);
        }
        assert!(state.encode()[0] < 9, "older nodes still read it");

        decode_change(&[30, 0, 0, 0, 11, 0, 0, 0]).unwrap().apply(&mut state).unwrap();
        for (change, heirs) in
            [(add(3), 0), (remove(), 0), (add(4), 1), (add(5), 1), (policy("p, ann, t, produce, deny"), 0)]
        {
            apply(&mut state, change);
            assert_eq!((state.heirs_since(0).len(), state.heirs_since(5).len()), (heirs, 0));
        }
    }
}
