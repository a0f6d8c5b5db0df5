//! Fuzzes schemas. An input is a byte that selects the format, then a stored schema, a new one and a value, separated by
//! zero bytes.
//!
//! Checks that nothing panics, that a request stays within its limits, and that a stored schema is found again.

use crate::alloc::within_request_limits;
use geminga_broker::catalog::{Defaults, Namespaces, SchemaCompatibility};
use geminga_broker_schema::subjects::{Compatibility, Format, Imported, Schema, registration, settings};
use geminga_broker_schema::{SchemaData, SchemaRegistry, SchemaType};
use geminga_common::clock::ManualClock;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::names::{NamespaceName, TopicName};
use geminga_common::tasks::TaskGroup;
use geminga_common::tenant_pool::TenantPool;
use std::sync::Arc;

const SEEDS: &[(&str, u8, [&str; 3])] = &[
    (
        "avro",
        0,
        [
            r##"{"type":"record","name":"a.R","fields":[{"name":"f","type":["null",{"type":"array","items":"R"}],"default":null}]}"##,
            r##"{"type":"record","name":"a.R","aliases":["Q"],"fields":[{"name":"g","type":{"type":"enum","name":"E","symbols":["A"]},"default":"A"}]}"##,
            r##"{"f":null}"##,
        ],
    ),
    (
        "json",
        1,
        [
            r##"{"type":"object","properties":{"a":{"$ref":"#/$defs/d"}},"patternProperties":{"^x\\w+":{"enum":[1]}},"$defs":{"d":{"oneOf":[{"type":"string"}]}}}"##,
            r##"{"type":"object","properties":{"xa":{"allOf":[{"minimum":1}]}},"required":["xa"],"additionalProperties":false}"##,
            r##""##,
        ],
    ),
    (
        "protobuf",
        2,
        [
            r##"syntax="proto3";package p;import "google/protobuf/any.proto";message M{oneof o{int32 a=1;}map<string,M> m=2;enum E{Z=0;}}"##,
            r##"syntax="proto2";message M{optional string a=1[default="x"];reserved 2 to 5;message N{}}"##,
            r##""##,
        ],
    ),
    (
        "pulsar-avro",
        3,
        [
            r##"{"type":"record","name":"R","fields":[{"name":"f","type":{"type":"map","values":{"type":"bytes","logicalType":"decimal","precision":4}}}]}"##,
            r##"{"type":"record","name":"R","fields":[]}"##,
            r##"{"f":{"k":1}}"##,
        ],
    ),
    (
        "pulsar-json",
        4,
        [
            r##"{"type":"record","name":"R","fields":[{"name":"f","type":"int"}]}"##,
            r##"{"type":"record","name":"R","fields":[{"name":"f","type":"long"}]}"##,
            r##"{"f":1}"##,
        ],
    ),
    (
        "pulsar-protobuf",
        5,
        [
            r##"{"fileDescriptorSet":"ChMKAWYiDgoBTRIJCgFhGAEgASgF","rootMessageTypeName":"M","rootFileDescriptorName":"f"}"##,
            r##"{"fileDescriptorSet":"CggKAWYiAwoBTQ==","rootMessageTypeName":"M","rootFileDescriptorName":"f"}"##,
            r##"{"a":1}"##,
        ],
    ),
];

/// Runs one fuzz input.
pub fn run(data: &[u8]) {
    let Some((mode, text)) = data.split_first() else { return };
    let text = String::from_utf8_lossy(text);
    let mut parts = text.split('\0');
    let parts = [(); 3].map(|()| parts.next().unwrap_or_default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let store: Arc<dyn MetadataStore> = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
    let registry = SchemaRegistry::new(store.clone(), "c", TenantPool::new(LowPriorityPool::inline()));
    within_request_limits(|| match mode % 6 {
        0 => runtime.block_on(subject(&registry, store, Format::Avro, parts)),
        1 => runtime.block_on(subject(&registry, store, Format::Json, parts)),
        2 => runtime.block_on(subject(&registry, store, Format::Protobuf, parts)),
        3 => runtime.block_on(topic(&registry, SchemaType::AVRO, parts)),
        4 => runtime.block_on(topic(&registry, SchemaType::JSON, parts)),
        _ => runtime.block_on(topic(&registry, SchemaType::PROTOBUF_NATIVE, parts)),
    });
}

async fn subject(
    registry: &SchemaRegistry,
    store: Arc<dyn MetadataStore>,
    format: Format,
    [old, new, _]: [&str; 3],
) {
    let tasks = TaskGroup::new();
    let catalog = Namespaces::start(store, Defaults::of_cluster("c"), &tasks).await.expect("a catalog");
    catalog.bootstrap().await.expect("the default namespace");
    let subjects = registry.subjects(&catalog, &NamespaceName::public_default());
    let both_ways =
        settings::configure(&subjects, None, false, &|it| it.compatibility = Some(Compatibility::Full));
    both_ways.await.expect("the settings are stored");
    let schema = |text: &str| Schema::new(format, text.to_owned(), Vec::new());
    if let Ok(stored) = registration::register(&subjects, "s", schema(old), Imported::default()).await {
        assert_eq!(registration::find(&subjects, "s", schema(old), false).await.ok(), Some(stored));
        let _compatible_or_not = registration::test(&subjects, "s", schema(new), None).await;
    }
}

async fn topic(registry: &SchemaRegistry, schema_type: SchemaType, [old, new, value]: [&str; 3]) {
    let topic = TopicName::parse("t").expect("a valid topic name");
    let schema = |text: &str| SchemaData {
        schema_type,
        name: String::new(),
        data: text.to_owned().into(),
        properties: Default::default(),
        timestamp_ms: 0,
        user: String::new(),
    };
    if let Ok(stored) = registry.get_or_create(&topic, &schema(old), SchemaCompatibility::Full, true).await {
        assert_eq!(registry.version_of(&topic, &schema(old)).await.ok(), Some(Some(stored)));
        let _compatible_or_not = registry.test(&topic, &schema(new), SchemaCompatibility::Full).await;
        let _matching_or_not = registry.encode(&topic, schema(old), vec![value.to_owned()]).await;
    }
}

/// Returns small valid inputs.
#[must_use]
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    SEEDS
        .iter()
        .map(|(name, mode, parts)| ((*name).to_owned(), [&[*mode], parts.join("\0").as_bytes()].concat()))
        .collect()
}
