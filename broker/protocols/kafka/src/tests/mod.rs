//! Tests of connections, metadata and administration, on a core with bookies and metadata in memory.

mod acls;
mod configs;
mod connections;
mod groups;
mod requests;
mod topics;

use crate::context::Context;
use crate::{ChangeResult, KafkaFormat, KafkaServer, TopicChanges, admin};
use futures::future::BoxFuture;
use geminga_broker_auth::{Credentials, Permission, Resource};
use geminga_broker_core::format::EntryFormats;
use geminga_broker_core::session::LoginRequest;
use geminga_broker_core::testing::auth::secure_core;
use geminga_broker_core::testing::{Recorder, TestCluster};
use geminga_broker_core::topology::{Endpoint, Endpoints};
use geminga_broker_core::{Core, Plugins, Session};
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::names::{NamespaceName, TopicName};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::{self, CreateTopicsRequest};
use std::sync::Arc;

/// Changes only the record of a partitioned topic.
struct RecordChanges;

impl TopicChanges for RecordChanges {
    fn delete<'a>(
        &'a self,
        session: &'a Session,
        topic: &'a TopicName,
        _: bool,
    ) -> BoxFuture<'a, ChangeResult> {
        Box::pin(async move {
            let admin = session.admin(Permission::Public, &Resource::Cluster).unwrap();
            let deletion = admin.namespaces().begin_deletion(topic).await.unwrap();
            admin
                .namespaces()
                .delete_partitioned(topic, deletion)
                .await
                .map_err(|error| (500, error.to_string()))
        })
    }

    fn grow<'a>(
        &'a self,
        session: &'a Session,
        topic: &'a TopicName,
        count: u32,
    ) -> BoxFuture<'a, ChangeResult> {
        Box::pin(async move {
            let admin = session.admin(Permission::Public, &Resource::Cluster).unwrap();
            admin.namespaces().grow_partitioned(topic, count).await.map_err(|error| (500, error.to_string()))
        })
    }
}

/// The context of an unauthenticated client.
async fn context(core: Arc<Core>, namespace: &str) -> Context {
    let (server, namespace) =
        (KafkaServer::start(&core, LowPriorityPool::inline()), NamespaceName::parse(namespace).unwrap());
    let endpoints = Endpoints { plain: Some(Endpoint { host: "localhost".into(), port: 1 }), tls: None };
    Context {
        ports: server.ports(endpoints, namespace.clone(), Box::new(RecordChanges)).await,
        shared: server.shared,
        session: Session::unauthenticated(core, "test".into()),
        namespace,
        client: Recorder::new(),
        client_id: "test".into(),
        is_tls: false,
        version: 12,
    }
}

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
