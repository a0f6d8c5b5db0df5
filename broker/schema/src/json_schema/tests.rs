//! Tests of the parser and the compatibility rules of JSON Schema.

use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;

fn check(reader: &Value, writer: &Value) -> Result<(), Unreadable> {
    let parse = |schema: &Value| JsonSchema::parse(&schema.to_string(), &[]).unwrap();
    parse(reader).can_read(&parse(writer), &mut Budget::default())
}

fn object(properties: Value, more: Value) -> Value {
    let mut schema = json!({ "type": "object", "properties": properties });
    schema.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    schema
}

#[test]
fn a_wider_schema_reads_a_narrower_one_but_not_the_reverse() {
    let string = json!({ "type": "string" });
    let closed = json!({ "additionalProperties": false });
    let open = json!({});
    let one = json!({ "a": string });
    let two = json!({ "a": string, "b": string });
    let list = |value: Value| json!({ "$ref": "#/$defs/n", "$defs": { "n": object(json!({ "next": { "$ref": "#/$defs/n" }, "v": value }), json!({})) } });
    let sealed = json!({ "unevaluatedProperties": false });
    let extended = |own: Value| {
        let base = object(json!({ "id": string }), json!({}));
        object(own, json!({ "allOf": [base], "unevaluatedProperties": false }))
    };
    for (wider, narrower) in [
        (json!({ "type": "number" }), json!({ "type": "integer" })),
        (json!({ "type": ["string", "null"] }), string.clone()),
        (
            json!({ "oneOf": [{ "type": "null" }, string, { "type": "array" }] }),
            json!({ "type": ["string", "null"] }),
        ),
        (json!({ "type": "string", "maxLength": 5 }), json!({ "type": "string", "maxLength": 4 })),
        (json!({ "minimum": 1 }), json!({ "exclusiveMinimum": 1 })),
        (json!({ "multipleOf": 2 }), json!({ "multipleOf": 6 })),
        (string.clone(), json!({ "type": "string", "pattern": "^a" })),
        (json!({ "enum": ["a", "b"] }), json!({ "const": "a" })),
        (json!({ "items": { "type": "number" } }), json!({ "items": { "type": "integer" } })),
        (
            json!({ "items": [string, string], "additionalItems": false }),
            json!({ "items": [string], "additionalItems": false }),
        ),
        (json!({ "not": { "type": "integer" } }), json!({ "not": { "type": "number" } })),
        (json!({ "allOf": [string] }), json!({ "allOf": [string, { "minLength": 1 }] })),
        (object(one.clone(), open.clone()), object(two.clone(), open.clone())),
        (object(two.clone(), closed.clone()), object(one.clone(), closed.clone())),
        (object(one.clone(), open.clone()), object(one.clone(), closed.clone())),
        (object(one.clone(), open.clone()), object(one.clone(), json!({ "required": ["a"] }))),
        (
            object(
                json!({}),
                json!({ "patternProperties": { "^a": string }, "additionalProperties": false }),
            ),
            object(one.clone(), closed.clone()),
        ),
        (list(json!({ "type": "number" })), list(json!({ "type": "integer" }))),
        (object(one.clone(), open.clone()), object(one.clone(), sealed.clone())),
        (object(two.clone(), sealed.clone()), object(one.clone(), sealed.clone())),
        (object(two.clone(), closed.clone()), object(one.clone(), sealed.clone())),
        (
            json!({ "unevaluatedProperties": { "type": "number" } }),
            json!({ "unevaluatedProperties": { "type": "integer" } }),
        ),
        (extended(two.clone()), extended(one.clone())),
        (json!({ "prefixItems": [string] }), json!({ "prefixItems": [string], "unevaluatedItems": false })),
        (
            json!({ "prefixItems": [string, string], "unevaluatedItems": false }),
            json!({ "prefixItems": [string], "unevaluatedItems": false }),
        ),
    ] {
        assert_eq!(check(&wider, &narrower), Ok(()), "{wider} reading {narrower}");
        assert!(
            matches!(check(&narrower, &wider), Err(Unreadable::Because(_))),
            "{narrower} reading {wider}"
        );
    }
    let with_default = json!({ "a": string, "b": { "type": "string", "default": "" } });
    assert_eq!(
        check(
            &object(with_default, json!({ "required": ["b"], "additionalProperties": false })),
            &object(one, closed)
        ),
        Ok(())
    );
}

#[test]
fn a_long_union_that_keeps_its_order_is_compared_within_the_budget() {
    let union =
        |count: u32| json!({ "oneOf": (0..count).map(|it| json!({ "const": it })).collect::<Vec<_>>() });
    assert_eq!(check(&union(3001), &union(3000)), Ok(()));
    assert!(matches!(check(&union(3000), &union(3001)), Err(Unreadable::Because(_))));
}

#[test]
fn references_are_resolved_and_invalid_schemas_are_refused() {
    let parse = |of: &str| {
        let other = json!({ "definitions": { "id": { "$anchor": "id", "type": of } } }).to_string();
        JsonSchema::parse(
            r#"{"anyOf": [{"$ref": "./b.json#/definitions/id"}, {"$ref": "b.json#id"}]}"#,
            &[("b.json".into(), other)],
        )
        .unwrap()
    };
    assert_eq!(parse("number").can_read(&parse("integer"), &mut Budget::default()), Ok(()));
    assert!(parse("string").can_read(&parse("integer"), &mut Budget::default()).is_err());
    for invalid in [
        "",
        "1",
        r#"{"type": "text"}"#,
        r#"{"properties": {"a": 1}}"#,
        r#"{"$ref": "https://example.com/a"}"#,
    ] {
        assert!(JsonSchema::parse(invalid, &[]).is_err(), "{invalid}");
    }
    assert_eq!(check(&json!({ "type": "string" }), &json!({ "$ref": "#" })), Err(Unreadable::TooComplex));
}

#[test]
fn a_large_part_costs_steps_each_time_that_it_is_compared() {
    let names: Vec<_> = (0..2000).map(|number| format!("p{number}")).collect();
    let properties =
        |names: &[String]| Value::from_iter(names.iter().map(|name| (name.clone(), json!(false))));
    let writer = json!({ "prefixItems": vec![json!({}); 20] });
    let check = |part: &Value| {
        let parse = |schema: &Value| JsonSchema::parse(&schema.to_string(), &[]).unwrap();
        let mut budget = Budget::default();
        budget.spend(1_990_000).unwrap();
        parse(&json!({ "items": { "anyOf": [part, {}] } })).can_read(&parse(&writer), &mut budget)
    };
    let parts = |names: &[String]| {
        [
            json!({ "const": names }),
            json!({ "type": vec!["null"; names.len()] }),
            json!({ "dependencies": { "a": names } }),
            json!({ "properties": properties(names) }),
            json!({ "prefixItems": vec![false; names.len()] }),
        ]
    };
    for (small, large) in parts(&names[..2]).iter().zip(&parts(&names)) {
        assert_eq!(check(small), Ok(()), "{small}");
        assert_eq!(check(large), Err(Unreadable::TooComplex), "{small}");
    }
}

fn schemas() -> impl Strategy<Value = Value> {
    let leaves = [
        json!(true),
        json!(false),
        json!({ "type": ["integer", "null"], "maximum": 3 }),
        json!({ "enum": [1, "a", null] }),
    ];
    prop::sample::select(leaves.to_vec()).prop_recursive(3, 12, 2, |inner| {
        (0..7usize, inner.clone(), inner).prop_map(|(kind, a, b)| match kind {
            0 => json!({ "properties": { "a": a }, "additionalProperties": b, "required": ["a"] }),
            1 => json!({ "type": "array", "prefixItems": [a], "items": b }),
            2 => json!({ "not": a, "dependencies": { "a": b, "b": ["a"] } }),
            6 => json!({ "allOf": [a], "unevaluatedProperties": b, "unevaluatedItems": b }),
            _ => json!({ ["allOf", "anyOf", "oneOf"][kind - 3]: [a, b], "minLength": 1 }),
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_schema_reads_itself_and_a_union_reads_its_branches(a in schemas(), b in schemas()) {
        prop_assert_eq!(check(&a, &a), Ok(()));
        prop_assert_eq!(check(&json!({ "anyOf": [b, a] }), &a), Ok(()));
    }
}
