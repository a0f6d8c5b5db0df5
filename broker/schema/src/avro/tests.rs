//! Tests of Avro parsing and resolution. The expected results are those of Pulsar 4.2.4, unless a comment says
//! otherwise.

use super::*;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use serde_json::json;

fn parse(definition: &Value) -> Result<AvroSchema, String> {
    AvroSchema::parse(definition.to_string().as_bytes())
}

fn named(name: &str, fields: Value) -> Value {
    json!({ "type": "record", "name": name, "fields": fields })
}

/// A record with one field, `f`.
fn holding(schema: Value) -> Value {
    named("R", json!([{ "name": "f", "type": schema }]))
}

fn reads(reader: &Value, writer: &Value) -> Result<(), Unreadable> {
    can_read(&parse(reader).unwrap(), &parse(writer).unwrap(), &mut Budget::default())
}

fn refusal(reader: &Value, writer: &Value) -> String {
    match reads(reader, writer) {
        Err(Unreadable::Because(reason)) => reason,
        other => panic!("{other:?}"),
    }
}

#[test]
fn definitions_from_clients_are_accepted() {
    let definitions = [
        // Java: a nested class, and a default that does not match the first branch.
        r#"{"type":"record","name":"Foo","namespace":"a.Outer$","fields":[
            {"name":"this$0","type":["string","null"],"default":null}]}"#,
        // Python: a default on a required field.
        r#"{"name":"E","type":"record","fields":[{"name":"größe","type":"string","default":null}]}"#,
        r#"{"type":"error","name":"E","fields":[{"name":"t","type":{"type":"int","logicalType":"decimal"}}]}"#,
        "/* a */ {\"type\": \"string\", // b\n \"doc\": \"http://x \\\" /*\"}",
        // A type without a namespace, used inside a namespace.
        r#"{"type":"record","name":"A","fields":[{"name":"b","type":
            {"type":"record","name":"x.B","fields":[{"name":"a","type":["null","A"]}]}}]}"#,
    ];
    for definition in definitions {
        assert_eq!(AvroSchema::parse(definition.as_bytes()).err(), None, "{definition}");
    }
}

#[test]
fn invalid_definitions_are_refused_with_the_cause() {
    let twice = json!([{ "name": "a", "type": "int" }, { "name": "a", "type": "int" }]);
    for (definition, cause) in [
        (json!({ "type": "record", "name": "R" }), "'fields' is missing"),
        (holding(json!("Missing")), "field 'f': the type 'Missing' is not defined"),
        (holding(json!(["int", "int"])), "duplicate"),
        (holding(json!([["int"], "null"])), "cannot contain a union"),
        (holding(named("R", json!([]))), "'R' is defined twice"),
        (holding(json!({ "type": "fixed", "name": "F", "size": -1 })), "size"),
        (holding(json!({ "type": "enum", "name": "E", "symbols": ["A", "A"] })), "Duplicate enum symbol"),
        (named("R", twice), "Duplicate field name a"),
        (named("has-dash", json!([])), "'has-dash' is not a valid name"),
        (json!(5), "5 is not a type"),
    ] {
        let error = parse(&definition).err().unwrap();
        assert!(error.contains(cause), "{definition}: {error}");
    }
}

#[test]
fn formatting_documentation_and_aliases_do_not_matter_for_equivalence() {
    let plain = parse(&named("a.R", json!([{ "name": "f", "type": "int", "default": 1 }]))).unwrap();
    let with = |field: Value| {
        let definition =
            json!({ "type": "record", "namespace": "a", "name": "R", "doc": "d", "fields": [field] });
        plain.is_equivalent(&parse(&definition).unwrap())
    };
    assert!(with(
        json!({ "name": "f", "type": { "type": "int" }, "default": 1, "aliases": ["g"], "doc": "d" })
    ));
    assert!(!with(json!({ "name": "f", "type": "int", "default": 2 })));
    assert!(!with(json!({ "name": "f", "type": { "type": "int", "logicalType": "date" }, "default": 1 })));
    assert!(!with(json!({ "name": "f", "type": ["int"], "default": 1 })));
    assert!(!with(json!({ "name": "f", "type": "long", "default": 1 })));
}

#[test]
fn types_resolve_as_in_pulsar() {
    let colour = |name: &str, symbols: Value| json!({ "type": "enum", "name": name, "symbols": symbols });
    let fixed = |size: u32| json!({ "type": "fixed", "name": "F", "size": size });
    for (reader, writer, is_readable) in [
        (json!("long"), json!("int"), true),
        (json!("int"), json!("long"), false),
        (json!("bytes"), json!("string"), true),
        (json!(["null", "double"]), json!("float"), true),
        (json!("string"), json!(["null", "string"]), false),
        (json!(["null", "string", "int"]), json!(["int", "null"]), true),
        (json!({ "type": "array", "items": "int" }), json!({ "type": "array", "items": "long" }), false),
        (json!({ "type": "map", "values": "long" }), json!({ "type": "map", "values": "int" }), true),
        (colour("E", json!(["A"])), colour("E", json!(["A", "B"])), true),
        (colour("E", json!(["A"])), colour("Other", json!(["A"])), false),
        (json!(["null", colour("a.E", json!(["A"]))]), colour("b.E", json!(["A"])), true),
        (fixed(4), fixed(8), false),
        (named("New", json!([])), named("Old", json!([])), true),
        (json!(["null", named("New", json!([]))]), json!(["null", named("Old", json!([]))]), true),
    ] {
        let result = reads(&holding(reader.clone()), &holding(writer.clone()));
        assert_eq!(result.is_ok(), is_readable, "{reader} reads {writer}: {result:?}");
    }
}

#[test]
fn a_refusal_names_the_field() {
    let address = |fields: Value| holding(json!(["null", named("Address", fields)]));
    let old = address(json!([{ "name": "zip", "type": "int" }]));
    let retyped = address(json!([{ "name": "zip", "type": "string" }]));
    assert_eq!(refusal(&retyped, &old), "field 'f.zip' is written as int but read as string");
    let renamed = address(json!([{ "name": "straße", "type": "int", "aliases": ["zip"] }]));
    assert_eq!(refusal(&renamed, &old), "field 'f.straße' is not written and has no default value");
    let bad_default = address(json!([{ "name": "city", "type": "string", "default": null }]));
    assert!(refusal(&bad_default, &old).starts_with("field 'f.city' is not written, and its default"));
}

#[test]
fn a_named_type_may_move_to_another_field() {
    let point = named("Point", json!([{ "name": "x", "type": "int" }]));
    let old = named("R", json!([{ "name": "a", "type": point }, { "name": "b", "type": "Point" }]));
    let new = named("R", json!([{ "name": "b", "type": point }, { "name": "a", "type": "Point" }]));
    assert_eq!(reads(&new, &old), Ok(()));
}

/// Defines the records `T0` to `T{count - 1}` side by side. `fields` returns the fields of each.
fn side_by_side(count: usize, fields: impl Fn(usize) -> Value) -> Value {
    let field = |n| json!({ "name": format!("t{n}"), "type": named(&format!("T{n}"), fields(n)) });
    named("Root", (0..count).map(field).collect())
}

#[test]
fn recursive_and_heavily_shared_types_are_compared_once() {
    let list = |value: &str| {
        named("L", json!([{ "name": "next", "type": ["null", "L"] }, { "name": "v", "type": value }]))
    };
    assert_eq!(reads(&list("long"), &list("int")), Ok(()));
    assert!(reads(&list("int"), &list("long")).is_err());
    // Each record holds its predecessor twice, so there are 2^2000 paths, each 2000 records deep.
    let doubling = side_by_side(2000, |n| match n.checked_sub(1).map(|previous| format!("T{previous}")) {
        Some(previous) => json!([{ "name": "a", "type": previous }, { "name": "b", "type": previous }]),
        None => json!([]),
    });
    assert_eq!(reads(&doubling, &doubling), Ok(()));
}

#[test]
fn definitions_and_comparisons_past_the_limits_are_refused() {
    let deep = format!("{}\"int\"{}", r#"{"type":"array","items":"#.repeat(30_000), "}".repeat(30_000));
    assert!(AvroSchema::parse(deep.as_bytes()).err().unwrap().contains("recursion limit"));
    let wide = (0..8000).map(|n| json!({ "name": format!("f{n}"), "type": "int" })).collect();
    let nest = |inner, n| named(&format!("N{n}"), json!([{ "name": "f", "type": inner }]));
    let error = parse(&(0..35).fold(named("Wide", wide), nest)).err().unwrap();
    assert!(error.ends_with("too many deeply nested fields"), "{error}");
    // Every branch of the writer is compared with every branch of the reader.
    let branches = (0..1600).map(|n| named(&format!("B{n}"), json!([]))).collect();
    let union = holding(branches);
    assert_eq!(reads(&union, &union), Err(Unreadable::TooComplex));
}

#[test]
fn only_a_new_definition_has_a_limit_on_its_full_names() {
    let with_references = |count: usize| {
        let fields: Vec<_> = (0..count).map(|n| json!({ "name": format!("f{n:03}"), "type": "R" })).collect();
        json!({ "type": "record", "name": "R", "namespace": "n".repeat(41_728), "fields": fields })
            .to_string()
    };
    assert_eq!(super::check_new(with_references(100).as_bytes(), &[]), Ok(()));
    assert!(
        super::check_new(with_references(101).as_bytes(), &[]).unwrap_err().contains("Shorten the names")
    );
    assert!(AvroSchema::parse(with_references(101).as_bytes()).is_ok());
}

/// JSON that is often, but not always, a valid definition.
fn definitions() -> impl Strategy<Value = Value> {
    let name = || prop::sample::select(vec!["A", "B", "a.A", ".A", "é$", "", "int", "record"]);
    let leaf = prop_oneof![
        6 => prop::sample::select(vec!["null", "int", "long", "string", "A"]).prop_map(Value::from),
        1 => name().prop_map(|name| json!({ "type": "enum", "name": name, "symbols": ["X", name] })),
        1 => (name(), -1..3).prop_map(|(name, size)| json!({ "type": "fixed", "name": name, "size": size })),
    ];
    leaf.prop_recursive(4, 24, 3, move |inner| {
        let field =
            (name(), inner.clone()).prop_map(|(name, schema)| json!({ "name": name, "type": schema }));
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            inner.prop_map(|items| json!({ "type": "array", "items": items })),
            (name(), prop::collection::vec(field, 0..3))
                .prop_map(|(name, fields)| named(name, fields.into())),
        ]
    })
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn a_valid_definition_reads_itself_in_any_formatting(definition in definitions(), cut in 0..200usize) {
        let pretty = format!("{definition:#}").into_bytes();
        let _must_not_panic = AvroSchema::parse(&pretty[..cut.min(pretty.len())]);
        if let Ok(compact) = parse(&definition) {
            let pretty = AvroSchema::parse(&pretty).unwrap();
            prop_assert!(compact.is_equivalent(&pretty));
            prop_assert_eq!(can_read(&compact, &pretty, &mut Budget::default()), Ok(()));
        }
    }
}

#[test]
fn the_schemas_of_subjects_follow_the_specification() {
    let named =
        |kind: &str, name: &str, more: &str| format!(r#"{{"type": "{kind}", "name": "{name}", {more}}}"#);
    let record = |name: &str, field: &str| {
        named("record", name, &format!(r#""fields": [{{"type": "int", {field}}}]"#))
    };
    let symbols = r#""symbols": ["A", "B"]"#;
    let alias = r#""aliases": ["x.Old"]"#;
    for (reader, writer, expected) in [
        (record("R", r#""name": "new", "aliases": ["old"]"#), record("x.R", r#""name": "old""#), true),
        (record("New", r#""name": "a""#), record("Old", r#""name": "a""#), false),
        (
            named("record", "New", &format!(r#"{alias}, "fields": []"#)),
            record("x.Old", r#""name": "a""#),
            true,
        ),
        (named("enum", "E", r#""symbols": ["A"]"#), named("enum", "E", symbols), false),
        (named("enum", "E", r#""symbols": ["A"], "default": "A""#), named("enum", "E", symbols), true),
        (
            format!(r#"["null", {}]"#, named("enum", "New", &format!("{alias}, {symbols}"))),
            named("enum", "x.Old", symbols),
            true,
        ),
        (named("fixed", "F", r#""size": 1"#), named("fixed", "F", r#""size": 2"#), false),
    ] {
        let parse = |text: &str| AvroSchema::with_references(text, &[]).unwrap();
        assert_eq!(
            can_read(&parse(&reader), &parse(&writer), &mut Budget::default()).is_ok(),
            expected,
            "{reader}"
        );
    }
    assert_eq!(compact("{ \"a b\\\\\": /* c */ [1.50, \"\\\" \"] }"), r#"{"a b\\":[1.50,"\" "]}"#);
}
