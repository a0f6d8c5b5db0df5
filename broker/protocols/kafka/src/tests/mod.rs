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
use geminga_broker_core::Plugins;
use geminga_broker_core::format::EntryFormats;
use geminga_broker_core::session::LoginRequest;
use geminga_broker_core::testing::TestCluster;
use geminga_broker_core::testing::auth::secure_core;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::{self, CreateTopicsRequest};
use std::sync::Arc;

/// The context of the tenant admin of `own/ns`, on a core with the roles of [`secure_core`].
async fn start(cluster: &TestCluster) -> Context {
    let plugins = Plugins { formats: EntryFormats(vec![Arc::new(KafkaFormat)]), ..Plugins::default() };
    as_role(&context(secure_core(cluster, plugins).await, "own/ns").await, "admin").await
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
