//! DescribeConfigs, for topics, groups and brokers.

use super::{
    BROKER_RESOURCE, GROUP_RESOURCE, ITEMS_MAX, TOPIC_RESOURCE, check_count, group_configs, inherited,
    invalid_request, read_topic,
};
use crate::configs::{Configs, DEFINITIONS, Definition, Inherited, Kind, groups};
use crate::context::Context;
use crate::limits::{IDLE_TIMEOUT, frame_max};
use crate::pulsar_schemas;
use crate::refusal::Refusal;
use geminga_api::acls::Operation;
use geminga_broker_auth::{NamespaceOperation, Permission, Resource, TopicOperation};
use geminga_broker_catalog::TopicRecord;
use geminga_broker_schema::{SchemaError, SchemaVersion};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use kafka_protocol::protocol::StrBytes;

const SOURCE_TOPIC: i8 = 1;
const SOURCE_STATIC_BROKER: i8 = 4;
const SOURCE_DEFAULT: i8 = 5;
const SOURCE_GROUP: i8 = 8;
const PULSAR_SCHEMA: &str = "geminga.pulsar.schema";

/// Topic configs, and the broker configs that show their defaults.
const TOPIC_DEFAULTS: &[(&str, &str)] = &[
    ("cleanup.policy", "log.cleanup.policy"),
    ("compression.type", "compression.type"),
    ("max.message.bytes", "message.max.bytes"),
    ("message.timestamp.type", "log.message.timestamp.type"),
    ("min.insync.replicas", "min.insync.replicas"),
    ("retention.bytes", "log.retention.bytes"),
    ("retention.ms", "log.retention.ms"),
    ("segment.bytes", "log.segment.bytes"),
];

pub(super) struct Described {
    pub(super) name: &'static str,
    pub(super) value: String,
    pub(super) source: i8,
    kind: Kind,
    documentation: Option<&'static str>,
}

pub(crate) async fn describe_configs(
    cx: &Context,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let mut response = DescribeConfigsResponse::default();
    let within_limit = check_count(request.resources.len(), ITEMS_MAX);
    for resource in &request.resources {
        let configs = match within_limit.clone() {
            Ok(()) => describe(cx, resource).await,
            Err(refusal) => Err(refusal),
        };
        let mut result = DescribeConfigsResult::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone());
        (result.error_code, result.error_message) = Refusal::fields(&configs);
        let keys = resource.configuration_keys.as_deref().unwrap_or_default();
        let wanted = configs.into_iter().flatten().filter(|it| {
            keys.is_empty() || it.name == PULSAR_SCHEMA || keys.iter().any(|key| key == it.name)
        });
        result.configs = wanted
            .map(|it| encode(it, &request).with_read_only(resource.resource_type == BROKER_RESOURCE))
            .collect();
        response.results.push(result);
    }
    response
}

fn encode(config: Described, request: &DescribeConfigsRequest) -> DescribeConfigsResourceResult {
    let value = Some(StrBytes::from(config.value));
    let synonym = || {
        DescribeConfigsSynonym::default()
            .with_name(config.name.into())
            .with_value(value.clone())
            .with_source(config.source)
    };
    DescribeConfigsResourceResult::default()
        .with_synonyms(request.include_synonyms.then(synonym).into_iter().collect())
        .with_name(config.name.into())
        .with_value(value)
        .with_config_source(config.source)
        .with_config_type(config.kind.code())
        .with_documentation(config.documentation.filter(|_| request.include_documentation).map(Into::into))
}

async fn describe(cx: &Context, resource: &DescribeConfigsResource) -> Result<Vec<Described>, Refusal> {
    let own_id = cx.node_id();
    if let (TOPIC_RESOURCE, Some([key])) = (resource.resource_type, resource.configuration_keys.as_deref())
        && let Some(from) = pulsar_schemas::parse_key(key)
    {
        return pulsar_schema(cx, &resource.resource_name, from).await;
    }
    match (resource.resource_type, resource.resource_name.as_str()) {
        (TOPIC_RESOURCE, name) => {
            let (admin, info) = read_topic(cx, name, Permission::Acl(Operation::DescribeConfigs)).await?;
            Ok(topic_configs(inherited(cx, &admin), &info.record))
        }
        (GROUP_RESOURCE, name) => {
            let mut set = group_configs::read(cx, name).await?;
            let describe = |&Definition { name, kind, default, .. }: &Definition| {
                let (value, source) =
                    set.remove(name).map_or((default.to_owned(), SOURCE_DEFAULT), |it| (it, SOURCE_GROUP));
                Described { name, value, source, kind, documentation: None }
            };
            Ok(groups::DEFINITIONS.iter().map(describe).collect())
        }
        // The empty name stands for the dynamic defaults of all brokers, and there are none.
        (BROKER_RESOURCE, "") => Ok(Vec::new()),
        (BROKER_RESOURCE, id) if id.parse() == Ok(own_id) => broker_configs(cx),
        (BROKER_RESOURCE, id) => Err(invalid_request(format!("this is broker {own_id}, not {id}"))),
        _ => Err(invalid_request("only topics, groups and brokers have configs")),
    }
}

/// See [`pulsar_schemas`].
async fn pulsar_schema(cx: &Context, name: &str, from: SchemaVersion) -> Result<Vec<Described>, Refusal> {
    let (admin, info) = read_topic(cx, name, Permission::Topic(TopicOperation::Consume)).await?;
    let unavailable = |error: SchemaError| Refusal::new(ResponseError::KafkaStorageError, error.to_string());
    let schemas = admin.schemas();
    let versions = match schemas.versions(&info.topic).await {
        Err(SchemaError::NotFound) => Vec::new(),
        versions => versions.map_err(unavailable)?,
    };
    let Some(version) = versions.into_iter().find(|it| it.0 >= from.0) else { return Ok(Vec::new()) };
    let describe = |stored| Described {
        name: PULSAR_SCHEMA,
        value: pulsar_schemas::encode(stored),
        source: SOURCE_TOPIC,
        kind: Kind::List(&[]),
        documentation: None,
    };
    Ok(schemas.get(&info.topic, version).await.map_err(unavailable)?.map(describe).into_iter().collect())
}

pub(super) fn topic_configs(inherited: Inherited, record: &TopicRecord) -> Vec<Described> {
    let mut set = inherited.read(record);
    let described = DEFINITIONS.iter().map(|config| {
        let (value, source) = match set.remove(config.name) {
            Some(value) => (value, SOURCE_TOPIC),
            None => (inherited.default_of(config), SOURCE_DEFAULT),
        };
        Described {
            name: config.name,
            value,
            source,
            kind: config.kind,
            documentation: Some(config.documentation()),
        }
    });
    described.filter(|it| it.source == SOURCE_TOPIC || !it.name.starts_with("internal.")).collect()
}

/// The limits of this broker and, for a client with a grant on its namespace, the defaults of new topics there.
fn broker_configs(cx: &Context) -> Result<Vec<Described>, Refusal> {
    let admin = cx.session.admin(Permission::Authenticated, &Resource::Cluster)?;
    let config = cx.shared.core.config();
    let node = cx.ports.nodes.own();
    let ports = [("PLAINTEXT", &node.endpoints.plain), ("SSL", &node.endpoints.tls)];
    let mut listeners: Vec<_> =
        ports.iter().filter_map(|(name, port)| Some(format!("{name}://{}", port.as_ref()?))).collect();
    listeners.extend(node.listeners.iter().map(|(name, address)| format!("{name}://{address}")));
    let mut values = vec![
        ("advertised.listeners", Kind::List(&[]), listeners.join(",")),
        ("broker.id", Kind::Int(0), cx.node_id().to_string()),
        ("connections.max.idle.ms", Kind::Long(0), IDLE_TIMEOUT.as_millis().to_string()),
        ("default.replication.factor", Kind::Int(1), "1".to_owned()),
        ("delete.topic.enable", Kind::Boolean, "true".to_owned()),
        ("node.id", Kind::Int(0), cx.node_id().to_string()),
        ("socket.request.max.bytes", Kind::Int(1), frame_max(config).to_string()),
        ("transaction.max.timeout.ms", Kind::Int(1), config.transaction_timeout_max_ms.to_string()),
    ];
    if cx.session.allows(Permission::Namespace(NamespaceOperation::GetTopics), &cx.namespace_resource()) {
        let rule = admin.namespaces().auto_creation(&cx.namespace)?;
        let inherited = inherited(cx, &admin);
        values.push(("auto.create.topics.enable", Kind::Boolean, rule.allowed.to_string()));
        values.push(("num.partitions", Kind::Int(1), rule.partitions.unwrap_or(1).to_string()));
        for default in topic_configs(inherited, &inherited.new_record(Configs::new(), 1)?) {
            let names = TOPIC_DEFAULTS.iter().find(|(name, _)| *name == default.name);
            values.extend(names.map(|(_, name)| (*name, default.kind, default.value)));
        }
    }
    let describe = |(name, kind, value)| Described {
        name,
        value,
        source: SOURCE_STATIC_BROKER,
        kind,
        documentation: None,
    };
    Ok(values.into_iter().map(describe).collect())
}
