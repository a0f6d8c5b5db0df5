//! The brokers that may serve a namespace, according to isolation policies, preferred zones and anti-affinity groups.
//!
//! The answer does not depend on where bundles are now. Every broker therefore computes the same one, and
//! moving a bundle never makes another one misplaced.

use crate::Peer;
use geminga_broker_catalog::{IsolationPolicy, Namespaces, PlacementPolicies, whole_name_pattern};
use geminga_common::names::NamespaceName;
use regex::Regex;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

/// A running broker: its name (`Member::name`) and its CPU use in percent.
pub(super) type Broker<'a> = (&'a str, f64);

struct Patterns(Vec<Regex>);

impl Patterns {
    /// Patterns are checked when they are stored.
    fn new(patterns: &[String]) -> Self {
        Self(patterns.iter().filter_map(|pattern| whole_name_pattern(pattern).ok()).collect())
    }

    fn matches(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| pattern.is_match(name))
    }

    /// As in Pulsar, a pattern names a broker by its host alone or by `host:port`.
    fn matches_broker(&self, id: &str) -> bool {
        self.matches(id) || id.rsplit_once(':').is_some_and(|(host, _)| self.matches(host))
    }
}

struct Isolation {
    name: String,
    namespaces: Patterns,
    primary: Patterns,
    secondary: Patterns,
    min_available: usize,
    usage_threshold: f64,
}

impl Isolation {
    fn new((name, policy): (&String, &IsolationPolicy)) -> Self {
        Self {
            name: name.clone(),
            namespaces: Patterns::new(&policy.namespaces),
            primary: Patterns::new(&policy.primary),
            secondary: Patterns::new(&policy.secondary),
            min_available: policy.min_available as usize,
            usage_threshold: f64::from(policy.usage_threshold),
        }
    }
}

/// The cluster's isolation policies, failure domains and anti-affinity groups.
#[derive(Default)]
pub struct Rules {
    isolation: Vec<Isolation>,
    /// The failure domain of each broker that has one.
    domains: BTreeMap<String, String>,
    groups: Vec<Vec<NamespaceName>>,
    preferred_zones: Arc<BTreeMap<NamespaceName, String>>,
    /// The zone of each broker.
    zones: BTreeMap<String, String>,
}

impl Rules {
    /// The rules that are stored now.
    #[must_use]
    pub fn current(namespaces: &Namespaces) -> Self {
        let records = namespaces.placement();
        let groups = records.anti_affinity_groups().into_values().collect();
        Self { preferred_zones: records.preferred_zones(), ..Self::new(&records.get(), groups) }
    }

    /// Adds the zones of these brokers, without which no zone is preferred.
    #[must_use]
    pub fn with_zones(self, peers: &[Arc<Peer>]) -> Self {
        Self {
            zones: peers.iter().map(|it| (it.member.name().to_owned(), it.zone.clone())).collect(),
            ..self
        }
    }

    pub(super) fn new(policies: &PlacementPolicies, groups: Vec<Vec<NamespaceName>>) -> Self {
        let domains = policies.failure_domains.iter();
        let domains = domains.flat_map(|(name, brokers)| brokers.iter().map(|id| (id.clone(), name.clone())));
        Self {
            isolation: policies.isolation.iter().map(Isolation::new).collect(),
            domains: domains.collect(),
            groups,
            ..Self::default()
        }
    }

    /// The isolation policy that names a broker, and whether the broker is one of its primary brokers.
    #[must_use]
    pub fn policy_of(&self, broker: &str) -> Option<(&str, bool)> {
        let primary = self.isolation.iter().find(|policy| policy.primary.matches_broker(broker));
        let policy = primary
            .or_else(|| self.isolation.iter().find(|policy| policy.secondary.matches_broker(broker)))?;
        Some((&policy.name, primary.is_some()))
    }

    /// Whether a broker is a primary broker of a namespace; `None` if the namespace has no isolation policy.
    #[must_use]
    pub fn is_primary(&self, namespace: &NamespaceName, broker: &str) -> Option<bool> {
        Some(self.policy_for(namespace)?.primary.matches_broker(broker))
    }

    fn policy_for(&self, namespace: &NamespaceName) -> Option<&Isolation> {
        let name = namespace.to_string();
        self.isolation.iter().find(|policy| policy.namespaces.matches(&name))
    }

    /// The indexes of the brokers that may serve the namespace.
    pub fn eligible(&self, namespace: &NamespaceName, brokers: &[Broker<'_>]) -> Vec<usize> {
        let mut allowed = self.isolate(namespace, brokers);
        if let Some(zone) = self.preferred_zones.get(namespace) {
            let is_in_zone = |index: &usize| self.zones.get(brokers[*index].0) == Some(zone);
            if allowed.iter().any(is_in_zone) {
                allowed.retain(is_in_zone);
            }
        }
        let Some(group) = self.groups.iter().find(|group| group.contains(namespace)) else { return allowed };
        // A broker without a failure domain is a domain of its own.
        let mut domains = BTreeMap::<&str, Vec<usize>>::new();
        for index in allowed {
            let id = brokers[index].0;
            domains.entry(self.domains.get(id).map_or(id, String::as_str)).or_default().push(index);
        }
        let (names, members): (Vec<&str>, Vec<Vec<usize>>) = domains.into_iter().unzip();
        let mut eligible = Vec::new();
        for (sharing, members) in share(&group.iter().collect::<Vec<_>>(), &names).into_iter().zip(members) {
            if sharing.contains(&namespace) {
                let ids: Vec<&str> = members.iter().map(|index| brokers[*index].0).collect();
                let shares = share(&sharing, &ids).into_iter().zip(members);
                eligible.extend(
                    shares.filter(|(sharing, _)| sharing.contains(&namespace)).map(|(_, index)| index),
                );
            }
        }
        eligible
    }

    fn isolate(&self, namespace: &NamespaceName, brokers: &[Broker<'_>]) -> Vec<usize> {
        let select =
            |test: &dyn Fn(&str) -> bool| (0..brokers.len()).filter(|n| test(brokers[*n].0)).collect();
        let Some(policy) = self.policy_for(namespace) else {
            return select(&|id| !self.isolation.iter().any(|policy| policy.primary.matches_broker(id)));
        };
        let is_available =
            |(id, cpu): &&Broker<'_>| policy.primary.matches_broker(id) && *cpu <= policy.usage_threshold;
        let fail_over = brokers.iter().filter(is_available).count() < policy.min_available.max(1);
        select(&|id| policy.primary.matches_broker(id) || (fail_over && policy.secondary.matches_broker(id)))
    }
}

/// Divides places (failure domains or brokers) evenly among namespaces, and returns the namespaces of each
/// place. Namespaces share a place only if there are fewer places than namespaces.
///
/// Pairs are chosen in the order of their hashes, so most of them survive when a place comes or goes.
fn share<'n>(namespaces: &[&'n NamespaceName], places: &[&str]) -> Vec<Vec<&'n NamespaceName>> {
    let mut pairs: Vec<(usize, usize)> =
        (0..namespaces.len()).flat_map(|n| (0..places.len()).map(move |p| (n, p))).collect();
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    pairs.sort_by_cached_key(|(n, p)| hasher.hash_one((namespaces[*n], places[*p])));
    let mut shares = vec![Vec::new(); places.len()];
    let mut counts = vec![0; namespaces.len()];
    let places_each = places.len().div_ceil(namespaces.len().max(1));
    let namespaces_each = namespaces.len().div_ceil(places.len().max(1));
    // In each round, the side that has fewer members takes one more partner each.
    for round in 1..=places_each.max(namespaces_each) {
        for &(n, p) in &pairs {
            if counts[n] < round.min(places_each) && shares[p].len() < round.min(namespaces_each) {
                counts[n] += 1;
                shares[p].push(namespaces[n]);
            }
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn namespace(name: &str) -> NamespaceName {
        NamespaceName::parse(name).unwrap()
    }

    #[test]
    fn primary_brokers_are_reserved_and_secondary_ones_stand_in() {
        let policy = IsolationPolicy {
            namespaces: vec!["bank/.*".into()],
            primary: vec!["vault-\\d".into()],
            secondary: vec!["spare:1".into()],
            min_available: 2,
            usage_threshold: 80,
        };
        let policies = PlacementPolicies { isolation: [("p".into(), policy)].into(), ..Default::default() };
        let rules = Rules::new(&policies, Vec::new());
        let mut brokers =
            vec![("vault-1:1", 0.0), ("spare:1", 0.0), ("my-vault-1:1", 0.0), ("vault-2:1", 0.0)];
        assert_eq!(rules.eligible(&namespace("bank/a"), &brokers), [0, 3]);
        assert_eq!(rules.eligible(&namespace("snowbank/a"), &brokers), [1, 2]);
        assert_eq!(rules.eligible(&namespace("bank/a"), &brokers[..3]), [0, 1], "one primary is down");
        brokers[3].1 = 81.0;
        assert_eq!(rules.eligible(&namespace("bank/a"), &brokers), [0, 1, 3], "one primary is overloaded");
        assert_eq!(rules.eligible(&namespace("bank/a"), &brokers[2..3]), [0usize; 0]);
    }

    #[test]
    fn a_group_shares_domains_and_brokers_as_little_as_possible() {
        let ids: Vec<String> = (0..6).map(|n| format!("b{n}:1")).collect();
        let domain = |n: usize| (format!("zone-{n}"), ids[2 * n..2 * n + 2].iter().cloned().collect());
        let policies =
            PlacementPolicies { failure_domains: (0..3).map(domain).collect(), ..Default::default() };
        let brokers: Vec<Broker<'_>> = ids.iter().map(|id| (id.as_str(), 0.0)).collect();
        for size in 1..=13usize {
            let group: Vec<_> = (0..size).map(|n| namespace(&format!("t/n{n}"))).collect();
            let rules = Rules::new(&policies, vec![group.clone()]);
            let mut on_broker = [0; 6];
            let mut in_domain = [0; 3];
            for name in &group {
                let eligible = rules.eligible(name, &brokers);
                assert!(!eligible.is_empty(), "{name} of {size}");
                eligible.iter().for_each(|n| on_broker[*n] += 1);
                eligible
                    .iter()
                    .map(|n| n / 2)
                    .collect::<BTreeSet<_>>()
                    .into_iter()
                    .for_each(|n| in_domain[n] += 1);
            }
            assert!(on_broker.iter().all(|n| (1..=size.div_ceil(6)).contains(n)), "{size}: {on_broker:?}");
            assert_eq!(in_domain.into_iter().max(), Some(size.div_ceil(3)), "{size}");
        }
    }
}
