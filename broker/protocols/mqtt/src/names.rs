//! Topic names and topic filters: which are valid, and which match.

/// The most levels of a name or filter. It bounds the depth of the subscription trie.
pub(crate) const LEVELS_MAX: usize = 201;

/// Whether text may be sent as an MQTT string. Clients may disconnect on control characters and non-characters.
pub(crate) fn is_valid_text(text: &str) -> bool {
    let is_non_character = |code: u32| (0xFDD0..=0xFDEF).contains(&code) || code & 0xFFFE == 0xFFFE;
    text.len() <= usize::from(u16::MAX)
        && !text.chars().any(|it| it.is_control() || is_non_character(it.into()))
}

fn is_valid_path(path: &str) -> bool {
    !path.is_empty() && is_valid_text(path) && path.bytes().filter(|byte| *byte == b'/').count() < LEVELS_MAX
}

pub(crate) fn has_wildcard(filter: &str) -> bool {
    filter.bytes().any(|byte| matches!(byte, b'+' | b'#'))
}

/// Whether a message may have this topic name.
pub(crate) fn is_valid_name(name: &str) -> bool {
    is_valid_path(name) && !has_wildcard(name)
}

/// Whether a filter is valid. A `$share/group/` prefix must be removed first.
pub(crate) fn is_valid_filter(filter: &str) -> bool {
    let is_valid = |(from_end, level)| level == "+" || (level, from_end) == ("#", 0) || !has_wildcard(level);
    is_valid_path(filter) && filter.rsplit('/').enumerate().all(is_valid)
}

/// Whether a valid filter matches a name. A leading wildcard does not match a name that starts with `$`.
pub(crate) fn matches(filter: &str, name: &str) -> bool {
    if name.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }
    let mut levels = name.split('/');
    for wanted in filter.split('/') {
        if wanted == "#" {
            return true;
        }
        if !levels.next().is_some_and(|level| wanted == "+" || wanted == level) {
            return false;
        }
    }
    levels.next().is_none()
}

/// The text with which every name that matches a filter starts.
pub(crate) fn literal_prefix(filter: &str) -> &str {
    let filter = filter.strip_suffix("/#").unwrap_or(filter);
    &filter[..filter.find(['+', '#']).unwrap_or(filter.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_take_whole_levels_of_filters_only() {
        for filter in ["#", "+", "a/#", "+/+/#", "/+/"] {
            assert!(is_valid_filter(filter) && !is_valid_name(filter), "{filter}");
        }
        for bad in ["", "a#", "#/a", "#/", "a+/b", "a\0", "a\n", "\u{ffff}", &"/".repeat(LEVELS_MAX)] {
            assert!(!is_valid_filter(bad) && !is_valid_name(bad), "{bad:?}");
        }
        assert!(["/", " ", "$a/é"].iter().all(|name| is_valid_name(name) && is_valid_filter(name)));
    }

    #[test]
    fn filters_match_by_level() {
        for (filter, name) in [("a/#", "a"), ("a/#", "a/b/c"), ("a/+", "a/"), ("+/+", "/a"), ("$a/#", "$a/b")]
        {
            assert!(matches(filter, name) && name.starts_with(literal_prefix(filter)), "{filter} {name}");
        }
        for (filter, name) in
            [("a/#", "ab"), ("a/+", "a"), ("+", "/a"), ("#", "$a"), ("+/b", "$a/b"), ("a", "a/")]
        {
            assert!(!matches(filter, name), "{filter} {name}");
        }
    }
}
