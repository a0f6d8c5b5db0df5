//! The topic names that a client may read and write, from the ACLs of its role.

use crate::names::matches;
use geminga_broker_catalog::acls::{Acl, Operation};

struct Rule {
    filter: Box<str>,
    /// The length of the filter before its first wildcard.
    literal: usize,
    reads: bool,
    writes: bool,
    deny: bool,
}

impl Rule {
    fn new(filter: String, reads: bool, writes: bool, deny: bool) -> Self {
        Self {
            literal: filter.find(['+', '#']).unwrap_or(filter.len()),
            filter: filter.into(),
            reads,
            writes,
            deny,
        }
    }

    /// Like [`matches`], but it decides the usual rules with one comparison.
    fn covers(&self, name: &str) -> bool {
        match self.filter.split_at(self.literal) {
            (literal, "") => name == literal,
            ("", _) => matches(&self.filter, name),
            (literal, "#") => name.starts_with(literal) || name == &literal[..literal.len() - 1],
            (literal, _) => name.starts_with(literal) && matches(&self.filter, name),
        }
    }
}

pub(crate) struct FilterRules(Box<[Rule]>);

/// Replaces `%c` and `%u`. `None` if a value would change the filter's levels or add a wildcard.
fn fill(filter: &str, client_id: &str, user: &str) -> Option<String> {
    let is_plain =
        |placeholder, value: &str| !filter.contains(placeholder) || !value.contains(['/', '+', '#']);
    let parts = || filter.split("%c").map(|part| part.replace("%u", user)).collect::<Vec<_>>();
    (is_plain("%c", client_id) && is_plain("%u", user)).then(|| parts().join(client_id))
}

/// Whether `outer` matches every name that `inner` does.
fn contains(outer: &str, inner: &str) -> bool {
    if inner.starts_with('$') && outer.starts_with(['+', '#']) {
        return false;
    }
    let mut levels = inner.split('/');
    for wanted in outer.split('/') {
        if wanted == "#" {
            return true;
        }
        if !levels.next().is_some_and(|level| level != "#" && (wanted == "+" || wanted == level)) {
            return false;
        }
    }
    levels.next().is_none()
}

/// Whether some name may match both filters.
fn overlaps(a: &str, b: &str) -> bool {
    let mut a = a.split('/');
    let mut b = b.split('/');
    loop {
        match (a.next(), b.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(a), Some(b)) if a == b || a == "+" || b == "+" => {}
            _ => return false,
        }
    }
}

impl FilterRules {
    /// `is_allowed` says whether an operation is possible at all. A denial that cannot be filled in denies everything.
    pub(crate) fn new(
        acls: &[Acl],
        client_id: &str,
        user: &str,
        is_allowed: impl Fn(Operation) -> bool,
    ) -> Self {
        let filled = || acls.iter().map(|acl| (acl, fill(&acl.name, client_id, user)));
        let [may_read, may_write] = [Operation::Read, Operation::Write].map(|it| {
            is_allowed(it)
                && !filled().any(|(acl, filter)| acl.deny && acl.applies_to(it) && filter.is_none())
        });
        let rule = |(acl, filter): (&Acl, Option<String>)| {
            let reads = may_read && acl.applies_to(Operation::Read);
            let writes = may_write && acl.applies_to(Operation::Write);
            Some(Rule::new(filter?, reads, writes, acl.deny))
        };
        Self(filled().filter_map(rule).collect())
    }

    fn allow(&self, applies: impl Fn(&Rule) -> bool) -> bool {
        self.0.iter().filter(|it| applies(it)).map(|it| it.deny).max() == Some(false)
    }

    pub(crate) fn may_read(&self, name: &str) -> bool {
        self.allow(|it| it.reads && it.covers(name))
    }

    pub(crate) fn may_write(&self, name: &str) -> bool {
        self.allow(|it| it.writes && it.covers(name))
    }

    /// Whether one rule allows every name that a filter matches, and none denies any.
    pub(crate) fn may_read_all(&self, filter: &str) -> bool {
        self.allow(|it| {
            it.reads && if it.deny { overlaps(&it.filter, filter) } else { contains(&it.filter, filter) }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::is_valid_filter;
    use geminga_common::rng::Rng;

    #[test]
    fn comparisons_of_filters_hold_for_their_names() {
        let rng = &mut Rng::seeded(1);
        let mut path = |levels: &[&str]| {
            Vec::from_iter((0..=rng.below(3)).map(|_| levels[rng.below(levels.len() as u64) as usize]))
                .join("/")
        };
        for _ in 0..50_000 {
            let [a, b] = [(); 2].map(|()| path(&["a", "$b", "", "+", "#"]));
            let name = path(&["a", "$b", ""]);
            assert!(
                !is_valid_filter(&a)
                    || Rule::new(a.clone(), true, true, false).covers(&name) == matches(&a, &name),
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
