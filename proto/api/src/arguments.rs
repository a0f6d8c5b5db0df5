//! The arguments of AMQP declarations, as people type them.

use serde_json::Value;

/// Parses `name=value`. A value that is JSON, such as `60000`, `true` or `"7"`, has that type. Any other is text.
/// Blanks around the name and the value do not count; to keep them, quote the value.
pub fn parse_argument(text: &str) -> Result<(String, Value), String> {
    let (name, value) = text
        .split_once('=')
        .map(|(name, value)| (name.trim(), value.trim()))
        .filter(|(name, _)| !name.is_empty())
        .ok_or_else(|| format!("the argument {text:?} is not written as name=value"))?;
    Ok((name.to_owned(), serde_json::from_str(value).unwrap_or_else(|_| value.into())))
}

#[test]
fn a_value_is_text_unless_it_is_json() {
    let values = ["a=7", "a=\"7\"", "a=b=c", "a="].map(|text| parse_argument(text).unwrap().1);
    assert_eq!(values, [Value::from(7), "7".into(), "b=c".into(), "".into()]);
    assert_eq!(parse_argument(" a = b c "), Ok(("a".to_owned(), "b c".into())));
    assert_eq!(parse_argument("a = \" b\""), Ok(("a".to_owned(), " b".into())));
    assert!(parse_argument("a").is_err() && parse_argument("=1").is_err());
}
