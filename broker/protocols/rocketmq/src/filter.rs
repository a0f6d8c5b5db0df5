//! Translates tag and SQL filters into the core's selectors.

use crate::message::{KEYS, TAG};
use crate::wire::{Code, FilterExpression, FilterType, Status};
use geminga_broker_rules::filter::Filter;

/// The selector for a filter, or `None` if every message matches.
pub(crate) fn selector(filter: &FilterExpression) -> Result<Option<String>, Status> {
    let selector = match (filter.r#type(), filter.expression.trim()) {
        (FilterType::Sql, text) => translate_sql(text),
        (_, "" | "*") => return Ok(None),
        (_, text) => {
            let tags = text.split("||").map(str::trim).filter(|tag| !tag.is_empty());
            let quoted: Vec<_> = tags.map(|tag| format!("'{}'", tag.replace('\'', "''"))).collect();
            format!("{TAG} IN ({})", quoted.join(", "))
        }
    };
    Filter::parse(&selector).map_err(|error| Code::IllegalFilterExpression.with(error.to_string()))?;
    Ok(Some(selector))
}

fn stored_name(token: &str) -> &str {
    match token {
        "TAGS" => TAG,
        "KEYS" => KEYS,
        other => other,
    }
}

/// Renames `TAGS` and `KEYS` to the properties that store them, and writes RocketMQ's text operators with `LIKE`.
fn translate_sql(mut rest: &str) -> String {
    let mut selector = String::new();
    while !rest.is_empty() {
        let (token, after) = first_token(rest);
        let (text, remaining) =
            as_like(token, after).unwrap_or_else(|| (stored_name(token).to_owned(), after));
        selector.push_str(&text);
        rest = remaining;
    }
    selector
}

/// Translates a text operator and the literal at the start of `rest`. Also returns the text after that literal.
fn as_like<'a>(operator: &str, rest: &'a str) -> Option<(String, &'a str)> {
    let operators = [("CONTAINS", "%", "%"), ("STARTSWITH", "", "%"), ("ENDSWITH", "%", "")];
    let (_, before, after) = operators.into_iter().find(|it| it.0.eq_ignore_ascii_case(operator))?;
    let (literal, rest) = first_token(rest.trim_start());
    let text = literal.strip_prefix('\'')?.strip_suffix('\'')?;
    let escaped = text.replace('!', "!!").replace('%', "!%").replace('_', "!_");
    Some((format!("LIKE '{before}{escaped}{after}' ESCAPE '!'"), rest))
}

/// Splits off a word, a quoted text or one other character.
fn first_token(text: &str) -> (&str, &str) {
    let is_word = |c: char| c.is_alphanumeric() || "_$.".contains(c);
    let mut is_open = false;
    let end = match text.chars().next() {
        // A doubled quote closes the text and opens it again.
        Some(quote @ ('\'' | '"')) => text.find(|c| {
            is_open ^= c == quote;
            !is_open && c != quote
        }),
        Some(first) if !is_word(first) => Some(first.len_utf8()),
        _ => text.find(|c| !is_word(c)),
    };
    text.split_at(end.unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::FilterType::{Sql, Tag};
    use super::*;

    fn translate(kind: FilterType, text: &str) -> Result<String, Code> {
        let filter = FilterExpression { r#type: kind.into(), expression: text.to_owned() };
        selector(&filter).map(Option::unwrap_or_default).map_err(|status| status.code())
    }

    #[test]
    fn tags_become_a_set_of_quoted_values() {
        assert_eq!(translate(Tag, " * ").unwrap(), "");
        assert_eq!(translate(Tag, "a || b') OR ('").unwrap(), "rocketmq.tag IN ('a', 'b'') OR (''')");
        assert_eq!(translate(Tag, "||"), Err(Code::IllegalFilterExpression));
    }

    #[test]
    fn text_operators_become_escaped_patterns() {
        assert_eq!(translate(Sql, "a NOT contains '5%''!'").unwrap(), "a NOT LIKE '%5!%''!!%' ESCAPE '!'");
        assert_eq!(translate(Sql, "(contains ENDSWITH '_')").unwrap(), "(contains LIKE '%!_' ESCAPE '!')");
    }

    #[test]
    fn any_other_text_is_unchanged() {
        let mut rng = geminga_common::rng::Rng::seeded(3);
        let pieces = ["'", "\"", "é", "€", " ", "a", "%", "xTAGS"];
        for _ in 0..1000 {
            let text: String = (0..8).map(|_| pieces[rng.below(8) as usize]).collect();
            assert_eq!(translate_sql(&text), text);
        }
    }

    #[test]
    fn only_the_identifier_is_renamed() {
        let renamed = translate(Sql, "(TAGS='it''s \" TAGS') or MY_TAGS = TAGS").unwrap();
        assert_eq!(renamed, "(rocketmq.tag='it''s \" TAGS') or MY_TAGS = rocketmq.tag");
        assert_eq!(translate(Sql, "a >"), Err(Code::IllegalFilterExpression));
    }
}
