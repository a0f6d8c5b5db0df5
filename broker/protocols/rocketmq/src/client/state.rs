//! An authenticated client on one connection.

use super::renewals::{RENEW_INTERVAL, Renewals};
use super::topics::{Group, OpenTopic};
use crate::half::HalfMessages;
use crate::metrics::Metrics;
use crate::names;
use crate::timers::Timers;
use crate::wire::{Code, Resource, Status};
use geminga_broker_auth::{Permission, Resource as Target, TopicOperation};
use geminga_broker_gateway::{Core, Session};
use geminga_common::log_limit::LogLimiter;
use geminga_common::names::{NamespaceName, TopicName};
use geminga_common::open_connection::OpenConnection;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

const TOPICS_MAX: usize = 4096;
/// Unused topics are looked for at every so many renewals.
const RENEWALS_PER_SWEEP: usize = 12;

/// The parts of the broker that all clients use.
pub(crate) struct Deps {
    pub(crate) core: Arc<Core>,
    pub(crate) half_messages: Arc<HalfMessages>,
    pub(crate) timers: Arc<Timers>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) dead_letter_log: LogLimiter,
    pub(crate) oversized_log: LogLimiter,
    pub(crate) refusal_log: LogLimiter,
    /// The advertised `host:port` of the RocketMQ port.
    pub(crate) address: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Grpc,
    /// The official Node client for gRPC, which cannot receive large messages.
    Node,
    Remoting,
}

/// A topic for which a client takes check-backs.
#[derive(Clone)]
pub(crate) struct Produced {
    /// The topic as the client names it.
    pub(crate) resource: Resource,
    /// The client has begun or ended a transaction, so it has a checker.
    pub(crate) has_checker: bool,
}

pub(crate) struct Client {
    pub(crate) deps: Arc<Deps>,
    pub(crate) session: Session,
    /// Cancelled when the credentials no longer hold, or the connection forgets the client.
    pub(crate) ended: CancellationToken,
    pub(crate) kind: Kind,
    pub(crate) renewals: Renewals,
    pub(crate) produced: Mutex<HashMap<TopicName, Produced>>,
    /// The producer groups for which a Remoting client takes check-backs.
    pub(crate) producer_groups: Mutex<HashSet<String>>,
    connection: Arc<dyn geminga_broker_rules::Client>,
    listed: Option<Arc<OpenConnection>>,
    pub(crate) default_namespace: NamespaceName,
    /// The flag says whether the topic was used since the last sweep.
    topics: Mutex<HashMap<Resource, (Arc<OpenTopic>, bool)>>,
}

impl Client {
    pub(crate) fn new(
        deps: Arc<Deps>,
        session: Session,
        connection: Arc<dyn geminga_broker_rules::Client>,
        default_namespace: NamespaceName,
        kind: Kind,
    ) -> Self {
        let renewals = Renewals::new(deps.core.tasks().clone());

        Self {
            deps,
            session,
            ended: Default::default(),
            kind,
            renewals,
            produced: Default::default(),
            producer_groups: Default::default(),
            connection,
            listed: None,
            default_namespace,
            topics: Default::default(),
        }
    }

    /// Shows the client to administrators as that of a connection.
    pub(crate) fn listed_on(self, connection: &Arc<OpenConnection>, software: &str) -> Self {
        connection.set_software(software);
        connection.identify("rocketmq", &self.session.principal().role());
        Self { listed: Some(connection.clone()), ..self }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.deps.core.clock().wall_ms()
    }

    /// Completes with the error for calls that outlast the client's credentials.
    pub(crate) async fn logged_out(&self) -> Status {
        self.ended.cancelled().await;
        Code::Unauthorized.with("the credentials have expired or are no longer accepted")
    }

    /// Checks only the name. Each operation on the result checks its own permission.
    pub(crate) fn topic(&self, resource: Option<&Resource>) -> Result<Arc<OpenTopic>, Status> {
        let resource = resource.ok_or_else(|| Code::IllegalTopic.with("the topic is missing"))?;
        let mut topics = self.topics.lock();
        if let Some((topic, is_used)) = topics.get_mut(resource).filter(|it| !it.0.is_stale()) {
            *is_used = true;
            return Ok(topic.clone());
        }
        Code::TooManyRequests.unless(topics.len() < TOPICS_MAX, "a client may use 4096 topics at a time")?;
        let name = names::topic(resource, &self.default_namespace)?;
        if let Some(listed) = &self.listed
            && self.session.allows(Permission::Topic(TopicOperation::Lookup), &Target::Topic(name.clone()))
            && self.deps.core.catalog().policies(name.namespace()).is_some()
        {
            listed.add_namespace(name.namespace());
        }
        let handle = self.session.topic(&name);
        let changes = self.deps.core.catalog().changes();
        let retaining = (self.kind == Kind::Remoting).then(|| self.session.clone());
        let topic = Arc::new(OpenTopic::new(
            resource.clone(),
            name,
            handle,
            self.connection.clone(),
            changes,
            retaining,
        ));
        topics.insert(resource.clone(), (topic.clone(), true));
        Ok(topic)
    }

    pub(crate) async fn group(
        &self,
        topic: Option<&Resource>,
        group: Option<&Resource>,
    ) -> Result<(Arc<OpenTopic>, Arc<Group>), Status> {
        let topic = self.topic(topic)?;
        let group = topic.group(&self.deps.core, group.map_or("", |it| &it.name)).await?;
        Ok((topic, group))
    }

    /// Records that the client produces to a topic. Returns whether this shows its checker for the first time.
    pub(crate) fn add_produced(&self, topic: &OpenTopic, has_checker: bool) -> bool {
        let mut produced = self.produced.lock();
        let is_new = produced
            .get(&topic.name)
            .map_or(produced.len() < TOPICS_MAX, |it| has_checker && !it.has_checker);
        if is_new {
            produced.insert(topic.name.clone(), Produced { resource: topic.resource.clone(), has_checker });
        }
        is_new && has_checker
    }

    /// Renews leases and closes unused topics. Never completes.
    pub(crate) async fn maintain(&self) {
        loop {
            for _ in 0..RENEWALS_PER_SWEEP {
                tokio::time::sleep(RENEW_INTERVAL).await;
                self.renewals.renew().await;
            }
            self.topics.lock().retain(|_, (_, is_used)| std::mem::take(is_used));
        }
    }

    /// Closes the client's producers and consumers, and returns its messages.
    pub(crate) fn terminate(&self) {
        self.renewals.release(|_| true);
        self.produced.lock().clear();
        self.producer_groups.lock().clear();
        self.topics.lock().clear();
    }
}
