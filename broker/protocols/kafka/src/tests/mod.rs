//! Tests of connections, metadata and administration, on a core with bookies and metadata in memory.

mod acls;
mod configs;
mod connections;
mod groups;
mod requests;
mod topics;

use crate::context::Context;
use crate::testing::context;
use crate::{KafkaFormat, admin};
use geminga_broker_auth::Credentials;
use geminga_broker_gateway::session::LoginRequest;
use geminga_broker_node::Node;
use geminga_broker_node::testing::TestCluster;
use geminga_broker_node::testing::auth::secure_node;
use geminga_broker_rules::format::EntryFormats;
use geminga_broker_topic::loading::Plugins;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::{self, CreateTopicsRequest};
use std::sync::Arc;

/// The context of the tenant admin of `own/ns`, on a core with the roles of [`secure_node`].
async fn start(cluster: &TestCluster) -> Context {
    start_with_node(cluster).await.1
}

async fn start_with_node(cluster: &TestCluster) -> (Arc<Node>, Context) {
    let plugins = Plugins { formats: EntryFormats(vec![Arc::new(KafkaFormat)]), ..Plugins::default() };
    let node = secure_node(cluster, plugins).await;
    let cx = as_role(&context(node.core().clone(), "own/ns").await, "admin").await;
    (node, cx)
}

async fn as_role(cx: &Context, role: &str) -> Context {
    let login = LoginRequest {
        credentials: Credentials::Token(role.into()),
        original_principal: None,
        client: "test".into(),
    };
    Context { session: login.authenticate(&cx.shared.core).await.unwrap().session, ..cx.clone() }
}

fn name(text: &'static str) -> messages::TopicName {
    messages::TopicName(text.into())
}

async fn create(
    cx: &Context,
    topic: &'static str,
    partitions: i32,
    configs: &[(&'static str, &'static str)],
) -> CreatableTopicResult {
    let configs = configs.iter().map(|&(key, value)| {
        CreatableTopicConfig::default().with_name(key.into()).with_value(Some(value.into()))
    });
    let topic = CreatableTopic::default()
        .with_name(name(topic))
        .with_num_partitions(partitions)
        .with_replication_factor(3)
        .with_configs(configs.collect());
    admin::create_topics(cx, CreateTopicsRequest::default().with_topics(vec![topic])).await.topics.remove(0)
}
