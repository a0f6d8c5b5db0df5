//! Test support: the handlers of requests, without a socket.
#![allow(clippy::unwrap_used, missing_docs)] // test support

use crate::context::Context;
use crate::group_requests;
use crate::listeners::Entrance;
use crate::server::KafkaServer;
use futures::future::BoxFuture;
use geminga_broker_auth::{Permission, Resource};
use geminga_broker_gateway::topic_changes::{ChangeResult, TopicChanges};
use geminga_broker_gateway::topology::{Endpoint, Endpoints};
use geminga_broker_gateway::{Core, Session};
use geminga_broker_topic::testing::Recorder;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::names::{NamespaceName, TopicName};
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, OffsetCommitRequest, OffsetCommitResponse,
    OffsetFetchRequest, OffsetFetchResponse,
};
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
            let deletions = geminga_broker_catalog::Deletions(admin.namespaces());
            let decided =
                deletions.decide(geminga_broker_catalog::DeletionScope::Partitioned(topic)).await.unwrap();
            let remaining = deletions.remaining(&decided[0]).await.unwrap().unwrap();
            deletions.finish(remaining).await.map_err(|error| (500, error.to_string()))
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
pub(crate) async fn context(core: Arc<Core>, namespace: &str) -> Context {
    let server = KafkaServer::start(&core, LowPriorityPool::inline());
    let namespace = NamespaceName::parse(namespace).unwrap();
    let endpoints = Endpoints { plain: Some(Endpoint { host: "localhost".into(), port: 1 }), tls: None };
    Context {
        ports: server.ports(endpoints, &[], namespace.clone(), Box::new(RecordChanges)).await,
        shared: server.shared,
        session: Session::unauthenticated(core, "test".into()),
        namespace,
        client: Recorder::new(),
        client_id: "test".into(),
        entrance: Entrance::Plain,
        version: 12,
    }
}

/// Starts the coordinators on a core, and passes the requests of consumer groups to them.
pub struct GroupPort(Context);

impl GroupPort {
    pub fn start(core: Arc<Core>, namespace: &str) -> BoxFuture<'_, Self> {
        Box::pin(async { Self(context(core, namespace).await) })
    }

    fn at(&self, version: i16) -> Context {
        Context { version, ..self.0.clone() }
    }

    pub fn heartbeat(
        &self,
        request: ConsumerGroupHeartbeatRequest,
    ) -> BoxFuture<'_, ConsumerGroupHeartbeatResponse> {
        Box::pin(async { group_requests::consumer_heartbeat(&self.at(1), request).await })
    }

    pub fn commit(&self, request: OffsetCommitRequest) -> BoxFuture<'_, OffsetCommitResponse> {
        Box::pin(async { group_requests::offset_commit(&self.at(9), request).await })
    }

    pub fn offsets(&self, request: OffsetFetchRequest) -> BoxFuture<'_, OffsetFetchResponse> {
        Box::pin(async { group_requests::offset_fetch(&self.at(7), request).await })
    }
}
