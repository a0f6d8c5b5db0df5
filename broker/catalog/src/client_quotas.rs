//! The byte rates of Kafka clients in a namespace, by user and client id.

use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;

/// The most entities with a quota in one namespace.
const QUOTAS_MAX: usize = 1_000;
const NAME_BYTES_MAX: usize = 128;

/// The users or client ids that a quota is for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Selector {
    /// Each one that has no quota of its own.
    Default,
    /// The one of this name.
    Name(String),
}

/// The clients that a quota is for. Clients that differ only in a part that is `None` share one rate.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct QuotaEntity {
    /// The user or role.
    pub user: Option<Selector>,
    /// The client id.
    pub client_id: Option<Selector>,
}

/// Bytes per second on each broker, for producing and for fetching.
pub type ByteRates = [Option<NonZeroU64>; 2];

/// The client quotas of a namespace, sorted by entity.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClientQuotas(Vec<(QuotaEntity, ByteRates)>);

impl ClientQuotas {
    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All quotas.
    #[must_use]
    pub fn all(&self) -> &[(QuotaEntity, ByteRates)] {
        &self.0
    }

    fn position(&self, entity: &QuotaEntity) -> Result<usize, usize> {
        self.0.binary_search_by(|(stored, _)| stored.cmp(entity))
    }

    /// The rates that are set for exactly this entity.
    #[must_use]
    pub fn get(&self, entity: &QuotaEntity) -> ByteRates {
        self.position(entity).map_or([None; 2], |at| self.0[at].1)
    }

    /// Replaces the rates of an entity.
    pub fn set(&mut self, entity: &QuotaEntity, rates: ByteRates) -> Result<(), &'static str> {
        let is_long =
            |part: &Option<Selector>| matches!(part, Some(Selector::Name(it)) if it.len() > NAME_BYTES_MAX);
        match (self.position(entity), rates == [None; 2]) {
            (Ok(at), true) => drop(self.0.remove(at)),
            (Ok(at), false) => self.0[at].1 = rates,
            (Err(_), true) => {}
            (Err(_), false)
                if self.0.len() >= QUOTAS_MAX || is_long(&entity.user) || is_long(&entity.client_id) =>
            {
                return Err("a namespace has at most 1000 client quotas, with names of at most 128 bytes");
            }
            (Err(at), false) => self.0.insert(at, (entity.clone(), rates)),
        }
        Ok(())
    }

    /// A client's rate in one direction, by Kafka's order of precedence, and the clients that share it.
    #[must_use]
    pub fn resolve(
        &self,
        user: &str,
        client_id: &str,
        direction: usize,
    ) -> Option<(QuotaEntity, NonZeroU64)> {
        let levels = |name: &str| [Some(Selector::Name(name.to_owned())), Some(Selector::Default), None];
        let users = levels(user);
        let clients = levels(client_id);
        let mut entities = users.iter().flat_map(|user| {
            clients.iter().map(|client_id| QuotaEntity { user: user.clone(), client_id: client_id.clone() })
        });
        entities.find_map(|entity| {
            let rate = self.get(&entity)[direction]?;
            let user = entity.user.and(users[0].clone());
            let client_id = entity.client_id.and(clients[0].clone());
            Some((QuotaEntity { user, client_id }, rate))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_entity_with_a_rate_in_that_direction_applies() {
        let name = |text: &str| Some(Selector::Name(text.into()));
        let entity = |user, client_id| QuotaEntity { user, client_id };
        let mut quotas = ClientQuotas::default();
        for (user, client, rates) in [
            (None, name("c"), [1, 2]),
            (Some(Selector::Default), None, [3, 0]),
            (name("u"), Some(Selector::Default), [4, 0]),
        ] {
            quotas.set(&entity(user, client), rates.map(NonZeroU64::new)).unwrap();
        }
        let resolve =
            |user, client, direction| quotas.resolve(user, client, direction).map(|it| (it.0, it.1.get()));
        assert_eq!(resolve("u", "c", 0), Some((entity(name("u"), name("c")), 4)));
        assert_eq!(resolve("v", "c", 0), Some((entity(name("v"), None), 3)));
        assert_eq!(resolve("u", "c", 1), Some((entity(None, name("c")), 2)));
        assert_eq!(resolve("u", "d", 1), None);
        let first = r#"{"v":1,"r":[[{"user":null,"client_id":{"name":"c"}},[1,2]],[{"user":"default","#;
        assert!(crate::encode(&quotas).starts_with(first.as_bytes()));
    }
}
