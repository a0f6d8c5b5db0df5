//! The only way into the core, for protocols, the HTTP API and internal clients alike.

mod admin;
mod producer_consumer;
mod schemas;
#[cfg(test)]
mod tests;

pub use admin::Admin;
pub use producer_consumer::{Consumer, Producer};

use crate::auth::{NamespaceOperation, Permission, Principal, Resource, TopicOperation};
use crate::core::Core;
use crate::error::TopicError;
use crate::namespace::ownership::{BundleOwner, Member};
use crate::namespace::{DomainMode, NamespaceError};
use crate::schema::{SchemaData, SchemaError, SchemaType, SchemaVersion, StoredSchema};
use crate::topic::{Attach, Client, ConsumerSpec, ProducerSpec, SeekTarget};
use geminga_common::names::{NamespaceName, TopicName};
use std::sync::Arc;

/// The broker that serves a topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Owner {
    /// The owning broker's id and addresses.
    pub member: Member,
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
/// Every method first asks the [`crate::auth::Authorizer`], and fails with [`TopicError::Forbidden`] if that refuses.
#[derive(Clone)]
pub struct Session {
    core: Arc<Core>,
    principal: Principal,
}

impl Session {
    /// Opens a session. The caller is responsible for having authenticated the principal.
    #[must_use]
    pub fn new(core: Arc<Core>, principal: Principal) -> Self {
        Self { core, principal }
    }

    fn check(&self, permission: Permission, resource: &Resource) -> Result<(), TopicError> {
        self.core.authorizer.check(&self.principal, permission, resource).map_err(TopicError::Forbidden)
    }

    fn check_topic(&self, operation: TopicOperation, name: &TopicName) -> Result<(), TopicError> {
        self.check(Permission::Topic(operation), &Resource::Topic(name.clone()))
    }

    /// Returns the administrative interface, for one operation that needs this permission on this resource.
    pub fn admin(&self, permission: Permission, resource: &Resource) -> Result<Admin, TopicError> {
        self.check(permission, resource).map(|()| Admin::new(self.core.clone()))
    }

    /// Finds the owner of a topic without loading it. This broker becomes the owner if there is none.
    pub async fn lookup(&self, name: &TopicName) -> Result<Owner, TopicError> {
        self.check_topic(TopicOperation::Lookup, name)?;
        Ok(match self.core.topics.bundles.owner(name).await? {
            BundleOwner::Local(_) => Owner { member: self.core.cluster.member().clone(), is_local: true },
            BundleOwner::Remote(member) => Owner { member, is_local: false },
        })
    }

    /// The number of partitions, or 0 for a non-partitioned topic. With `may_create`, auto-creation applies.
    pub async fn partitions(&self, name: &TopicName, may_create: bool) -> Result<u32, TopicError> {
        self.check_topic(TopicOperation::Lookup, name)?;
        let count = self.core.topics.bundles.namespaces.partition_metadata(name, may_create).await;
        count.map_err(|error| TopicError::namespace(name, error))
    }

    /// Lists the topics of a namespace. The outer error is a refused authorization, the inner a failed
    /// listing.
    pub async fn topics(
        &self,
        namespace: &NamespaceName,
        mode: DomainMode,
    ) -> Result<Result<Vec<TopicName>, NamespaceError>, TopicError> {
        self.check(
            Permission::Namespace(NamespaceOperation::GetTopics),
            &Resource::Namespace(namespace.clone()),
        )?;
        Ok(self.core.topics.bundles.namespaces.topics(namespace, mode).await)
    }

    /// Reads a version of a topic's schema, or the latest. The outer error is a refused authorization, the
    /// inner a failure of the schema registry.
    pub async fn schema(
        &self,
        name: &TopicName,
        version: Option<SchemaVersion>,
    ) -> Result<Result<Option<StoredSchema>, SchemaError>, TopicError> {
        self.check_topic(TopicOperation::Lookup, name)?;
        Ok(match version {
            Some(version) => self.core.schemas.get(&name.base(), version).await,
            None => self.core.schemas.latest(&name.base()).await,
        })
    }

    /// Registers an additional schema for producers of an existing topic and returns its version. Raw bytes
    /// have no schema and get no version.
    pub async fn register_schema(
        &self,
        name: &TopicName,
        schema: &SchemaData,
    ) -> Result<Option<SchemaVersion>, TopicError> {
        self.check_topic(TopicOperation::Produce, name)?;
        self.core.topics.open(name, false).await?;
        if schema.schema_type == SchemaType::NONE {
            return Ok(None);
        }
        schemas::for_producer(&self.core, name, Some(schema)).await
    }

    /// Adds a producer to a topic, which is created if its namespace allows auto-creation.
    pub async fn producer(
        &self,
        name: &TopicName,
        mut spec: ProducerSpec,
        schema: Option<&SchemaData>,
    ) -> Result<Producer, TopicError> {
        self.check_topic(TopicOperation::Produce, name)?;
        if spec.initial_subscription.is_some() {
            self.check_topic(TopicOperation::Subscribe, name)?;
        }
        // Check the disk-full backoff before loading the topic: the backoff exists to prevent repeated loads.
        let context = &self.core.topics.context;
        let backoff =
            context.disk_full.lock().remaining(name, context.clock.mono(), &*self.core.is_disk_full);
        if let Some(remaining) = backoff {
            return Err(TopicError::DiskFull(remaining));
        }
        spec.client = context.quotas.admit(name.namespace().tenant(), &spec.client)?;
        let topic = self.core.topics.open_or_auto_create(name).await?;
        let schema_version = schemas::for_producer(&self.core, name, schema).await?;
        let admitted = self.attach(&*spec.client, || topic.add_producer(spec.clone())).await?;
        let budget = context.quotas.budget_of(name.namespace().tenant());
        Ok(Producer::new(topic, admitted.ok_or(TopicError::ProducerBusy(spec.name))?, schema_version, budget))
    }

    /// Adds a consumer to a subscription, which is created if the topic's policies allow that.
    pub async fn subscribe(
        &self,
        name: &TopicName,
        mut spec: ConsumerSpec,
        options: &SubscribeOptions,
    ) -> Result<Consumer, TopicError> {
        self.check_topic(TopicOperation::Consume, name)?;
        let topics = &self.core.topics;
        spec.client = topics.context.quotas.admit(name.namespace().tenant(), &spec.client)?;
        let topic = if options.create_topic {
            topics.open_or_auto_create(name).await?
        } else {
            topics.open(name, false).await?
        };
        if let Some(schema) = &options.schema {
            schemas::for_consumer(&self.core, &topic, schema).await?;
        }
        let key = self.attach(&*spec.client, || topic.subscribe(spec.clone())).await?;
        Ok(Consumer::new(topic, spec.subscription, key.ok_or(TopicError::EXCLUSIVE_CONSUMER)?))
    }

    /// Reads an existing topic from `start` on, through a subscription that ends with its consumer.
    pub async fn reader(
        &self,
        name: &TopicName,
        spec: ConsumerSpec,
        start: SeekTarget,
    ) -> Result<Consumer, TopicError> {
        let spec = ConsumerSpec { durable: false, start: Some(start), ..spec };
        self.subscribe(name, spec, &SubscribeOptions::default()).await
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
