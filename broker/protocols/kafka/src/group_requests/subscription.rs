//! Resolves a subscription of the consumer protocol to the topics that the member may read.

use super::access::{lookup_error, readable_topic};
use crate::catalog::topic_name;
use crate::context::Context;
use crate::groups::state::assignor::Topics;
use crate::groups::state::limits::REGEX_BYTES_MAX;
use crate::groups::state::migration::KnownTopics;
use crate::groups::state::rows::Subscription;
use crate::groups::state::step::GroupResult;
use geminga_broker_auth::TopicOperation;
use kafka_protocol::ResponseError;
use regex::bytes::{Regex, RegexBuilder};
use std::time::Duration;

const COMPILED_BYTES_MAX: usize = 512 << 10;
/// After this time a heartbeat resolves the subscription again, to notice changed topics and permissions.
pub(super) const RESOLVE_INTERVAL: Duration = Duration::from_secs(2);

/// Looks up topics without any check of permissions.
pub(super) async fn look_up(cx: &Context, names: Vec<String>) -> GroupResult<KnownTopics> {
    let mut known = KnownTopics::new();
    for name in names {
        let found = match cx.shared.catalog.get(&cx.namespace, &name).await.map_err(lookup_error) {
            Err(ResponseError::UnknownTopicOrPartition) => None,
            found => Some(found.map(|it| (it.id, it.partitions))?),
        };
        known.insert(name, found);
    }
    Ok(known)
}

/// Resolves a classic member's topics. Its protocol has no error for those that it may not read, so they are left out.
pub(super) async fn resolve_readable(cx: &Context, names: &[String]) -> GroupResult<Topics> {
    let is_readable = |name: &&String| {
        topic_name(&cx.namespace, name).is_ok_and(|it| cx.allows_topic(TopicOperation::Consume, &it))
    };
    Ok(look_up(cx, names.iter().filter(is_readable).cloned().collect())
        .await?
        .into_values()
        .flatten()
        .collect())
}

/// A named topic without permission is an error. A topic that only matches the regular expression is left out.
pub(super) async fn resolve(cx: &Context, subscription: &Subscription) -> GroupResult<Topics> {
    let mut topics = Topics::new();
    if !subscription.regex.is_empty() {
        let mut candidates = cx.shared.catalog.list(&cx.namespace).await.map_err(lookup_error)?;
        candidates.retain(|info| cx.allows_topic(TopicOperation::Consume, &info.topic));
        let pattern = subscription.regex.clone();
        let matching =
            cx.shared.core.tenant_pool().run(cx.namespace.tenant(), move || -> GroupResult<Topics> {
                let regex = compile(&pattern).ok_or(ResponseError::InvalidRegularExpression)?;
                Ok(candidates
                    .iter()
                    .filter(|it| regex.is_match(it.name.as_bytes()))
                    .map(|it| (it.id, it.partitions))
                    .collect())
            });
        topics = matching.await.map_err(|_| ResponseError::NotCoordinator)??;
    }
    for name in &subscription.names {
        let info = match readable_topic(cx, name).await {
            Err(ResponseError::UnknownTopicOrPartition) => continue,
            found => found?,
        };
        topics.insert(info.id, info.partitions);
    }
    Ok(topics)
}

/// As in Kafka, the expression must match a whole name, and classes such as `\w` are ASCII.
fn compile(pattern: &str) -> Option<Regex> {
    let build =
        |pattern: &str| RegexBuilder::new(pattern).unicode(false).size_limit(COMPILED_BYTES_MAX).build().ok();
    let pattern = &expand_quotes(Some(pattern).filter(|it| it.len() <= REGEX_BYTES_MAX)?);
    // Unbalanced parentheses could pair with those that are added below.
    build(pattern)?;
    build(&format!("^(?:{pattern})$"))
}

/// Replaces RE2's `\Q…\E`, which Java's `Pattern.quote` writes and the `regex` crate lacks.
fn expand_quotes(mut pattern: &str) -> String {
    let mut result = String::new();
    while let Some((before, after)) = pattern.split_once('\\') {
        result += before;
        if let Some(quoted) = after.strip_prefix('Q') {
            let (literal, rest) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            result += &regex::escape(literal);
            pattern = rest;
        } else {
            let mut chars = after.chars();
            result.push('\\');
            result.extend(chars.next());
            pattern = chars.as_str();
        }
    }
    result + pattern
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_matches_whole_names_and_has_a_bounded_size() {
        let regex = compile(r"a|ab|(^log-\w+)").unwrap();
        let names = ["a", "ab", "log-1", "abc", "xa"];
        assert_eq!(names.map(|it| regex.is_match(it.as_bytes())), [true, true, true, false, false]);
        assert_eq!(expand_quotes(r"\\Q\Qa.b\E.\d\Q+"), r"\\Qa\.b.\d\+");
        for invalid in ["[", "\\", "a)(b", "(a{1000}){1000}", &"a".repeat(REGEX_BYTES_MAX + 1)] {
            assert!(compile(invalid).is_none(), "{invalid}");
        }
    }
}
