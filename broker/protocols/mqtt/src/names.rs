//! Topic names and topic filters: which are valid, and which match.

/// The most levels of a name or filter. It bounds the depth of the subscription trie.
pub(crate) const LEVELS_MAX: usize = 201;

/// Starts the names of statistics and events.
pub(crate) const SYSTEM_PREFIX: &str = "$SYS/";
/// Starts the names under which Mosquitto's bridges publish their state, also as their will.
const BRIDGE_STATE_PREFIX: &str = "$SYS/broker/connection/";
/// Starts a name of the form `$delayed/SECONDS/NAME`.
pub(crate) const DELAYED_PREFIX: &str = "$delayed/";
/// The longest delay that EMQX allows.
const DELAY_SECS_MAX: u32 = 4_294_967;

/// The seconds and the name after [`DELAYED_PREFIX`], if they are valid.
pub(crate) fn split_delay(rest: &str) -> Option<(u32, &str)> {
    let (secs, name) = rest.split_once('/').filter(|(_, name)| !name.is_empty() && !is_reserved(name))?;
    Some((secs.parse().ok().filter(|secs| *secs <= DELAY_SECS_MAX)?, name))
}

/// Whether only the broker may publish under a name.
pub(crate) fn is_broker_only(name: &str) -> bool {
    name.starts_with(SYSTEM_PREFIX) && !name.starts_with(BRIDGE_STATE_PREFIX)
}

/// Whether a name is not allowed for a will or a delayed message.
pub(crate) fn is_reserved(name: &str) -> bool {
    is_broker_only(name) || name.starts_with(DELAYED_PREFIX)
}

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
    is_valid_path(filter) && geminga_common::names::is_topic_filter(filter)
}

/// The text with which every name that matches a filter starts.
pub(crate) fn literal_prefix(filter: &str) -> &str {
    let filter = filter.strip_suffix("/#").unwrap_or(filter);
    &filter[..filter.find(['+', '#']).unwrap_or(filter.len())]
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_broker_auth::mqtt_filter::matches;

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
    fn a_delay_has_seconds_and_an_ordinary_name() {
        assert_eq!(["0/a", "15/a/b"].map(split_delay), [Some((0, "a")), Some((15, "a/b"))]);
        for bad in ["", "5", "5/", "/a", "-1/a", "1.5/a", "4294968/a", "5/$SYS/a", "5/$delayed/1/a"] {
            assert_eq!(split_delay(bad), None, "{bad}");
        }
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
