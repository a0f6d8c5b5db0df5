//! Whether a binding of a topic or headers exchange matches a message.

use crate::wire::{Table, Value};

/// The words of a pattern before its first wildcard.
pub(super) fn literal_prefix(pattern: &str) -> &str {
    let literal = pattern.split('.').take_while(|word| !matches!(*word, "*" | "#"));
    &pattern[..literal.map(|word| word.len() + 1).sum::<usize>().saturating_sub(1)]
}

/// The literal prefixes of all patterns that can match a key.
pub(super) fn prefixes(key: &str) -> impl Iterator<Item = &str> {
    ["", key].into_iter().chain(key.match_indices('.').map(|(end, _)| &key[..end]))
}

/// The empty key has no words.
fn words(text: &str) -> impl Iterator<Item = &str> + Clone {
    text.split('.').skip(text.is_empty().into())
}

/// `*` matches one word, and `#` any number. Only the latest `#` is retried, so the time is at most quadratic.
pub(super) fn topic_matches(pattern: &str, key: &str) -> bool {
    let mut pattern = words(pattern);
    let mut key = words(key);
    let mut retry = None;
    loop {
        let expected = pattern.next();
        if expected == Some("#") {
            retry = Some((pattern.clone(), key.clone()));
            continue;
        }
        match (expected, key.next(), &mut retry) {
            (_, None, _) => return expected.is_none(),
            (Some(expected), Some(word), _) if expected == "*" || expected == word => {}
            (_, _, Some((after_hash, rest))) => {
                rest.next();
                pattern = after_hash.clone();
                key = rest.clone();
            }
            (_, _, None) => return false,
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

    #[test]
    fn patterns_match_as_defined_and_are_found_by_their_prefix() {
        let mut rng = Rng::seeded(1);
        let mut random = || {
            let words: Vec<_> =
                (0..rng.below(6)).map(|_| ["a", "b", "", "*", "#"][rng.below(5) as usize]).collect();
            words.join(".")
        };
        for _ in 0..20_000 {
            let pattern = random();
            let key = random();
            let expected = by_definition(&Vec::from_iter(words(&pattern)), &Vec::from_iter(words(&key)));
            assert_eq!(topic_matches(&pattern, &key), expected, "{pattern} {key}");
            assert!(!expected || prefixes(&key).any(|prefix| prefix == literal_prefix(&pattern)));
        }
        assert!(!topic_matches(&("#.a.".repeat(60) + "b"), &"a.".repeat(127)));
    }
}
