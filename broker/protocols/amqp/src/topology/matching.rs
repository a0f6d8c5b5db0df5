//! Finds the bindings of a topic or headers exchange that match a message.

use crate::wire::{Table, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

/// The empty key has no words.
fn words(text: &str) -> impl Iterator<Item = &str> + Clone {
    text.split('.').skip(text.is_empty().into())
}

/// Visits the value of each pattern that matches `key`, once. `*` matches one word, and `#` any number.
///
/// The sorted map serves as a trie, so the search enters only the patterns whose start matches. `prefix` is a buffer.
pub(super) fn for_each_topic_match<'a, T>(
    patterns: &'a BTreeMap<String, T>,
    key: &str,
    prefix: &mut String,
    mut visit: impl FnMut(&'a T),
) {
    if key.is_empty() {
        patterns.get("").into_iter().for_each(&mut visit);
    }
    prefix.clear();
    TopicSearch { patterns, prefix, expanded: BTreeSet::new(), visit }.descend(words(key), false);
}

struct TopicSearch<'a, 'b, T, F> {
    patterns: &'a BTreeMap<String, T>,
    /// The start of a pattern that matches the words so far.
    prefix: &'b mut String,
    /// The prefixes that end with a second or later `#`, and have been searched. Their first search begins at the earliest
    /// word, so it covers all others. Repeating it would take exponential time.
    expanded: BTreeSet<&'a str>,
    visit: F,
}

impl<'a, T, F: FnMut(&'a T)> TopicSearch<'a, '_, T, F> {
    /// Extends the prefix, and returns the first pattern that starts with it.
    fn extend(&mut self, text: &str) -> Option<(&'a str, &'a T)> {
        self.prefix.push_str(text);
        let prefix = self.prefix.as_str();
        let (pattern, value) = self.patterns.range::<str, _>((Included(prefix), Unbounded)).next()?;
        pattern.starts_with(prefix).then_some((pattern, value))
    }

    /// Tries each possible next word of a pattern against the remaining `words` of the key.
    fn descend<'k>(&mut self, mut words: impl Iterator<Item = &'k str> + Clone, follows_hash: bool) {
        let length = self.prefix.len();
        self.expand_hash(words.clone(), follows_hash);
        self.prefix.truncate(length);
        let Some(word) = words.next() else { return };
        let is_last = words.clone().next().is_none();
        let literal = Some(word).filter(|word| !matches!(*word, "*" | "#"));
        for step in literal.into_iter().chain(["*"]) {
            if let Some((pattern, value)) = self.extend(step) {
                if is_last && pattern.len() == self.prefix.len() {
                    (self.visit)(value);
                }
                if self.extend(".").is_some() {
                    self.descend(words.clone(), follows_hash);
                }
            }
            self.prefix.truncate(length);
        }
    }

    fn expand_hash<'k>(&mut self, mut words: impl Iterator<Item = &'k str> + Clone, follows_hash: bool) {
        let Some((pattern, value)) = self.extend("#") else { return };
        if follows_hash && !self.expanded.insert(&pattern[..self.prefix.len()]) {
            return;
        }
        if pattern.len() == self.prefix.len() {
            (self.visit)(value);
        }
        if self.extend(".").is_some() {
            self.descend(words.clone(), true);
            while words.next().is_some() {
                self.descend(words.clone(), true);
            }
        }
    }
}

/// The argument `x-match`, or `None` if it is invalid.
pub(super) fn match_mode(arguments: Table<'_>) -> Option<&str> {
    let mode = arguments.get("x-match").map_or(Some("all"), Value::text);
    mode.filter(|mode| matches!(*mode, "all" | "any" | "all-with-x" | "any-with-x"))
}

/// An argument without a value only requires that the header is present. `headers` is sorted by name.
pub(super) fn headers_match(arguments: Table<'_>, headers: &[(&[u8], Value<'_>)]) -> bool {
    let mode = match_mode(arguments).unwrap_or_default();
    let counts = |name: &[u8]| name != b"x-match" && (mode.ends_with("-with-x") || !name.starts_with(b"x-"));
    let mut conditions = arguments.iter().filter(|(name, _)| counts(name));
    let holds = |(name, expected): (&[u8], Value<'_>)| {
        let found = headers.binary_search_by(|(other, _)| (*other).cmp(name));
        found.is_ok_and(|at| expected == Value::VOID || expected.is_equivalent(headers[at].1))
    };
    if mode.starts_with("any") { conditions.any(holds) } else { conditions.all(holds) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    fn by_definition(pattern: &[&str], key: &[&str]) -> bool {
        match (pattern, key) {
            (["#", rest @ ..], _) => (0..=key.len()).any(|skipped| by_definition(rest, &key[skipped..])),
            ([first, rest @ ..], [word, key @ ..]) => {
                (*first == "*" || first == word) && by_definition(rest, key)
            }
            _ => pattern.is_empty() && key.is_empty(),
        }
    }

    fn matches(patterns: BTreeSet<String>, key: &str) -> Vec<String> {
        let patterns: BTreeMap<_, _> = patterns.into_iter().map(|it| (it.clone(), it)).collect();
        let mut found = Vec::new();
        for_each_topic_match(&patterns, key, &mut String::new(), |it| found.push(it.clone()));
        found.sort();
        found
    }

    #[test]
    fn patterns_match_as_defined() {
        const WORDS: [&str; 8] = ["a", "a-", "ä", "", "*", "#", "#", "#a"];
        let mut rng = Rng::seeded(1);
        let mut random = || {
            let words: Vec<_> =
                (0..rng.below(6)).map(|_| WORDS[rng.below(WORDS.len() as u64) as usize]).collect();
            words.join(".")
        };
        for _ in 0..2000 {
            let patterns: BTreeSet<_> = (0..30).map(|_| random()).collect();
            let key = random();
            let mut expected = Vec::from_iter(patterns.clone());
            expected.retain(|it| by_definition(&Vec::from_iter(words(it)), &Vec::from_iter(words(&key))));
            assert_eq!(matches(patterns, &key), expected, "{key}");
        }
        assert!(matches(["#.a.".repeat(60) + "b"].into(), &"a.".repeat(127)).is_empty());
    }
}
