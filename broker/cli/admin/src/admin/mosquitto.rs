//! Parses Mosquitto's ACL file.

use crate::error::coded;
use crate::input;
use anyhow::{Result, bail, ensure};
use geminga_api::acls::{Acl, Operation, PatternType, ResourceType};
use geminga_common::error::Code;
use geminga_common::names::is_topic_filter;
use geminga_common::text;
use std::collections::BTreeSet;
use std::path::Path;

const FILE_BYTES_MAX: u64 = 64 << 20;

/// The numbered lines of one of Mosquitto's files. Fails if it has only comments.
pub(super) fn read_lines(file: &Path) -> Result<Vec<(usize, String)>> {
    let lines = input::read(file, FILE_BYTES_MAX, text::lines)?;
    ensure!(
        !lines.is_empty(),
        coded(Code::BAD_REQUEST, format_args!("{} has nothing to import", file.display()))
    );
    Ok(lines)
}

/// The contents of an ACL file.
#[derive(Default)]
pub(super) struct Rules<'a> {
    pub(super) acls: Vec<Acl>,
    /// The names in its `user` lines.
    pub(super) users: BTreeSet<&'a str>,
    /// Whether a `pattern` line allows something.
    pub(super) has_patterns: bool,
    /// A sentence for each rule that is skipped.
    pub(super) skipped: Vec<String>,
}

/// A pattern that allows something becomes an ACL for each of `pattern_roles`. One that denies applies to every role.
pub(super) fn parse<'a>(lines: &'a [(usize, String)], pattern_roles: &[&str]) -> Result<Rules<'a>> {
    let mut rules = Rules::default();
    let mut user = None;
    for (number, line) in lines {
        let (keyword, rest) =
            line.split_once(' ').map_or((line.as_str(), ""), |(keyword, rest)| (keyword, rest.trim_start()));
        let (access, filter) =
            rest.split_once(' ').map_or(("readwrite", rest), |(access, it)| (access, it.trim_start()));
        let deny = access == "deny";
        let roles = match (keyword, &user) {
            ("user", _) if !rest.is_empty() && rest != "*" => {
                user = Some(rest);
                rules.users.insert(rest);
                continue;
            }
            ("pattern", _) if deny => &["*"],
            ("pattern", _) => {
                rules.has_patterns = true;
                pattern_roles
            }
            ("topic", Some(_)) if filter.contains("%c") || filter.contains("%u") => {
                bail!(
                    "line {number}: %c and %u are always placeholders here. Use `pattern`, or remove the line"
                )
            }
            ("topic", Some(user)) => std::slice::from_ref(user),
            ("topic", None) => {
                rules.skipped.push(format!(
                    " Skipped line {number}: it is for anonymous clients, which cannot connect."
                ));
                continue;
            }
            _ => bail!(
                "line {number}: expected `user NAME`, `topic [ACCESS] FILTER` or `pattern [ACCESS] FILTER`"
            ),
        };
        let operation = match access {
            "read" => Operation::Read,
            "write" => Operation::Write,
            "readwrite" | "deny" => Operation::All,
            _ => bail!("line {number}: the access must be read, write, readwrite or deny"),
        };
        ensure!(
            !filter.is_empty() && is_topic_filter(filter),
            "line {number}: {filter:?} is not a topic filter. `+` must be a whole level, and `#` the last one"
        );
        rules.acls.extend(roles.iter().map(|role| Acl {
            resource: ResourceType::MqttTopic,
            pattern: PatternType::Literal,
            name: filter.to_owned(),
            role: (*role).to_owned(),
            operation,
            deny,
        }));
    }
    Ok(rules)
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    #[test]
    fn a_rule_belongs_to_the_latest_user_and_a_pattern_to_the_given_roles() {
        let text = "topic a\n # note\nuser j doe\ntopic read a b/#\ntopic c\npattern deny %c\npattern %u\n";
        let lines = text::lines(text.as_bytes()).unwrap();
        let Rules { acls, skipped, .. } = parse(&lines, &["x", "y"]).unwrap();
        let fields =
            |it: &Acl| format!("{} {} {} {}", it.role, crate::units::text(it.operation), it.name, it.deny);
        assert_eq!(
            acls.iter().map(fields).collect::<Vec<_>>(),
            [
                "j doe read a b/# false",
                "j doe all c false",
                "* all %c true",
                "x all %u false",
                "y all %u false"
            ]
        );
        assert_eq!(skipped.len(), 1);
    }

    #[test]
    fn any_text_is_parsed_or_refused_with_its_line() {
        let rng = &mut Rng::seeded(1);
        let words = ["user", "topic", "pattern", "read", "deny", "é", "#", "%c", " ", " ", "\n"];
        for _ in 0..5000 {
            let text: String = (0..8).map(|_| words[rng.below(words.len() as u64) as usize]).collect();
            assert!(
                parse(&text::lines(text.as_bytes()).unwrap(), &["x"])
                    .err()
                    .is_none_or(|error| error.to_string().starts_with("line ")),
                "{text:?}"
            );
        }
    }
}
