//! LOOKUP, PARTITIONED_METADATA and GET_TOPICS_OF_NAMESPACE.

use crate::context::{Context, parse_any_topic, parse_topic};
use crate::respond;
use crate::wire_error::lookup_error;
use geminga_broker_catalog::{DomainMode, NamespaceError, Pattern, filter_topics, topics_hash};
use geminga_broker_rules::TopicError;
use geminga_common::ids::RequestId;
use geminga_common::low_priority::Stopped;
use geminga_common::names::{NamespaceName, TopicName};
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::{self as wire, ServerError};

/// The longest topic pattern that the broker applies. The client applies longer ones, as with Pulsar.
const PATTERN_MAX: usize = 50;

/// Handles PARTITIONED_METADATA: answers with a topic's number of partitions. May auto-create a partitioned
/// topic.
pub(crate) fn partitions(cx: &Context, command: wire::CommandPartitionedTopicMetadata) {
    use wire::command_partitioned_topic_metadata_response::LookupType;
    cx.spawn_counted("partition metadata", |cx| async move {
        let may_create = command.metadata_auto_creation_enabled();
        let result = async { cx.session.partitions(&parse_topic(&command.topic)?, may_create).await };
        let mut response = wire::CommandPartitionedTopicMetadataResponse {
            request_id: command.request_id,
            ..Default::default()
        };
        match result.await {
            Ok(partitions) => {
                response.response = Some(LookupType::Success as i32);
                response.partitions = Some(partitions);
            }
            Err(error) => {
                response.response = Some(LookupType::Failed as i32);
                response.error = Some(lookup_error(&error) as i32);
                response.message = Some(error.to_string());
            }
        }
        respond::command(&cx.peer, Type::PartitionedMetadataResponse, |c| {
            c.partition_metadata_response = Some(Box::new(response));
        });
    });
}

/// Handles LOOKUP: answers with the broker that owns the topic's bundle.
pub(crate) fn lookup(cx: &Context, command: wire::CommandLookupTopic) {
    use wire::command_lookup_topic_response::LookupType;
    cx.spawn_counted("lookup", |cx| async move {
        let request_id = command.request_id;
        let failed = |code: ServerError, message| wire::CommandLookupTopicResponse {
            response: Some(LookupType::Failed as i32),
            request_id,
            error: Some(code as i32),
            message: Some(message),
            ..Default::default()
        };
        let owner = async { cx.session.lookup(&parse_any_topic(&command.topic)?).await };
        let listener = command.advertised_listener_name.as_deref().filter(|name| !name.is_empty());
        let found = wire::CommandLookupTopicResponse {
            response: Some(LookupType::Connect as i32),
            request_id,
            authoritative: Some(true),
            proxy_through_service_url: Some(false),
            ..Default::default()
        };
        let own = cx.core.addresses();
        let response = match (owner.await, listener) {
            (Err(error), _) => failed(lookup_error(&error), error.to_string()),
            (Ok(owner), Some(name)) => match cx.core.peers().listener(&owner.member.id, name) {
                Ok(urls) => wire::CommandLookupTopicResponse {
                    broker_service_url: urls.service_url(),
                    broker_service_url_tls: urls.pulsar_tls,
                    ..found
                },
                Err(error) => failed(ServerError::ServiceNotReady, error.to_string()),
            },
            (Ok(owner), None) => wire::CommandLookupTopicResponse {
                broker_service_url: Some(owner.member.pulsar_url),
                broker_service_url_tls: owner.tls.map(|urls| urls.pulsar),
                // A loopback port may be reached through port forwarding, so let clients keep the address that they use.
                proxy_through_service_url: Some(own.relay || (owner.is_local && own.loopback)),
                ..found
            },
        };
        respond::command(&cx.peer, Type::LookupResponse, |c| {
            c.lookup_topic_response = Some(Box::new(response))
        });
    });
}

/// The topics that match, and `true`. If the pattern is unsupported or too expensive, all topics: the client filters them.
async fn matching(
    cx: &Context,
    namespace: &NamespaceName,
    names: Vec<TopicName>,
    pattern: Option<String>,
) -> Result<(Vec<TopicName>, bool), Stopped> {
    let Some(pattern) = pattern else { return Ok((names, false)) };
    let filter = move || match Pattern::new(&pattern).ok().and_then(|pattern| filter_topics(&names, &pattern))
    {
        Some(matching) => (matching, true),
        None => (names, false),
    };
    cx.core.tenant_pool().run(namespace.tenant(), filter).await
}

/// Handles GET_TOPICS_OF_NAMESPACE: lists a namespace's topics, optionally filtered by a pattern.
pub(crate) fn topics(cx: &Context, command: wire::CommandGetTopicsOfNamespace) {
    use wire::command_get_topics_of_namespace::Mode;
    cx.spawn_counted("topics of namespace", |cx| async move {
        let peer = &cx.peer;
        let request = RequestId(command.request_id);
        let namespace = match NamespaceName::parse(&command.namespace) {
            Ok(namespace) => namespace,
            Err(error) => {
                return respond::error(peer, request, ServerError::InvalidTopicName, error.to_string());
            }
        };
        let mode = match command.mode() {
            Mode::Persistent => DomainMode::Persistent,
            Mode::NonPersistent => DomainMode::NonPersistent,
            Mode::All => DomainMode::All,
        };
        let names = match cx.session.topics(&namespace, mode).await {
            Ok(Ok(names)) => names,
            // A missing namespace has no topics: pattern consumers poll, and may start before it exists.
            Ok(Err(NamespaceError::NamespaceNotFound(_))) => Vec::new(),
            Ok(Err(error)) => {
                return respond::error(peer, request, ServerError::MetadataError, error.to_string());
            }
            Err(error) => return respond::refusal(peer, request, &error),
        };
        let pattern = command.topics_pattern.filter(|text| text.len() <= PATTERN_MAX);
        let Ok((names, is_filtered)) = matching(&cx, &namespace, names, pattern).await else {
            return respond::refusal(peer, request, &TopicError::NotReady);
        };
        let hash = topics_hash(names.iter().map(|name| name.as_str()));
        let changed = command.topics_hash.as_deref() != Some(hash.as_str());
        let response = wire::CommandGetTopicsOfNamespaceResponse {
            request_id: request.0,
            topics: if changed { names.iter().map(ToString::to_string).collect() } else { Vec::new() },
            filtered: Some(is_filtered),
            topics_hash: Some(hash),
            changed: Some(changed),
        };
        respond::command(peer, Type::GetTopicsOfNamespaceResponse, |c| {
            c.get_topics_of_namespace_response = Some(Box::new(response));
        });
    });
}
