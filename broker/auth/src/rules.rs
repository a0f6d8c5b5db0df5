//! A role's ACLs for the names of one protocol, compiled for the checks of a connection.

use crate::mqtt_filter::{contains, fill, matches, overlaps};
use geminga_api::acls::{Acl, Operation};
use geminga_broker_catalog::{AclPattern, NamespaceAcls};
use std::sync::Arc;

enum Matcher {
    /// A regular expression, as in RabbitMQ.
    Pattern(Arc<AclPattern>),
    /// An MQTT filter, and its length before the first wildcard.
    Filter(Box<str>, usize),
    /// A filter whose placeholders cannot be filled in, or a pattern that has just been removed.
    Undecidable,
}

impl Matcher {
    fn filter(filter: String) -> Self {
        let literal = filter.find(['+', '#']).unwrap_or(filter.len());
        Self::Filter(filter.into(), literal)
    }

    /// `None` if that cannot be decided.
    fn covers(&self, name: &str) -> Option<bool> {
        match self {
            Self::Pattern(pattern) => pattern.is_match(name),
            // The usual filters take one comparison.
            Self::Filter(filter, literal) => Some(match filter.split_at(*literal) {
                (literal, "") => name == literal,
                ("", _) => matches(filter, name),
                (literal, "#") => name.starts_with(literal) || name == &literal[..literal.len() - 1],
                (literal, _) => name.starts_with(literal) && matches(filter, name),
            }),
            Self::Undecidable => None,
        }
    }
}

impl PartialEq for Matcher {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Pattern(a), Self::Pattern(b)) => Arc::ptr_eq(a, b),
            (Self::Filter(a, _), Self::Filter(b, _)) => a == b,
            (Self::Undecidable, Self::Undecidable) => true,
            _ => false,
        }
    }
}

#[derive(PartialEq)]
struct Rule {
    matcher: Matcher,
    reads: bool,
    writes: bool,
    configures: bool,
    deny: bool,
}

impl Rule {
    fn new(acl: &Acl, matcher: Option<Matcher>) -> Self {
        Self {
            matcher: matcher.unwrap_or(Matcher::Undecidable),
            reads: acl.applies_to(Operation::Read),
            writes: acl.applies_to(Operation::Write),
            configures: acl.applies_to(Operation::Create),
            deny: acl.deny,
        }
    }

    fn applies_to(&self, operation: Operation) -> bool {
        match operation {
            Operation::Read => self.reads,
            Operation::Write => self.writes,
            Operation::Create => self.configures,
            _ => false,
        }
    }
}

/// An operation is allowed if a rule allows it and none denies it. A rule that cannot be decided allows nothing, and
/// denies everything.
#[derive(PartialEq)]
pub struct Rules(Box<[Rule]>);

impl Rules {
    /// Compiles RabbitMQ's permissions. `all` has their patterns.
    pub fn of_patterns(acls: &[Acl], all: &NamespaceAcls) -> Self {
        Self(acls.iter().map(|acl| Rule::new(acl, all.pattern(acl).map(Matcher::Pattern))).collect())
    }

    /// Compiles ACLs for MQTT filters. `is_allowed` says whether an operation is possible at all.
    pub fn of_filters(
        acls: &[Acl],
        client_id: &str,
        user: &str,
        is_allowed: impl Fn(Operation) -> bool,
    ) -> Self {
        let may_read = is_allowed(Operation::Read);
        let may_write = is_allowed(Operation::Write);
        let rules =
            acls.iter().map(|acl| Rule::new(acl, fill(&acl.name, client_id, user).map(Matcher::filter)));
        Self(
            rules
                .map(|rule| Rule { reads: rule.reads && may_read, writes: rule.writes && may_write, ..rule })
                .collect(),
        )
    }

    fn decide(&self, operation: Operation, matches: impl Fn(&Rule) -> Option<bool>) -> bool {
        let any = |deny| {
            self.0
                .iter()
                .any(|rule| rule.deny == deny && rule.applies_to(operation) && matches(rule).unwrap_or(deny))
        };
        any(false) && !any(true)
    }

    /// Whether a name may be read, written or created.
    pub fn allows(&self, operation: Operation, name: &str) -> bool {
        self.decide(operation, |rule| rule.matcher.covers(name))
    }

    /// Whether one rule allows reading every name that an MQTT filter matches, and none denies any.
    pub fn may_read_all(&self, filter: &str) -> bool {
        self.decide(Operation::Read, |rule| match &rule.matcher {
            Matcher::Filter(own, _) if rule.deny => Some(overlaps(own, filter)),
            Matcher::Filter(own, _) => Some(contains(own, filter)),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    #[test]
    fn comparisons_of_filters_hold_for_their_names() {
        let is_valid_filter = |filter: &str| !filter.is_empty() && !filter.contains("#/");
        let rng = &mut Rng::seeded(1);
        let mut path = |levels: &[&str]| {
            Vec::from_iter((0..=rng.below(3)).map(|_| levels[rng.below(levels.len() as u64) as usize]))
                .join("/")
        };
        for _ in 0..50_000 {
            let [a, b] = [(); 2].map(|()| path(&["a", "$b", "", "+", "#"]));
            let name = path(&["a", "$b", ""]);
            assert!(
                !is_valid_filter(&a) || Matcher::filter(a.clone()).covers(&name) == Some(matches(&a, &name)),
                "{a} {name}"
            );
            if is_valid_filter(&a) && is_valid_filter(&b) && matches(&b, &name) {
                assert!(
                    if matches(&a, &name) { overlaps(&a, &b) } else { !contains(&a, &b) },
                    "{a} {b} {name}"
                );
            }
        }
        assert!(contains("a/#", "a/+/c") && !overlaps("a/+", "b/#"));
    }

    #[test]
    fn a_value_cannot_widen_a_filter() {
        assert_eq!(fill("a/%c/%u-%c", "%u", "%c").unwrap(), "a/%u/%c-%u");
        assert_eq!(["#", "+", "b/c"].map(|id| fill("a/%c", id, "u")), [None, None, None]);
        assert_eq!(fill("a/%u", "b/c", "u").unwrap(), "a/u");
    }
}
