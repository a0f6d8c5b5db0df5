//! The access control lists of a namespace. They have the resources, patterns and operations of Kafka's, and the names
//! that only MQTT or AMQP has.

use crate::name_pattern::{Classes, NamePattern, NamePatternError};
use geminga_api::acls::{Acl, Operation, PatternType, ResourceType, WILDCARD};
use serde::{Deserialize, Deserializer, Serialize};

/// The most ACLs of a namespace.
const ACLS_MAX: usize = 5_000;
/// The most bytes of their names and roles. Below cluster level 8, they must fit into the namespace's record.
const TEXT_BYTES_MAX: usize = 300 << 10;

/// Checks the number of a namespace's ACLs, and the bytes of their names and roles.
pub(crate) fn check_size(count: usize, text_bytes: usize) -> Result<(), &'static str> {
    if count > ACLS_MAX || text_bytes > TEXT_BYTES_MAX {
        return Err("a namespace has at most 5000 ACLs, with 300 KiB of names and roles. Use prefixes");
    }
    Ok(())
}

/// Compiles the regular expression of a new AMQP ACL. Others have none.
pub fn check_pattern(acl: &Acl, classes: Classes) -> Result<(), NamePatternError> {
    if acl.resource == ResourceType::Amqp { NamePattern::new(&acl.name, classes).map(drop) } else { Ok(()) }
}

pub(crate) fn text_bytes(acl: &Acl) -> usize {
    acl.name.len() + acl.role.len()
}

fn sort_key(acl: &Acl) -> (ResourceType, PatternType, &[u8]) {
    (acl.resource, acl.pattern, acl.name.as_bytes())
}

/// Whether a role's ACLs on topic filters for one operation leave out some names.
pub fn leave_out_names<'a>(acls: impl Iterator<Item = &'a Acl>) -> bool {
    acls.filter(|it| it.deny || it.name == "#").map(|it| it.deny).max() != Some(false)
}

/// What the ACLs say about one operation. Of several verdicts, the greatest counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Verdict {
    /// No ACL covers the resource.
    Uncovered,
    /// Some cover the resource, but none is about this role and operation.
    Unmatched,
    /// An ACL allows it.
    Allowed,
    /// An ACL denies it.
    Denied,
}

/// The ACLs of a namespace. They are sorted, so a decision reads only those that cover its resource.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Acls(Vec<Acl>);

impl<'de> Deserialize<'de> for Acls {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut all = Vec::<Acl>::deserialize(deserializer)?;
        all.sort_unstable();
        Ok(Self(all))
    }
}

impl Acls {
    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All ACLs. Those of one resource are adjacent.
    #[must_use]
    pub fn all(&self) -> &[Acl] {
        &self.0
    }

    /// The ACLs about one kind of resource.
    #[must_use]
    pub fn of(&self, resource: ResourceType) -> &[Acl] {
        let end = self.0.partition_point(|acl| acl.resource <= resource);
        &self.0[self.0.partition_point(|acl| acl.resource < resource)..end]
    }

    /// Whether an ACL is among them.
    #[must_use]
    pub fn contains(&self, acl: &Acl) -> bool {
        self.0.binary_search(acl).is_ok()
    }

    /// Adds an ACL, even if an equal one exists.
    pub(crate) fn insert(&mut self, acl: Acl) {
        self.0.insert(self.0.partition_point(|other| *other <= acl), acl);
    }

    /// Removes one ACL that is equal to `acl`.
    pub(crate) fn remove_one(&mut self, acl: &Acl) {
        if let Ok(at) = self.0.binary_search(acl) {
            self.0.remove(at);
        }
    }

    /// Removes the selected ACLs and returns them.
    pub(crate) fn remove(&mut self, is_selected: impl Fn(&Acl) -> bool) -> Vec<Acl> {
        self.0.extract_if(.., |acl| is_selected(acl)).collect()
    }

    /// Decides an operation on a resource for the roles that `is_role` accepts.
    pub fn decide(
        &self,
        resource: ResourceType,
        name: &str,
        operation: Operation,
        is_role: &dyn Fn(&Acl) -> bool,
    ) -> Verdict {
        let judge = |acl: &Acl| match acl.applies_to(operation) && is_role(acl) {
            false => Verdict::Unmatched,
            true if acl.deny => Verdict::Denied,
            true => Verdict::Allowed,
        };
        let mut verdict = Verdict::Uncovered;
        let mut visit = |pattern, name: &[u8]| {
            let key = (resource, pattern, name);
            let first = self.0.partition_point(|acl| sort_key(acl) < key);
            verdict = self.0[first..]
                .iter()
                .take_while(|it| sort_key(it) == key)
                .map(judge)
                .fold(verdict, Ord::max);
        };
        visit(PatternType::Literal, WILDCARD.as_bytes());
        visit(PatternType::Literal, name.as_bytes());
        // The longest stored prefix of `rest` is also a prefix of the last name that does not sort after it.
        let mut rest = name.as_bytes();
        while let Some(last) = self.last_prefix_up_to(resource, rest).filter(|_| !rest.is_empty()) {
            let common = last.iter().zip(rest).take_while(|(a, b)| a == b).count();
            if common == last.len() {
                visit(PatternType::Prefixed, last);
            }
            rest = &rest[..common.min(last.len().saturating_sub(1))];
        }
        verdict
    }

    fn last_prefix_up_to(&self, resource: ResourceType, name: &[u8]) -> Option<&[u8]> {
        let end = self.0.partition_point(|acl| sort_key(acl) <= (resource, PatternType::Prefixed, name));
        let (kind, pattern, last) = sort_key(self.0[..end].last()?);
        (kind == resource && pattern == PatternType::Prefixed).then_some(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    fn acl(pattern: PatternType, name: &str, operation: Operation, deny: bool) -> Acl {
        Acl { resource: ResourceType::Topic, pattern, name: name.into(), role: "r".into(), operation, deny }
    }

    #[test]
    fn the_search_agrees_with_a_scan_of_all_acls() {
        let rng = &mut Rng::seeded(1);
        let name = |rng: &mut Rng| -> String {
            (0..=rng.below(4)).map(|_| ['a', 'b', 'é', 'è', '*'][rng.below(5) as usize]).collect()
        };
        for _ in 0..300 {
            let mut acls = Acls::default();
            for _ in 0..rng.below(30) {
                let pattern = [PatternType::Literal, PatternType::Prefixed][rng.below(2) as usize];
                let operation = [Operation::Read, Operation::Write][rng.below(2) as usize];
                let resource = [ResourceType::Topic, ResourceType::Group][rng.below(2) as usize];
                acls.insert(Acl { resource, ..acl(pattern, &name(rng), operation, rng.below(4) == 0) });
            }
            for _ in 0..50 {
                let resource = [ResourceType::Topic, ResourceType::Group][rng.below(2) as usize];
                let name = name(rng);
                let covering = acls.all().iter().filter(|it| it.resource == resource && it.covers(&name));
                let scanned = covering.map(|it| match (it.operation, it.deny) {
                    (Operation::Write, _) => Verdict::Unmatched,
                    (_, false) => Verdict::Allowed,
                    (_, true) => Verdict::Denied,
                });
                let found = acls.decide(resource, &name, Operation::Read, &|_| true);
                assert_eq!(found, scanned.max().unwrap_or(Verdict::Uncovered), "{name} in {acls:?}");
            }
        }
    }

    #[test]
    fn only_an_allowed_operation_implies_describing() {
        let read = |deny| acl(PatternType::Literal, "t", Operation::Read, deny);
        assert!(read(false).applies_to(Operation::Describe) && !read(true).applies_to(Operation::Describe));
        assert!(!read(false).applies_to(Operation::DescribeConfigs));
    }

    #[test]
    fn the_stored_form_does_not_change() {
        let mut acls = Acls::default();
        acls.insert(acl(PatternType::Prefixed, "t", Operation::AlterConfigs, true));
        let stored = r#"{"resource":"topic","pattern":"prefixed","name":"t","role":"r","operation":"alter-configs","deny":true}"#;
        assert_eq!(crate::encode(&acls), format!(r#"{{"v":1,"r":[{stored}]}}"#));
    }
}
