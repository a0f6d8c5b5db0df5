//! Tests of the schema registry over an in-memory metadata store.

use super::*;
use crate::store::Store;
use base64::Engine as _;
use bytes::Bytes;
use geminga_broker_catalog::SchemaCompatibility::{self, *};
use geminga_common::clock::ManualClock;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{MetadataStore, list_all};
use geminga_common::names::TopicName;
use geminga_common::tenant_pool::TenantPool;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use prost::Message as _;
use prost_types::{DescriptorProto, FileDescriptorProto, FileDescriptorSet};
use serde_json::json;
use std::sync::Arc;

struct Fixture {
    registry: SchemaRegistry,
    metadata: Arc<dyn MetadataStore>,
    topic: TopicName,
}

impl Fixture {
    /// A topic with these versions, stored without any check.
    async fn with(versions: &[SchemaData]) -> Self {
        let metadata: Arc<dyn MetadataStore> = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
        let topic = TopicName::parse("public/default/t").unwrap();
        let pool = TenantPool::new(LowPriorityPool::inline());
        let it = Self { registry: SchemaRegistry::new(metadata.clone(), "c1", pool), metadata, topic };
        for schema in versions {
            let head = it.store().head(&it.topic).await.unwrap();
            assert!(it.store().append(&it.topic, head, schema).await.unwrap());
        }
        it
    }

    fn store(&self) -> Store {
        Store::new(self.metadata.clone(), Keys::new("c1"))
    }

    async fn put(&self, schema: &SchemaData, strategy: SchemaCompatibility) -> Result<u64, String> {
        let version = self.registry.get_or_create(&self.topic, schema, strategy, true).await;
        version.map(|version| version.0).map_err(|error| error.to_string())
    }

    async fn records(&self) -> usize {
        list_all(&*self.metadata, Keys::new("c1").root()).await.unwrap().len()
    }
}

fn schema(schema_type: SchemaType, data: impl Into<Bytes>) -> SchemaData {
    let properties = [("a".to_owned(), "line\nfeed".to_owned())].into();
    SchemaData {
        schema_type,
        name: "n".into(),
        data: data.into(),
        properties,
        timestamp_ms: 7,
        user: "".into(),
    }
}

/// An Avro record with one `int` field for each letter. Capital letters are fields with a default value.
fn avro(letters: &str) -> SchemaData {
    let field = |letter: char| match letter.is_uppercase() {
        true => json!({ "name": letter.to_ascii_lowercase(), "type": "int", "default": 0 }),
        false => json!({ "name": letter, "type": "int" }),
    };
    let fields: Vec<_> = letters.chars().map(field).collect();
    schema(SchemaType::AVRO, json!({ "type": "record", "name": "R", "fields": fields }).to_string())
}

const STRATEGIES: [SchemaCompatibility; 8] = [
    AlwaysCompatible,
    AlwaysIncompatible,
    Backward,
    BackwardTransitive,
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
];

#[tokio::test]
async fn each_strategy_accepts_its_changes() {
    // One character for each of `STRATEGIES`: `+` if the schema is accepted.
    for (stored, new, producer, consumer) in [
        (["a", "aB"], "aBC", "+-++++++", "+-++++++"),
        (["a", "aB"], "aBc", "+---++--", "+-------"),
        (["a", "aB"], "B", "+-++----", "+-+++++-"),
        (["a", "aB"], "ab", "+-+-+++-", "+-+-+++-"),
        (["ab", "aB"], "a", "+-+++-+-", "+-+++++-"),
    ] {
        let mut producers = String::new();
        let mut tests = String::new();
        let mut consumers = String::new();
        let mark = |is_accepted| if is_accepted { '+' } else { '-' };
        for strategy in STRATEGIES {
            let it = Fixture::with(&stored.map(avro)).await;
            let new = avro(new);
            tests.push(mark(it.registry.test(&it.topic, &new, strategy).await.is_ok()));
            consumers.push(mark(it.registry.check_consumer(&it.topic, &new, strategy).await.is_ok()));
            producers.push(mark(it.put(&new, strategy).await == Ok(2)));
        }
        assert_eq!(
            [&producers, &tests, &consumers],
            [producer, producer, consumer],
            "{stored:?}, then {new}"
        );
    }
}

#[tokio::test]
async fn a_refusal_names_the_version_and_the_field() {
    let it = Fixture::with(&[avro("a"), avro("aB")]).await;
    assert_eq!(
        it.put(&avro("ab"), FullTransitive).await.unwrap_err(),
        "GM-2011: Incompatible schema: compared with version 0, the new schema cannot read existing messages: \
         field 'b' is not written and has no default value"
    );
    let json = SchemaData { schema_type: SchemaType::JSON, ..avro("a") };
    assert!(it.put(&json, Full).await.unwrap_err().ends_with("the schema type changes from AVRO to JSON"));
}

#[tokio::test]
async fn an_equivalent_schema_keeps_its_version_and_partitions_share_it() {
    let it = Fixture::with(&[avro("a"), avro("aB")]).await;
    let spaced =
        r#"{ "name": "R", "doc": "d", "type": "record", "fields": [ {"type": "int", "name": "a"} ] }"#;
    let spaced = schema(SchemaType::AVRO, spaced);
    let partition = it.topic.partition(3);
    let found = it.registry.get_or_create(&partition, &spaced, AlwaysIncompatible, false).await;
    assert_eq!(found.unwrap(), SchemaVersion(0));
    assert_eq!(it.registry.latest(&partition).await.unwrap().unwrap().schema, avro("aB"));
    let refused = it.registry.get_or_create(&partition, &avro("aC"), Full, false).await;
    assert!(matches!(refused, Err(SchemaError::Incompatible(Incompatibility::AutoUpdateOff))));
}

#[tokio::test]
async fn invalid_schemas_are_refused_and_store_nothing() {
    let it = Fixture::with(&[]).await;
    for (invalid, cause) in [
        (schema(SchemaType::AVRO, "bad"), "not valid JSON"),
        (schema(SchemaType::AVRO, r#"["null","int"]"#), "the root cannot be a union"),
        (schema(SchemaType::JSON, r#"{"type":"record"}"#), "'name' is missing"),
        (schema(SchemaType::PROTOBUF, r#"{"type":"object"}"#), "'object' is not defined"),
        (schema(SchemaType(8), "x"), "must have an empty definition"),
        (schema(SchemaType::KEY_VALUE, "\0\0\0\x09short"), "lengths"),
        (schema(SchemaType::AUTO_CONSUME, ""), "type 21 cannot be registered"),
        (schema(SchemaType::JSON, vec![b' '; (1 << 20) + 1]), "larger than"),
    ] {
        let error = it.put(&invalid, AlwaysCompatible).await.unwrap_err();
        assert!(error.starts_with("GM-2012") && error.contains(cause), "{error}");
    }
    assert_eq!(it.records().await, 0);
}

#[tokio::test]
async fn an_invalid_schema_from_an_earlier_release_keeps_working() {
    let invalid = schema(SchemaType::AVRO, "bad");
    let it = Fixture::with(std::slice::from_ref(&invalid)).await;
    assert_eq!(it.put(&invalid, FullTransitive).await, Ok(0));
    it.registry.check_consumer(&it.topic, &invalid, FullTransitive).await.unwrap();
    assert!(it.put(&avro("a"), Full).await.unwrap_err().contains("the stored definition is invalid"));
    assert_eq!(it.put(&avro("a"), AlwaysCompatible).await, Ok(1));
}

#[tokio::test]
async fn json_schema_documents_are_compared_by_id() {
    let document = |id: &str, title: &str| {
        schema(SchemaType::JSON, json!({ "type": "object", "id": id, "title": title }).to_string())
    };
    let it = Fixture::with(&[]).await;
    assert_eq!(it.put(&document("urn:a", "1"), Full).await, Ok(0));
    assert_eq!(it.put(&document("urn:a", "2"), Full).await, Ok(1));
    assert!(it.put(&document("urn:b", "2"), Full).await.is_err());
    assert_eq!(it.put(&SchemaData { schema_type: SchemaType::JSON, ..avro("a") }, Full).await, Ok(2));
}

fn key_value(key_type: &str, value: &SchemaData) -> SchemaData {
    let types = [("key.schema.type", key_type), ("value.schema.type", value.schema_type.name().unwrap())];
    let properties = types.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    SchemaData { properties, ..schema(SchemaType::KEY_VALUE, join_key_value([b"", &value.data]).unwrap()) }
}

#[tokio::test]
async fn the_parts_of_a_key_value_schema_are_checked_separately() {
    let it = Fixture::with(&[key_value("STRING", &avro("a"))]).await;
    assert_eq!(it.put(&key_value("STRING", &avro("aB")), Full).await, Ok(1));
    let error = it.put(&key_value("STRING", &avro("aBc")), Full).await.unwrap_err();
    assert!(error.contains("in the value") && error.contains("field 'c'"), "{error}");
    let error = it.put(&key_value("INT32", &avro("aBC")), Full).await.unwrap_err();
    assert!(error.ends_with("in the key, the schema type changes from STRING to INT32"), "{error}");
}

fn protobuf(set: &[u8], root: &str) -> SchemaData {
    let definition = json!({
        "fileDescriptorSet": base64::engine::general_purpose::STANDARD.encode(set),
        "rootMessageTypeName": root,
        "rootFileDescriptorName": "shop.proto",
    });
    schema(SchemaType::PROTOBUF_NATIVE, definition.to_string())
}

/// A file with the message `shop.Order` and these messages nested in it.
fn descriptors(nested: &[&str], imports: &[&str]) -> Vec<u8> {
    let message = |name: &str| DescriptorProto { name: Some(name.into()), ..Default::default() };
    let nested_type = nested.iter().copied().map(message).collect();
    let file = FileDescriptorProto {
        name: Some("shop.proto".into()),
        package: Some("shop".into()),
        dependency: imports.iter().map(ToString::to_string).collect(),
        message_type: vec![DescriptorProto { nested_type, ..message("Order") }],
        ..Default::default()
    };
    FileDescriptorSet { file: vec![file] }.encode_to_vec()
}

#[tokio::test]
async fn a_protobuf_schema_may_change_anything_but_its_root_message() {
    let it = Fixture::with(&[protobuf(&descriptors(&[], &[]), "shop.Order")]).await;
    let with_item = descriptors(&["Item"], &[]);
    assert_eq!(it.put(&protobuf(&with_item, "shop.Order"), Full).await, Ok(1));
    let deep = (0..100).fold(Vec::new(), |inner: Vec<u8>, _| {
        let mut outer = Vec::new();
        prost::encoding::bytes::encode(1, &inner, &mut outer);
        outer
    });
    for (schema, cause) in [
        (
            protobuf(&descriptors(&["Item", "Line"], &[]), "shop.Order.Item"),
            "from shop.Order to shop.Order.Item",
        ),
        (protobuf(&with_item, "shop.Missing"), "has no message 'shop.Missing'"),
        (protobuf(&descriptors(&[], &["other.proto"]), "shop.Order"), "lacks the file 'other.proto'"),
        (protobuf(&[0x0a, 0].repeat(300_000), "shop.Order"), "more than 100000 descriptors"),
        (protobuf(&deep, "shop.Order"), "64 levels of nesting"),
    ] {
        let error = it.put(&schema, Full).await.unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[tokio::test]
async fn deletion_takes_a_version_number_and_a_purge_restarts_the_numbering() {
    let it = Fixture::with(&vec![avro("a"); 300]).await;
    assert_eq!(it.registry.delete(&it.topic).await.unwrap(), SchemaVersion(300));
    assert_eq!((it.registry.latest(&it.topic).await.unwrap(), it.records().await), (None, 1));
    assert_eq!(it.registry.delete(&it.topic).await.unwrap(), SchemaVersion(301));
    assert_eq!(it.put(&avro("b"), Full).await, Ok(302));
    it.registry.purge(&it.topic).await.unwrap();
    assert_eq!(it.records().await, 0);
    assert_eq!(it.put(&avro("c"), Full).await, Ok(0));
}

#[tokio::test]
async fn a_crash_during_deletion_leaves_no_version_readable() {
    let it = Fixture::with(&[avro("a")]).await;
    // Only the first step of a deletion.
    assert!(it.store().clear(&it.topic, &it.store().head(&it.topic).await.unwrap()).await.unwrap());
    assert_eq!(it.registry.get(&it.topic, SchemaVersion(0)).await.unwrap(), None);
    it.registry.delete(&it.topic).await.unwrap();
    assert_eq!(it.records().await, 1, "the next deletion removes the record that was left behind");
}

#[test]
fn versions_travel_as_eight_big_endian_bytes() {
    assert_eq!(&SchemaVersion(258).to_bytes()[..], [0, 0, 0, 0, 0, 0, 1, 2]);
    assert_eq!(SchemaVersion::from_bytes(&[0, 0, 0, 0, 0, 0, 1, 2]), Some(SchemaVersion(258)));
    assert_eq!(SchemaVersion::from_bytes(&[1]), None);
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn corrupt_binary_definitions_do_not_panic(at in 0..40usize, byte: u8, key: Vec<u8>, value: Vec<u8>) {
        let mut set = descriptors(&["Item"], &[]);
        let at = at % set.len();
        set[at] = byte;
        if let Ok(root) = super::protobuf::root_message(&protobuf(&set, "shop.Order.Item").data) {
            prop_assert!(root.ends_with("Order.Item"));
        }
        let joined = join_key_value([&key, &value]).unwrap();
        prop_assert_eq!(split_key_value(joined.slice(..at % joined.len())), None);
        prop_assert_eq!(split_key_value(joined), Some([key.into(), value.into()]));
    }
}
