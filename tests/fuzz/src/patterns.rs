//! Fuzzes patterns and filters. An input is a byte that selects the kind, the pattern, a zero byte, and a name or value.
//!
//! Checks that nothing panics, that a request stays within its limits, and that an accepted pattern loads again.

use crate::alloc::within_request_limits;
use geminga_broker::catalog::{Classes, NamePattern, Pattern};
use geminga_broker_rules::filter::{AmqpValue, Filter};
use geminga_broker_rules::format::Message;
use geminga_common::names::TopicName;

/// The longest name of a queue or an exchange.
const NAME_MAX: usize = 255;

const SEEDS: &[(&str, u8, [&str; 2])] = &[
    ("lookahead", 0, [r##"^(?!amq\.)[\w.-]{1,64}$"##, r##"a.b"##]),
    ("backtracking", 0, [r##"((?<!x)a|(b)\2|\pL)*$"##, r##"aabb"##]),
    ("unicode", 1, [r##"(?i)^\w+\d\b"##, r##"grüße1"##]),
    ("topics", 2, [r##"persistent://public/default/(a|b)-\d+.*"##, r##"a-1"##]),
    (
        "filter",
        3,
        [r##"a LIKE '%x_y%' ESCAPE '!' AND (a IN ('b') OR NOT a + 1 BETWEEN 2 AND 3.5)"##, r##"1x2y"##],
    ),
    ("jms", 4, [r##"JMSPriority > 0x3L AND (a LIKE 'x%' OR JMSType IS NULL OR -1.5e2f < 07)"##, r##"xy"##]),
];

/// Has one value as its key and as its property `a`.
struct Sample<'a>(&'a str);

impl Message for Sample<'_> {
    fn key(&self) -> Option<&str> {
        Some(self.0)
    }

    fn is_tombstone(&self) -> bool {
        false
    }

    fn properties<'a>(&'a self, visit: &mut dyn FnMut(&'a str, &'a str)) {
        visit("a", self.0);
    }
}

/// Runs one fuzz input.
pub fn run(data: &[u8]) {
    let Some((mode, text)) = data.split_first() else { return };
    let text = String::from_utf8_lossy(text);
    let (pattern, value) = text.split_once('\0').unwrap_or((&text, ""));
    let name = &value[..value.floor_char_boundary(NAME_MAX)];
    within_request_limits(|| match mode % 5 {
        0 => name_pattern(pattern, Classes::Ascii, name),
        1 => name_pattern(pattern, Classes::Unicode, name),
        2 => {
            _ = Pattern::new(pattern)
                .ok()
                .zip(TopicName::parse(name).ok())
                .map(|(it, topic)| it.matches(&topic))
        }
        3 => _ = Filter::parse(pattern).map(|filter| filter.matches(&Sample(value))),
        _ => {
            _ = Filter::parse_jms(pattern).map(|filter| filter.matches(&Sample(value)));
            let field = AmqpValue::Bytes(value.as_bytes());
            _ = Filter::parse_amqp(pattern).map(|filter| filter.matches_amqp(&|_| Some(field)));
        }
    });
}

fn name_pattern(text: &str, classes: Classes, name: &str) {
    if let Ok(pattern) = NamePattern::new(text, classes) {
        assert_eq!(
            NamePattern::stored(text, classes).map(|it| it.is_match(name)),
            Some(pattern.is_match(name))
        );
    }
}

/// Returns small valid inputs.
#[must_use]
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    SEEDS
        .iter()
        .map(|(name, mode, parts)| ((*name).to_owned(), [&[*mode], parts.join("\0").as_bytes()].concat()))
        .collect()
}
