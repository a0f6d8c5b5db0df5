//! Translates tag and SQL filters into the core's selectors.

use crate::message::TAG;
use crate::wire::{Code, FilterExpression, FilterType, Status};
use geminga_broker_core::filter::Filter;

/// The selector for a filter, or `None` if every message matches.
pub(crate) fn selector(filter: &FilterExpression) -> Result<Option<String>, Status> {
    let selector = match (filter.r#type(), filter.expression.trim()) {
        (FilterType::Sql, text) => rename_tags(text),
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

/// Replaces the identifier `TAGS` outside quotes with the property that stores the tag.
fn rename_tags(text: &str) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && !"_$.".contains(c);
    let (mut renamed, mut open_quote) = (String::new(), None);
    for piece in text.split_inclusive(is_separator) {
        let (word, separator) = piece.split_at(piece.find(is_separator).unwrap_or(piece.len()));
        renamed.push_str(if word == "TAGS" && open_quote.is_none() { TAG } else { word });
        renamed.push_str(separator);
        match open_quote {
            None if matches!(separator, "'" | "\"") => open_quote = Some(separator),
            Some(quote) if quote == separator => open_quote = None,
            _ => {}
        }
    }
    renamed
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
    fn only_the_identifier_is_renamed() {
        let renamed = translate(Sql, "(TAGS='it''s \" TAGS') or MY_TAGS = TAGS").unwrap();
        assert_eq!(renamed, "(rocketmq.tag='it''s \" TAGS') or MY_TAGS = rocketmq.tag");
        assert_eq!(translate(Sql, "a >"), Err(Code::IllegalFilterExpression));
    }
}
