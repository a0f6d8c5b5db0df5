//! The selector language, case by case and on random input.

use super::*;
use geminga_common::rng::Rng;

struct Sample;

impl Message for Sample {
    fn key(&self) -> Option<&str> {
        Some("order-7")
    }

    fn is_tombstone(&self) -> bool {
        false
    }

    fn properties<'a>(&'a self, visit: &mut dyn FnMut(&'a str, &'a str)) {
        let all =
            [("region", "eu"), ("price", "12.5"), ("count", "9"), ("urgent", "True"), ("x-id", "it's 5%")];
        all.into_iter()
            .chain([("day", "2024-03-01"), (KEY, "forged")])
            .for_each(|(name, value)| visit(name, value));
    }
}

fn truth(text: &str) -> Option<bool> {
    let matches =
        |text: &str| Filter::parse(text).unwrap_or_else(|error| panic!("{text}: {error}")).matches(&Sample);
    if matches(text) { Some(true) } else { matches(&format!("NOT ({text})")).then_some(false) }
}

#[test]
fn amqp_has_its_own_tokens_and_survives_random_ones() {
    let lookup = |field: AmqpField<'_>| match field {
        AmqpField::ApplicationProperty("a]b") => Some(AmqpValue::Bytes(b"\xff")),
        AmqpField::ApplicationProperty("between") | AmqpField::Now => Some(AmqpValue::Integer(10)),
        AmqpField::Property("group-id") => Some(AmqpValue::Bytes(b"x")),
        _ => None,
    };
    let valid = r#"[a]]b] = 0xFF AND a.between = 010 AND between = UTC ( ) AND properties.group_id = "x""#;
    assert!(Filter::parse_amqp(valid).unwrap().matches_amqp(&lookup));
    for invalid in ["m.x = 1", "p.other = 1", "a = 0xF", "a = 0x", "a = 0xéa", "[a = 1", "a BETWEEN 1 AND 2"]
    {
        assert!(Filter::parse_amqp(invalid).is_err(), "{invalid}");
    }
    let mut rng = Rng::seeded(1);
    for _ in 0..3000 {
        let mut text: Vec<_> = valid.chars().collect();
        let other = ['é', '[', ']', '"', '(', '.', '0', ' '][rng.below(8) as usize];
        text[rng.below(valid.len() as u64) as usize] = other;
        let _may_fail =
            Filter::parse_amqp(&String::from_iter(text)).map(|filter| filter.matches_amqp(&lookup));
    }
}

#[test]
fn conditions_are_true_false_or_unknown() {
    let true_ones = [
        "region = 'eu' and price > 10",
        "count < price AND count < 10 AND count <= 9 AND count >= 9.0 AND count != 8",
        "count + 1 * 2 = 11 AND (count + 1) * 2 = 20 AND count / 2 = 4 AND count % 2 = 1 AND -count = 1 - 5 - 5",
        "price BETWEEN 1e1 AND 1.25E+1 AND count NOT BETWEEN 10 AND missing",
        "region IN ('us', 'eu') AND count IN (-1, 9) AND region NOT IN ('EU')",
        "__key__ LIKE 'order-_' AND region NOT LIKE 'e' AND \"x-id\" LIKE 'it''s%!%' ESCAPE '!'",
        "missing IS NULL AND region IS NOT NULL AND urgent AND urgent = TRUE",
        "missing = 1 OR TRUE",
        "TRUE OR FALSE AND FALSE",
        "day > '2024-02-28'",
    ];
    let false_ones =
        ["Region IS NOT NULL", "missing = 1 AND FALSE", "region LIKE '.u'", "count = '09'", "NOT urgent"];
    let unknown =
        ["missing <> 1", "region > 1", "count / 0 = 1", "region", "9223372036854775807 + count > 0"];
    for (texts, expected) in [(&true_ones[..], Some(true)), (&false_ones, Some(false)), (&unknown, None)] {
        texts.iter().for_each(|text| assert_eq!(truth(text), expected, "{text}"));
    }
}

#[test]
fn invalid_expressions_are_refused_with_their_position() {
    let many = |term: fn(usize) -> String| (0..33).map(term).collect::<Vec<_>>().join(" OR ");
    let cases = [
        (String::new(), "byte 0: expected a property name"),
        ("a = ".into(), "byte 4: expected a property name"),
        ("a = 'x".into(), "byte 4: the closing quote"),
        ("a == 1".into(), "byte 3: expected a property name"),
        ("a = 1 b".into(), "byte 6: expected AND, OR"),
        ("a = 1x".into(), "invalid number"),
        ("a = NULL".into(), "IS NULL"),
        ("a + 1".into(), "expected a condition"),
        ("a = 1 OR 'b'".into(), "expected a condition"),
        ("a LIKE 'x!' ESCAPE '!'".into(), "ends with its escape"),
        ("a # 1".into(), "unexpected character"),
        ("(".repeat(4000), "16 levels"),
        ("NOT ".repeat(2000), "16 levels"),
        ("-".repeat(8000), "16 levels"),
        ("a".repeat(8193), "longer than"),
        (format!("a LIKE '{}'", "_".repeat(1025)), "too complex"),
        (many(|n| format!("p{n} = 1")), "more than 32 properties"),
        (many(|n| format!("p LIKE '{n}'")), "more than 32 LIKE"),
    ];
    for (text, expected) in cases {
        let error = Filter::parse(&text).unwrap_err().to_string();
        assert!(error.starts_with("GM-2024") && error.contains(expected), "{expected}: {error}");
    }
    assert_eq!(
        truth(&format!("count{} = 4009", "+1".repeat(4000))),
        Some(true),
        "a long sum needs no deep stack"
    );
}

#[test]
fn a_random_condition_and_its_negation_are_never_both_true() {
    let words = "region count missing 'eu' '%' 9 1.5 TRUE = < >= + - / ( ) ( ) , AND OR NOT IS NULL IN LIKE BETWEEN ' \" é";
    let words = words.split(' ').collect::<Vec<_>>();
    let mut rng = Rng::seeded(1);
    let mut valid = 0;
    for _ in 0..30_000 {
        let length = 1 + rng.below(7);
        let text =
            (0..length).map(|_| words[rng.below(words.len() as u64) as usize]).collect::<Vec<_>>().join(" ");
        let Ok(filter) = Filter::parse(&text) else { continue };
        let negation = Filter::parse(&format!("NOT ({text})")).unwrap();
        assert!(!(filter.matches(&Sample) && negation.matches(&Sample)), "{text}");
        valid += 1;
    }
    assert!(valid > 500, "{valid}");
}

#[test]
fn a_jms_selector_has_types_and_header_fields() {
    let properties = "text=7 n=7 n_jsmtype=int f_jsmtype=float f=1.1 b=true b_jsmtype=boolean bad=x bad_jsmtype=long \
                      JMSCorrelationID=YWJj JMSDeliveryMode=1 JMSMessageId=ID:a";
    let pairs = properties.split(' ').filter_map(|pair| pair.split_once('='));
    let headers: Vec<_> = pairs.map(|(name, value)| (name, Some(value.as_bytes()))).collect();
    let message = crate::format::Record { headers: &headers, key: Some(b"group"), ..Default::default() };
    for text in [
        "text = '7' AND n = 7 AND NOT text = 7 AND NOT n = '7' AND NOT text >= 7 AND NOT n LIKE '7'",
        "NOT text BETWEEN 1 AND 9 AND NOT text NOT BETWEEN 1 AND 9 AND n NOT BETWEEN 8 AND 9",
        "n / 2 = 3.5 AND n = 7L AND n + 8 = 0xF AND n + 1 = 010 AND n > 0.5",
        "f > 1.1 AND b AND NOT b = 'true' AND bad IS NULL",
        "JMSCorrelationID = 'abc' AND JMSDeliveryMode = 'NON_PERSISTENT' AND JMSMessageID = 'ID:a'",
        "JMSPriority = 4 AND JMSTimestamp = 0 AND JMSExpiration = 0 AND JMSType IS NULL AND JMSXGroupID = 'group'",
    ] {
        assert!(Filter::parse_jms(text).unwrap().matches(&message), "{text}");
    }
    for text in ["JMSRedelivered", "n = 0x", "n = 1LL"] {
        assert!(Filter::parse_jms(text).is_err(), "{text}");
    }
}
