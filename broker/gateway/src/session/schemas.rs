//! The schema checks for new producers and consumers.

use crate::core::Core;
use geminga_broker_catalog::SchemaCompatibility;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::policies::SchemaRules;
use geminga_broker_schema::{History, SchemaData, SchemaError, SchemaType, SchemaVersion, StoredSchema};
use geminga_broker_topic::TopicHandle;
use geminga_common::names::TopicName;

pub(super) fn history(core: &Core, topic: &TopicName) -> History {
    History::of(&core.schemas, &core.topics.context.namespaces, topic)
}

pub(super) async fn latest(core: &Core, topic: &TopicName) -> Result<Option<StoredSchema>, SchemaError> {
    history(core, topic).join(None).await?;
    core.schemas.latest(topic).await
}

async fn register(
    core: &Core,
    topic: &TopicName,
    schema: &SchemaData,
    rules: SchemaRules,
) -> Result<SchemaVersion, SchemaError> {
    let history = history(core, topic);
    history.join(Some(schema)).await?;
    let version = core.schemas.get_or_create(topic, schema, rules.compatibility, rules.auto_update).await?;
    history.join(Some(schema)).await.map(|()| version)
}

/// Registers a producer's schema and returns its version. A producer without a schema is refused if the topic has one
/// and enforces validation.
pub(super) async fn for_producer(
    core: &Core,
    name: &TopicName,
    schema: Option<&SchemaData>,
) -> Result<Option<SchemaVersion>, TopicError> {
    let rules = core.topics.context.policies.resolve(name).schema;
    let base = name.base();
    if let Some(schema) = schema.filter(|schema| schema.schema_type != SchemaType::AUTO_CONSUME) {
        let version = register(core, &base, schema, rules).await.map_err(TopicError::schema)?;
        history(core, &base).require_copy(version).await.map_err(TopicError::schema)?;
        return Ok(Some(version));
    }
    if rules.validation_enforced && latest(core, &base).await.map_err(TopicError::schema)?.is_some() {
        let text = "the topic has a schema and schema validation is enforced: a producer needs a schema";
        return Err(TopicError::IncompatibleSchema(text.to_owned()));
    }
    Ok(None)
}

/// Checks a consumer's schema against the topic's. An unused topic without a schema takes the consumer's.
pub(super) async fn for_consumer(
    core: &Core,
    topic: &TopicHandle,
    schema: &SchemaData,
) -> Result<(), TopicError> {
    if schema.schema_type == SchemaType::AUTO_CONSUME {
        return Ok(());
    }
    let is_unused = topic.is_unused().await?;
    let rules = core.topics.context.policies.resolve(topic.name()).schema;
    let base = topic.name().base();
    history(core, &base).join(Some(schema)).await.map_err(TopicError::schema)?;
    let checked = match core.schemas.check_consumer(&base, schema, rules.compatibility).await {
        Err(SchemaError::NotFound) if is_unused => register(core, &base, schema, rules).await.map(drop),
        Err(SchemaError::NotFound) if rules.compatibility == SchemaCompatibility::AlwaysCompatible => Ok(()),
        checked => checked,
    };
    checked.map_err(TopicError::schema)
}
