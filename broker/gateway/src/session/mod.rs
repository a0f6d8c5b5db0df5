//! The only way into the core, for protocols, the HTTP API and internal clients alike.

mod admin;
mod group_admin;
pub(crate) mod handles;
mod login;
mod logs;
mod producer_consumer;
mod queue_rates;
mod routing;
mod scalable;
mod schemas;
mod shared_logs;
mod transaction_admin;
mod transactions;
mod watched_login;

pub use admin::Admin;
pub use geminga_broker_rpc::Caller;
pub use group_admin::GroupAdmin;
pub use login::{Login, LoginRequest};
pub use logs::{AppendOptions, Appender, Logs};
pub use producer_consumer::{Consumer, Producer};
pub use queue_rates::{ByteRate, QueueRate, SearchRate};
pub use scalable::ScalableTopics;
pub use shared_logs::SharedLog;
pub use transaction_admin::TransactionAdmin;
pub use transactions::Transactions;
pub use watched_login::{LoginEnded, WatchedLogin};

use crate::core::Core;
use crate::error::GatewayError;
use futures::future::BoxFuture;
use geminga_api::acls::{Acl, ResourceType};
use geminga_broker_auth::{
    AuditedChange, AuthError, Credentials, NamespaceOperation, Permission, Principal, Resource,
    TopicOperation,
};
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_catalog::{
    DomainMode, NamespaceAcls, NamespaceError, TopicListWatcher, WatchError, is_listed,
};
use geminga_broker_cluster::TlsUrls;
use geminga_broker_cluster::ownership::{BundleOwner, Member};
use geminga_broker_rules::{Client, TopicError};
use geminga_broker_schema::{SchemaData, SchemaError, SchemaType, SchemaVersion, StoredSchema};
use geminga_broker_topic::{Attach, ConsumerSpec, InTransaction, InitialPosition, ProducerSpec, TopicHandle};
use geminga_common::error::Code;
use geminga_common::ids::TransactionId;
use geminga_common::names::{NamespaceName, SubscriptionName, TopicName};
use geminga_common::span;
use geminga_common::trace::traced;
use handles::Topic;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The broker that serves a topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Owner {
    /// The owning broker's id and addresses.
    pub member: Member,
    /// The owning broker's TLS addresses, if it and this broker have TLS on.
    pub tls: Option<TlsUrls>,
    /// Whether this broker is the owner.
    pub is_local: bool,
}

/// Options for [`Session::subscribe`].
#[derive(Clone, Debug, Default)]
pub struct SubscribeOptions {
    /// Create the topic if it is missing and its namespace allows auto-creation.
    pub create_topic: bool,
    /// The schema with which the consumer reads.
    pub schema: Option<SchemaData>,
}

/// A principal's access to the core. Cheap to clone.
///
/// Every method first checks the principal's permission, and fails with [`TopicError::Forbidden`] without it.
#[derive(Clone)]
pub struct Session {
    pub(crate) core: Arc<Core>,
    principal: Principal,
    /// The client's address, for the audit log.
    client: Arc<str>,
    /// For the broker's own session, the namespace that takes the place of grants.
    scope: Option<NamespaceName>,
}

impl Session {
    pub(crate) fn new(core: Arc<Core>, principal: Principal, client: Arc<str>) -> Self {
        Self { core, principal, client, scope: None }
    }

    /// For tests: the session of a role, without a login.
    #[cfg(feature = "test-util")]
    pub fn of_role(core: Arc<Core>, role: &str) -> Self {
        Self::new(core, Principal::Role(role.into()), "test".into())
    }

    /// The broker's own session, for work on behalf of many clients that the protocol has authorized. It may use the
    /// topics of one namespace and nothing else, even if authentication is off.
    #[must_use]
    pub fn internal(core: &Arc<Core>, namespace: &NamespaceName) -> Self {
        Self { scope: Some(namespace.clone()), ..Self::unauthenticated(core.clone(), Arc::default()) }
    }

    /// The session of a client that a broker has authenticated. One without a role is a client without credentials.
    pub fn of_caller(core: &Arc<Core>, caller: Caller) -> BoxFuture<'_, Result<Self, AuthError>> {
        Box::pin(async move {
            let client = caller.client.into();
            let principal = match (caller.role, caller.proxy) {
                (Some(role), None) => Principal::Role(role.into()),
                (Some(role), Some(proxy)) => {
                    Principal::Proxied { proxy: proxy.into(), original: role.into() }
                }
                (None, _) => {
                    let login =
                        LoginRequest { credentials: Credentials::None, original_principal: None, client };
                    return Ok(login.authenticate(core).await?.session);
                }
            };
            Ok(Self::new(core.clone(), principal, client))
        })
    }

    /// The principal and the client's address, for [`Self::of_caller`].
    #[must_use]
    pub fn to_caller(&self) -> Caller {
        let (role, proxy) = match &self.principal {
            Principal::Unauthenticated => (None, None),
            Principal::Role(role) => (Some(role.to_string()), None),
            Principal::Proxied { proxy, original } => (Some(original.to_string()), Some(proxy.to_string())),
        };
        Caller { role, proxy, client: self.client.to_string() }
    }

    /// The session of a client that has not authenticated; [`LoginRequest`] opens the others. If
    /// authentication is on, it has only [`Permission::Public`].
    #[must_use]
    pub fn unauthenticated(core: Arc<Core>, client: Arc<str>) -> Self {
        Self::new(core, Principal::Unauthenticated, client)
    }

    /// The identity on whose behalf the session acts.
    #[must_use]
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// Marks sends or acknowledgements as part of a transaction. The topic checks that this role owns it.
    #[must_use]
    pub fn in_transaction(&self, id: TransactionId) -> InTransaction {
        InTransaction { id, owner: self.principal.role() }
    }

    /// Whether the principal has a permission, for filtering lists. A refusal is not logged.
    #[must_use]
    pub fn allows(&self, permission: Permission, resource: &Resource) -> bool {
        if let Some(scope) = &self.scope {
            let is_about_topics = matches!(
                permission,
                Permission::Topic(_) | Permission::Namespace(NamespaceOperation::CreateTopic)
            );
            return is_about_topics && resource.namespace() == Some(scope);
        }
        self.core.gate.as_ref().is_none_or(|gate| gate.allows(&self.principal, permission, resource))
    }

    /// See [`geminga_broker_auth::Gate::rules`]. Read them again when [`Core::access_changes`] is notified.
    #[must_use]
    pub fn rules(&self, namespace: &NamespaceName, kind: ResourceType) -> Option<Vec<Acl>> {
        self.core.gate.as_ref()?.rules(&self.principal, namespace, kind)
    }

    /// All ACLs of a namespace, which have the compiled patterns of [`Self::rules`].
    #[must_use]
    pub fn acls(&self, namespace: &NamespaceName) -> Arc<NamespaceAcls> {
        self.core.catalog().acls().of(namespace)
    }

    /// Whether a namespace has turned the [bridge](crate::bridge) on.
    #[must_use]
    pub fn is_bridged(&self, namespace: &NamespaceName) -> bool {
        self.core
            .catalog()
            .policies(namespace)
            .is_some_and(|it| geminga_broker_catalog::reserved::is_bridged(&it))
    }

    /// Starts the audit record of an administrative change. `None` if authentication is off.
    #[must_use]
    pub fn audit(&self, request: String) -> Option<AuditedChange> {
        let client = self.client.clone();
        let principal = self.principal.clone();
        self.core.gate.as_ref().map(|_| AuditedChange {
            client,
            principal,
            request,
            status: None,
            values: None,
        })
    }

    /// Checks that a producer is still allowed. Call this when [`Core::access_changes`] is notified.
    pub fn recheck_producer(&self, producer: &Producer) -> Result<(), TopicError> {
        self.check_producer(producer.topic(), &producer.name)
    }

    /// A replicator moves subscriptions and speaks for other producers, so it must administer the tenant.
    fn check_producer(&self, topic: &TopicName, producer: &str) -> Result<(), TopicError> {
        if !is_replicator(producer) {
            return self.check_topic(TopicOperation::Produce, topic);
        }
        self.check(Permission::TenantAdmin, &Resource::Topic(topic.clone()))?;
        self.core
            .topics
            .context
            .namespaces
            .clusters()
            .names()
            .check_producer(producer)
            .map_err(TopicError::NotAllowed)
    }

    /// Checks that a consumer is still allowed. Call this when [`Core::access_changes`] is notified.
    pub fn recheck_consumer(&self, consumer: &Consumer) -> Result<(), TopicError> {
        self.check_subscription(TopicOperation::Consume, consumer.topic(), consumer.subscription())
    }

    /// Fails, and writes to the audit log, unless the principal has the permission.
    pub fn check(&self, permission: Permission, resource: &Resource) -> Result<(), TopicError> {
        if let Some(scope) = &self.scope {
            let code = Code::AUTHORIZATION;
            let refusal =
                || format!("{code}: work for {scope} lacks the permission {permission} on {resource}");
            return self
                .allows(permission, resource)
                .then_some(())
                .ok_or_else(|| TopicError::Forbidden(refusal()));
        }
        let Some(gate) = &self.core.gate else { return Ok(()) };
        gate.check(&self.principal, &self.client, permission, resource)
            .map_err(|it| TopicError::Forbidden(it.0))
    }

    /// Completes with the error of `check`, which runs now and after each change of grants. A request that waits
    /// for messages must race with this. It never completes if authentication is off.
    pub async fn revoked<E>(&self, check: impl Fn() -> Result<(), E>) -> E {
        if let Some(mut changes) = self.core.access_changes() {
            loop {
                if let Err(refusal) = check() {
                    return refusal;
                }
                if changes.changed().await.is_err() {
                    break;
                }
            }
        }
        std::future::pending().await
    }

    fn check_topic(&self, operation: TopicOperation, name: &TopicName) -> Result<(), TopicError> {
        self.check(Permission::Topic(operation), &Resource::Topic(name.clone()))
    }

    fn check_subscription(
        &self,
        operation: TopicOperation,
        topic: &TopicName,
        subscription: &SubscriptionName,
    ) -> Result<(), TopicError> {
        self.check(Permission::Topic(operation), &Resource::Subscription(topic.clone(), subscription.clone()))
    }

    /// Returns the administrative interface, for one operation that needs this permission on this resource.
    pub fn admin(&self, permission: Permission, resource: &Resource) -> Result<Admin, TopicError> {
        self.check(permission, resource).map(|()| Admin::new(self.core.clone()))
    }

    /// Gives access to a persistent topic, which need not exist.
    #[must_use]
    pub fn topic(&self, name: &TopicName) -> Topic {
        Topic { session: self.clone(), name: name.clone() }
    }

    /// The persistent topics of a namespace, sorted and without their partitions.
    pub async fn base_topics(&self, namespace: &NamespaceName) -> Result<Vec<TopicName>, GatewayError> {
        let names = self.topics(namespace, DomainMode::Persistent).await?.map_err(|error| match error {
            NamespaceError::NamespaceNotFound(_) => GatewayError::TopicNotFound(error.to_string()),
            _ => GatewayError::Unavailable(error.to_string()),
        })?;
        Ok(names.iter().map(TopicName::base).collect::<BTreeSet<_>>().into_iter().collect())
    }

    /// Finds the owner of a topic without loading it. Its bundle is assigned to a broker if it has no owner.
    pub async fn lookup(&self, name: &TopicName) -> Result<Owner, TopicError> {
        self.check_topic(TopicOperation::Lookup, name)?;
        let topics = &self.core.topics;
        let started = self.core.clock().mono();
        let owner =
            traced(span!("lookup", otel.kind = "server", topic = %name), topics.bundles.owner(name)).await;
        topics.context.metrics.lookups.record(&owner, self.core.clock().mono().saturating_sub(started));
        let (member, is_local) = match owner? {
            BundleOwner::Local(_) => (self.core.cluster.member().clone(), true),
            BundleOwner::Remote(member) => (member, false),
        };
        Ok(Owner { tls: self.core.cluster.tls_urls(&member).await?, member, is_local })
    }

    /// The number of partitions, or 0 for a non-partitioned topic. With `may_create`, auto-creation applies.
    pub async fn partitions(&self, name: &TopicName, may_create: bool) -> Result<u32, TopicError> {
        // Clients keep the answer "not partitioned" for as long as they run.
        if self.core.catalog().partition_count(name).is_none() && self.core.topics.get(name).is_none() {
            self.check_topic(TopicOperation::Lookup, name)?;
            Box::pin(self.core.catalog().catch_up(name)).await;
        }
        self.cached_partitions(name, may_create).await
    }

    /// Like [`Self::partitions`], but it may miss a partitioned topic that another broker has just created.
    pub async fn cached_partitions(&self, name: &TopicName, may_create: bool) -> Result<u32, TopicError> {
        self.check_topic(TopicOperation::Lookup, name)?;
        let may_create = may_create && self.may_auto_create(name);
        let count = self.core.topics.bundles.namespaces.partition_metadata(name, may_create).await;
        count.map_err(|error| TopicError::namespace(name, error))
    }

    /// Whether the principal may create a topic by using it. The namespace's policy must allow that too.
    #[must_use]
    pub fn may_auto_create(&self, name: &TopicName) -> bool {
        self.allows(Permission::Topic(TopicOperation::AutoCreate), &Resource::Topic(name.clone()))
    }

    async fn open_or_auto_create(&self, name: &TopicName) -> Result<TopicHandle, TopicError> {
        // A partition exists before its first use.
        let is_partition =
            name.partition_index().is_some() && self.core.catalog().partition_count(&name.base()).is_some();
        if is_partition || self.may_auto_create(name) {
            self.core.topics.open_or_auto_create(name).await
        } else {
            self.core.topics.open(name, false).await
        }
    }

    /// Lists the topics of a namespace. The outer error is a refused authorization, the inner a failed
    /// listing.
    pub fn topics<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        mode: DomainMode,
    ) -> BoxFuture<'a, Result<Result<Vec<TopicName>, NamespaceError>, TopicError>> {
        Box::pin(async move {
            self.check_listing(namespace)?;
            let topics = self.core.topics.bundles.namespaces.topics(namespace, mode).await;
            Ok(topics.map(|topics| topics.into_iter().filter(is_listed).collect()))
        })
    }

    /// Watches the persistent topics of a namespace that match a pattern. The namespace need not exist yet.
    pub fn watch_topics<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        pattern: String,
    ) -> BoxFuture<'a, Result<TopicListWatcher, TopicError>> {
        Box::pin(async move {
            self.check_listing(namespace)?;
            self.core.topic_lists.watch(namespace, pattern).await.map_err(|error| match error {
                WatchError::Metadata(error) => TopicError::metadata(&error),
                WatchError::Stopped(_) => TopicError::NotReady,
                WatchError::Pattern(_) | WatchError::TooSlow => TopicError::NotAllowed(error.to_string()),
            })
        })
    }

    /// Checks that the topics of a namespace may be listed. Call this again before each update of a watcher.
    pub fn check_listing(&self, namespace: &NamespaceName) -> Result<(), TopicError> {
        self.check(
            Permission::Namespace(NamespaceOperation::GetTopics),
            &Resource::Namespace(namespace.clone()),
        )
    }

    /// Reads a version of a topic's schema, or the latest. The outer error is a refused authorization, the
    /// inner a failure of the schema registry.
    pub fn schema<'a>(
        &'a self,
        name: &'a TopicName,
        version: Option<SchemaVersion>,
    ) -> BoxFuture<'a, Result<Result<Option<StoredSchema>, SchemaError>, TopicError>> {
        Box::pin(async move {
            self.check_topic(TopicOperation::Lookup, name)?;
            Ok(match version {
                Some(version) => self.core.schemas.get(&name.base(), version).await,
                None => schemas::latest(&self.core, &name.base()).await,
            })
        })
    }

    /// Shows a topic's values as JSON, for a client that may read them.
    #[must_use]
    pub fn value_decoder(&self, name: &TopicName) -> geminga_broker_schema::ValueDecoder {
        geminga_broker_schema::ValueDecoder::new(schemas::history(&self.core, name))
    }

    /// Registers an additional schema for producers of an existing topic and returns its version. Raw bytes
    /// have no schema and get no version.
    pub fn register_schema<'a>(
        &'a self,
        name: &'a TopicName,
        schema: &'a SchemaData,
    ) -> BoxFuture<'a, Result<Option<SchemaVersion>, TopicError>> {
        Box::pin(async move {
            self.check_topic(TopicOperation::Produce, name)?;
            self.core.topics.open(name, false).await?;
            if schema.schema_type == SchemaType::NONE {
                return Ok(None);
            }
            schemas::for_producer(&self.core, name, Some(schema)).await
        })
    }

    /// Adds a producer to a topic, which is created if its namespace allows auto-creation.
    pub fn producer<'a>(
        &'a self,
        name: &'a TopicName,
        mut spec: ProducerSpec,
        schema: Option<&'a SchemaData>,
    ) -> BoxFuture<'a, Result<Producer, TopicError>> {
        Box::pin(async move {
            self.check_producer(name, &spec.name)?;
            let is_replicator = is_replicator(&spec.name);
            if is_replicator {
                // Each copy is still checked if the namespace requires encryption.
                spec.encrypted = true;
            }
            if let Some(subscription) = &spec.initial_subscription {
                self.check_subscription(TopicOperation::Subscribe, name, subscription)?;
            }
            // Check the disk-full backoff before loading the topic: the backoff exists to prevent repeated loads.
            let context = &self.core.topics.context;
            let backoff =
                context.disk_full.lock().remaining(name, context.clock.mono(), &*self.core.is_disk_full);
            if let Some(remaining) = backoff {
                return Err(TopicError::DiskFull(remaining));
            }
            spec.client = context.quotas.admit(name.namespace().tenant(), &spec.client).await?;
            let topic = self.open_or_auto_create(name).await?;
            let schema_version = match schema {
                // A replicator registers the schemas of its messages one by one.
                None if is_replicator => None,
                schema => schemas::for_producer(&self.core, name, schema).await?,
            };
            let rates = topic.publish_rates();
            let admitted = self.attach(&*spec.client, || topic.add_producer(spec.clone())).await?;
            let budget = context.quotas.budget_of(name.namespace().tenant());
            let admitted = admitted.ok_or(TopicError::ProducerBusy(spec.name))?;
            Ok(Producer::new(topic, admitted, schema_version, budget, rates.await?))
        })
    }

    /// Adds a consumer to a subscription, which is created if the topic's policies allow that.
    pub fn subscribe<'a>(
        &'a self,
        name: &'a TopicName,
        mut spec: ConsumerSpec,
        options: &'a SubscribeOptions,
    ) -> BoxFuture<'a, Result<Consumer, TopicError>> {
        Box::pin(async move {
            self.check_subscription(TopicOperation::Consume, name, &spec.subscription)?;
            let topics = &self.core.topics;
            spec.client = topics.context.quotas.admit(name.namespace().tenant(), &spec.client).await?;
            // Pattern consumers do not create topics, but a partition exists before its first use.
            let topic = if options.create_topic || name.partition_index().is_some() {
                self.open_or_auto_create(name).await?
            } else {
                topics.open(name, false).await?
            };
            // Producers may already use this partition, and the subscription may exist on the older ones.
            if spec.durable && self.core.catalog().awaits_subscriptions(name) {
                spec.initial = InitialPosition::Earliest;
            }
            if let Some(schema) = &options.schema {
                schemas::for_consumer(&self.core, &topic, schema).await?;
            }
            let key = self.attach(&*spec.client, || topic.subscribe(spec.clone())).await?;
            Ok(Consumer::new(topic, spec.subscription, key.ok_or(TopicError::EXCLUSIVE_CONSUMER)?))
        })
    }

    /// Adds a producer or consumer by calling `attempt`. If another client holds the producer name or
    /// exclusive subscription, probes that client and retries once if it is dead. Returns `None` if it is
    /// still held.
    async fn attach<T, F: Future<Output = Result<Attach<T>, TopicError>>>(
        &self,
        client: &dyn Client,
        attempt: impl Fn() -> F,
    ) -> Result<Option<T>, TopicError> {
        let holder = match attempt().await? {
            Attach::Done(attached) => return Ok(Some(attached)),
            Attach::HeldBy(holder) => holder,
        };
        if holder.id() == client.id() || holder.probe(self.core.config().liveness_timeout()).await {
            return Ok(None);
        }
        Ok(match attempt().await? {
            Attach::Done(attached) => Some(attached),
            Attach::HeldBy(_) => None,
        })
    }
}
