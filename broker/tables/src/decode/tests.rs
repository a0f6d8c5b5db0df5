//! Decodes values into rows. `tests/e2e/tables/test_types.py` has the mapping as engines read it.

use super::Source;
use crate::own_columns::first_schema;
use crate::rows::Rows;
use arrow_array::RecordBatch;
use arrow_cast::display::array_value_to_string;
use geminga_proto_tables::{Definition, Message};
use iceberg::arrow::schema_to_arrow_schema;
use iceberg::spec::{FormatVersion, PartitionSpec, SortOrder, TableMetadataBuilder};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use prost::Message as _;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet,
};
use serde_json::json;
use std::collections::HashMap;

const ORDER: &str = r#"{"type":"record","name":"Order","fields":[
    {"name":"id","type":["null","long","string"]},
    {"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":4,"scale":2}},
    {"name":"tags","type":{"type":"map","values":{"type":"array","items":"int"}}},
    {"name":"next","type":["null","Order"]}]}"#;

fn convert(definition: Definition, values: &[&[u8]]) -> RecordBatch {
    let spec = PartitionSpec::unpartition_spec();
    let order = SortOrder::unsorted_order();
    let table = TableMetadataBuilder::new(
        first_schema().unwrap(),
        spec,
        order,
        "file:///t".into(),
        FormatVersion::V2,
        HashMap::new(),
    );
    let mut decoder = Source::new(definition).decoder(&[]).unwrap();
    let schema = decoder.bind(&table.unwrap().build().unwrap().metadata).unwrap().unwrap();
    let decoder = Ok(decoder);
    let mut rows = Rows::new(&schema).unwrap();
    for value in values {
        rows.push(&Message { value: Some(value), ..Message::default() }, Some((&decoder, value)));
    }
    rows.take(schema_to_arrow_schema(&schema).unwrap().into()).unwrap()
}

/// The error of a row, or else its values.
fn show(batch: &RecordBatch, row: usize) -> String {
    let cells: Vec<_> =
        batch.columns()[8..].iter().map(|it| array_value_to_string(it, row).unwrap()).collect();
    if cells[0].is_empty() { cells[1..].join(" | ") } else { cells[0].clone() }
}

fn decoded(definition: Definition, value: impl AsRef<[u8]>) -> String {
    show(&convert(definition, &[value.as_ref()]), 0)
}

fn protobuf() -> Definition {
    let field = |number: i32, kind: Type, label: Label| FieldDescriptorProto {
        name: Some(format!("f{number}")),
        number: Some(number),
        r#type: Some(kind.into()),
        label: Some(label.into()),
        type_name: (kind == Type::Message).then(|| ".Order".to_owned()),
        ..FieldDescriptorProto::default()
    };
    let field = vec![
        field(1, Type::String, Label::Optional),
        field(2, Type::Sint64, Label::Repeated),
        field(3, Type::Message, Label::Repeated),
    ];
    let file = FileDescriptorProto {
        name: Some("order.proto".to_owned()),
        message_type: vec![DescriptorProto {
            name: Some("Order".to_owned()),
            field,
            ..DescriptorProto::default()
        }],
        ..FileDescriptorProto::default()
    };
    let descriptors = FileDescriptorSet { file: vec![file] }.encode_to_vec();
    Definition::Protobuf { descriptors, file: "order.proto".to_owned(), message: Some("Order".to_owned()) }
}

/// A schema of each format, a valid value, and its row.
fn sample(nth: usize) -> (Definition, &'static [u8], &'static str) {
    match nth {
        0 => (
            Definition::Avro(ORDER.to_owned()),
            b"\x02\x0e\x02\xfb\x02\x02a\x04\x02\x04\0\0\0",
            "{long: 7, string: } | -0.05 | {a: [1, 2]} | ",
        ),
        1 => (
            Definition::JsonAsAvro(ORDER.to_owned()),
            br#"{"id":7,"price":-5e-2,"tags":{"a":[1,2.0]},"next":{}}"#,
            "7 | -0.05 | {a: [1, 2]} | {}",
        ),
        2 => (
            protobuf(),
            b"\x0a\x01a\x12\x02\x01\x04\x10\x06\x1a\x03\x0a\x01b",
            r#"a | [-1, 2, 3] | [{"f1":"b"}]"#,
        ),
        _ => (
            Definition::AfterKey(Box::new(Definition::Primitive("INT16".to_owned()))),
            b"\0\0\0\x01k\0\0\0\x02\xff\xfe",
            "-2",
        ),
    }
}

#[test]
fn a_value_that_its_column_would_change_is_an_error() {
    for (json, field) in [
        (r#"{"price":100}"#, "price"),
        (r#"{"price":0.001}"#, "price"),
        (r#"{"tags":{"a":[2147483648]}}"#, "tags"),
        (r#"{"tags":{"a":[1.5]}}"#, "tags"),
        (r#"{"tags":{"a":[],"a":[]}}"#, "tags"),
    ] {
        let error = format!("the field {field} does not match its schema");
        assert_eq!(decoded(Definition::JsonAsAvro(ORDER.to_owned()), json), error, "{json}");
    }
}

#[test]
fn times_in_json_have_several_notations() {
    let time = || Definition::JsonAsAvro(r#"{"type":"long","logicalType":"timestamp-millis"}"#.to_owned());
    for json in ["1500", "1.500000000", r#""1970-01-01T01:00:01.5+01:00""#] {
        assert_eq!(decoded(time(), json), "1970-01-01T00:00:01.500Z", "{json}");
    }
    let date = || Definition::JsonAsAvro(r#"{"type":"int","logicalType":"date"}"#.to_owned());
    for json in ["31", "[1970,2,1]", r#""1970-02-01""#] {
        assert_eq!(decoded(date(), json), "1970-02-01", "{json}");
    }
}

#[test]
fn deep_recursion_is_an_error() {
    let avro = b"\0\x02\0\0\x02".repeat(100_000);
    assert_eq!(decoded(sample(0).0, avro), "the field next does not match its schema");
    let mut message = Vec::new();
    for _ in 0..1000 {
        let mut outer = Vec::new();
        prost::encoding::bytes::encode(3, &message, &mut outer);
        message = outer;
    }
    assert_eq!(decoded(protobuf(), message), "the field f3 does not match its schema");
}

#[test]
fn a_type_that_is_used_often_is_not_copied_without_limit() {
    let with_uses = |first: serde_json::Value| {
        let field = |nth| json!({ "name": format!("f{nth}"), "type": if nth == 0 { first.clone() } else { "T".into() } });
        Definition::Avro(
            json!({ "type": "record", "name": "R", "fields": Vec::from_iter((0..900).map(field)) })
                .to_string(),
        )
    };
    let names: Vec<_> = (0..100_000).map(|nth| format!("s{nth}")).collect();
    let symbols = with_uses(json!({ "type": "enum", "name": "T", "symbols": names }));
    assert_eq!(decoded(symbols, [2; 900]), ["s1"; 900].join(" | "));
    let field = json!({ "name": "f", "type": "int", "aliases": names });
    let aliases = with_uses(json!({ "type": "record", "name": "T", "fields": [field] }));
    assert_eq!(Source::new(aliases).decoder(&[]).err().unwrap(), "its names and types are too large");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 1000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_damaged_value_does_not_change_other_rows(
        nth in 0..4_usize,
        changes in prop::collection::vec(any::<(Index, u8)>(), 1..4),
        end in any::<Option<Index>>(),
    ) {
        let (definition, good, row) = sample(nth);
        let mut damaged = good.to_vec();
        for (at, byte) in changes {
            *at.get_mut(&mut damaged) = byte;
        }
        damaged.truncate(end.map_or(good.len(), |end| end.index(good.len())));
        let batch = convert(definition, &[good, &damaged, good]);
        prop_assert_eq!([show(&batch, 0), show(&batch, 2)], [row, row]);
        let has_error = batch["_error"].is_valid(1);
        prop_assert!(!has_error || batch.columns()[9..].iter().all(|it| it.is_null(1)));
    }
}
