//! The table of client quotas: byte rates by user and client id (KIP-13, KIP-55).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::answer::Refused;
use super::stored::stored;

const ENTITIES_MAX: usize = 10_000;
const NAME_BYTES_MAX: usize = 1024;
pub(super) const QUOTA_EVENT: &str = "quota.alter";

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QuotaKey {
    /// Bytes a second that a node accepts.
    ProducerByteRate,
    /// Bytes a second that a node serves.
    ConsumerByteRate,
}

impl QuotaKey {
    /// All keys.
    pub const ALL: [QuotaKey; 2] = [QuotaKey::ProducerByteRate, QuotaKey::ConsumerByteRate];

    /// Its name in Kafka.
    pub fn name(self) -> &'static str {
        match self {
            QuotaKey::ProducerByteRate => "producer_byte_rate",
            QuotaKey::ConsumerByteRate => "consumer_byte_rate",
        }
    }
}

/// The rates of one entity, or changes to them. An empty name stands for the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QuotaEntry {
    /// `None` if all users share the quota.
    pub user: Option<String>,
    /// `None` if all client ids share the quota.
    pub client_id: Option<String>,
    /// In a change, `None` removes a rate.
    pub rates: BTreeMap<QuotaKey, Option<u64>>,
}

impl QuotaEntry {
    fn entity(&self) -> Entity {
        (self.user.clone(), self.client_id.clone())
    }

    pub(super) fn sets_a_rate(&self) -> bool {
        self.rates.values().any(Option::is_some)
    }

    pub(super) fn audit_event(&self) -> Value {
        json!({"event": QUOTA_EVENT, "quota": self})
    }
}

/// The quota that applies to a client. Clients with equal matches share its rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaMatch<'a> {
    /// The user, if the quota is per user.
    pub user: Option<&'a str>,
    /// The client id, if the quota is per client id.
    pub client_id: Option<&'a str>,
    /// Bytes a second.
    pub rate: u64,
}

/// A user and a client id, as in [`QuotaEntry`].
type Entity = (Option<String>, Option<String>);

/// All quotas of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuotaTable {
    by_entity: BTreeMap<Entity, BTreeMap<QuotaKey, u64>>,
}

pub(super) struct QuotaChange {
    pub(super) entry: QuotaEntry,
    pub(super) event: Option<String>,
}

stored!(struct QuotaTable { by_entity });
stored!(struct QuotaChange { entry, event });
stored!(struct QuotaEntry { user, client_id, rates });
stored!(enum QuotaKey {
    1 => ProducerByteRate {},
    2 => ConsumerByteRate {},
});

impl QuotaTable {
    /// All entities with their rates.
    pub fn entries(&self) -> Vec<QuotaEntry> {
        let entries = self.by_entity.iter().map(|((user, client_id), rates)| QuotaEntry {
            user: user.clone(),
            client_id: client_id.clone(),
            rates: rates.iter().map(|(key, rate)| (*key, Some(*rate))).collect(),
        });
        entries.collect()
    }

    /// The most specific quota for a principal with these `names`. As in Kafka, the user decides first and then the client id; for
    /// each, a name precedes the default, which precedes an entity without that part.
    pub fn find<'a>(
        &self,
        key: QuotaKey,
        names: &[&'a str],
        client_id: Option<&'a str>,
    ) -> Option<QuotaMatch<'a>> {
        let named: Vec<Option<&'a str>> = names.iter().copied().map(Some).collect();
        for users in [&named[..], &[Some("")][..], &[None][..]] {
            for client in [client_id, client_id.and(Some("")), None] {
                for &user in users {
                    let entity = (user.map(str::to_string), client.map(str::to_string));
                    if let Some(&rate) = self.by_entity.get(&entity).and_then(|rates| rates.get(&key)) {
                        let user = if user == Some("") { names.first().copied() } else { user };
                        return Some(QuotaMatch { user, client_id: client.and(client_id), rate });
                    }
                }
            }
        }
        None
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_entity.is_empty()
    }

    pub(super) fn has_entity_of(&self, entry: &QuotaEntry) -> bool {
        self.by_entity.contains_key(&entry.entity())
    }

    pub(super) fn check(&self, entry: &QuotaEntry) -> Result<(), Refused> {
        let refuse = |reason: String| Err(Refused::Setting(reason));
        if entry.user.is_none() && entry.client_id.is_none() {
            return refuse("a quota needs a user, a client id or both".to_string());
        }
        if !entry.sets_a_rate() {
            return Ok(());
        }
        if entry.user.iter().chain(&entry.client_id).any(|name| name.len() > NAME_BYTES_MAX) {
            return refuse(format!("a name in a quota has at most {NAME_BYTES_MAX} bytes"));
        }
        for (key, rate) in &entry.rates {
            if rate.is_some_and(|rate| rate == 0 || i64::try_from(rate).is_err()) {
                return refuse(format!("{} must be between 1 and {}", key.name(), i64::MAX));
            }
        }
        if self.by_entity.len() >= ENTITIES_MAX && !self.has_entity_of(entry) {
            return refuse(format!("{ENTITIES_MAX} entities have quotas: delete some, or use a default"));
        }
        Ok(())
    }

    pub(super) fn apply(&mut self, entry: &QuotaEntry) -> Result<(), Refused> {
        self.check(entry)?;
        let mut rates = self.by_entity.remove(&entry.entity()).unwrap_or_default();
        for (key, rate) in &entry.rates {
            match rate {
                Some(rate) => rates.insert(*key, *rate),
                None => rates.remove(key),
            };
        }
        if !rates.is_empty() {
            self.by_entity.insert(entry.entity(), rates);
        }
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::MetaState;
    use super::super::change::decode_change;
    use super::*;

    const KEY: QuotaKey = QuotaKey::ProducerByteRate;

    pub(in crate::meta) fn entry(
        user: Option<&str>,
        client_id: Option<&str>,
        rate: Option<u64>,
    ) -> QuotaEntry {
        let (user, client_id) = (user.map(str::to_string), client_id.map(str::to_string));
        QuotaEntry { user, client_id, rates: [(KEY, rate)].into() }
    }

    #[test]
    fn the_most_specific_quota_applies() {
        let (user, client, default) = (Some("u"), Some("c"), Some(""));
        let order = [
            (user, client),
            (user, default),
            (user, None),
            (default, client),
            (default, default),
            (default, None),
            (None, client),
            (None, default),
        ];
        let mut table = QuotaTable::default();
        for (rate, (of_user, of_client)) in (1u64..).zip(order) {
            table.apply(&entry(of_user, of_client, Some(rate))).unwrap();
        }
        assert_eq!(table.find(QuotaKey::ConsumerByteRate, &["u"], client), None);
        assert_eq!(
            table.find(KEY, &["CN=u", "u"], None),
            Some(QuotaMatch { user, client_id: None, rate: 3 })
        );
        for (rate, (of_user, of_client)) in (1u64..).zip(order) {
            let expected = QuotaMatch { user: of_user.and(user), client_id: of_client.and(client), rate };
            assert_eq!(table.find(KEY, &["u"], client), Some(expected));
            table.apply(&entry(of_user, of_client, None)).unwrap();
        }
        assert_eq!(table, QuotaTable::default());
    }

    #[test]
    fn names_rates_and_the_table_are_bounded() {
        let (mut table, long) = (QuotaTable::default(), "x".repeat(NAME_BYTES_MAX + 1));
        for (user, rate) in [(None, 1), (Some("u"), 0), (Some("u"), u64::MAX), (Some(long.as_str()), 1)] {
            assert!(table.apply(&entry(user, None, Some(rate))).is_err());
        }
        for number in 0..=ENTITIES_MAX {
            let added = table.apply(&entry(Some(&number.to_string()), None, Some(1)));
            assert_eq!(added.is_ok(), number < ENTITIES_MAX);
        }
        table.apply(&entry(Some("0"), None, Some(2))).unwrap();
    }

    /// These bytes are the stored format. Never change them.
    #[test]
    fn golden_command_31_and_state_10() {
        let shop = u32::from_le_bytes(*b"shop");
        let command = [31, 1, 4, shop, 1, 0, 2, 1, 1, 1000, 0, 2, 0, 0].map(u32::to_le_bytes).concat();
        let table = [1, 1, 4, shop, 1, 0, 1, 1, 1000, 0].map(u32::to_le_bytes).concat();
        let (mut state, change) = (MetaState::default(), decode_change(&command).unwrap());
        assert_eq!(change.encode(), command);
        state.activate();
        let mut expected = state.encode();
        assert_eq!(expected[0], 9);
        // The version, and the count of changes.
        (expected[0], expected[16]) = (10, 1);
        expected.extend(table);
        // No removed users.
        expected.extend([0_u8; 4]);

        change.apply(&mut state).unwrap();
        assert_eq!(state.quotas.entries(), [entry(Some("shop"), Some(""), Some(1000))]);
        assert_eq!(state.encode(), expected);
        assert_eq!(MetaState::decode(&expected), Ok(state));
    }
}
