//! The entry point: opens publishers and subscriptions, and administers topics.

use super::channel::Call;
use super::consumer::Consumer;
use super::partitions::{Access, Handle, Partitions};
use super::publisher::Publisher;
use super::reader::Reader;
use super::receiver::Receiver;
use crate::error::{GatewayError, Result};
use crate::link::{AdminCall, Consume, Creation, Open, Origin, Request, Response, Role};
use crate::session::{Admin, Session};
use crate::types::{SubscribeOptions, TopicStats};
use futures::{FutureExt as _, StreamExt as _};
use geminga_broker_auth::{NamespaceOperation, Permission, Resource, TopicOperation};
use geminga_broker_catalog::{InactiveDeleteMode, InactiveTopicPolicies};
use geminga_broker_rules::quota::Arrival;
use geminga_broker_rules::{Client, TopicError};
use geminga_broker_topic::properties::{PAUSE_DELAY, Properties, is_paused, set_paused, topic_properties};
use geminga_broker_topic::{Start, UNCLAIMED_SUBSCRIPTION};
use geminga_common::ids::Position;
use geminga_common::names::{SubscriptionName, TopicName};
use std::sync::Arc;
use std::time::Duration;

/// The most partitions that an administrative request reaches at a time.
const CALLS_MAX: usize = 16;
/// How long an ephemeral topic outlasts its last client and subscription.
const EPHEMERAL_SECONDS: i32 = 5;

/// A plain or partitioned topic. Every method checks the session's permission. Cheap to clone.
#[derive(Clone)]
pub struct Topic {
    pub(crate) session: Session,
    pub(crate) name: TopicName,
}

impl Topic {
    fn authorize(
        &self,
        operation: TopicOperation,
        subscription: Option<&SubscriptionName>,
    ) -> Result<Access> {
        let resource = match subscription {
            Some(subscription) => Resource::Subscription(self.name.clone(), subscription.clone()),
            None => Resource::Topic(self.name.clone()),
        };
        let access = Access { session: self.session.clone(), operation, resource };
        access.check().map(|()| access)
    }

    fn admin(&self, operation: TopicOperation) -> Result<Admin> {
        Ok(self.session.admin(Permission::Topic(operation), &Resource::Topic(self.name.clone()))?)
    }

    /// The number of partitions, or 0 for a plain topic. With `may_create`, auto-creation applies.
    pub async fn partitions(&self, may_create: bool) -> Result<u32> {
        if !self.name.is_persistent() {
            return Err(GatewayError::Refused(format!("topic {} is not persistent", self.name)));
        }
        Ok(self.session.partitions(&self.name, may_create).boxed().await?)
    }

    async fn handle(&self, client: &Arc<dyn Client>, access: Access, role: Role) -> Result<Handle> {
        let _admission = self.session.admit(self.name.tenant(), client).boxed().await?;
        let origin = Origin { address: client.address().to_owned(), version: client.version().to_owned() };
        let creation = if matches!(role, Role::Read(_)) { Creation::Never } else { Creation::ByPolicy };
        let count = self.partitions(creation != Creation::Never).await?;
        let open = Open { topic: self.name.clone(), partition: 0, origin, creation, role };
        let partitions = Partitions::new(self.session.clone(), open, count).into();
        Ok(Handle { access, partitions, _admission })
    }

    /// Opens a publisher. With `keeps_unclaimed`, a topic without subscriptions keeps the messages for its first.
    pub async fn publisher(&self, client: &Arc<dyn Client>, keeps_unclaimed: bool) -> Result<Publisher> {
        self.publisher_for(Arrival::New, client, keeps_unclaimed).await
    }

    /// Like [`Self::publisher`], also for messages that are moved within the tenant.
    pub async fn publisher_for(
        &self,
        arrival: Arrival,
        client: &Arc<dyn Client>,
        keeps_unclaimed: bool,
    ) -> Result<Publisher> {
        let access = self.authorize(TopicOperation::Produce, None)?;
        let role = Role::Publish { keeps_unclaimed, is_mover: arrival == Arrival::Moved };
        self.handle(client, access, role).await.map(Publisher::new)
    }

    /// Opens a reader of an existing topic.
    pub async fn reader(
        &self,
        client: &Arc<dyn Client>,
        subscription: Option<SubscriptionName>,
    ) -> Result<Reader> {
        let operation =
            if subscription.is_some() { TopicOperation::Consume } else { TopicOperation::GetStats };
        let access = self.authorize(operation, subscription.as_ref())?;
        self.handle(client, access, Role::Read(subscription)).await.map(Reader)
    }

    async fn subscribe(
        &self,
        client: &Arc<dyn Client>,
        options: SubscribeOptions,
        is_standing: bool,
    ) -> Result<Consumer> {
        let access = self.authorize(TopicOperation::Consume, Some(&options.name))?;
        let role = Role::Consume(Consume { options, is_standing, resume_at: None });
        let subscription = Consumer(self.handle(client, access, role).await?);
        subscription.ping().await.map(|()| subscription)
    }

    /// Opens a subscription for long polls. The topic and the subscription are created if the policies allow that.
    pub async fn consumer(&self, client: &Arc<dyn Client>, options: SubscribeOptions) -> Result<Consumer> {
        let is_standing = !options.durable;
        self.subscribe(client, options, is_standing).await
    }

    /// Like [`Self::consumer`], as a stream that ends when the subscription is deleted.
    pub async fn receiver(
        &self,
        client: &Arc<dyn Client>,
        options: SubscribeOptions,
        lease: Duration,
    ) -> Result<Receiver> {
        Ok(Receiver::new(self.subscribe(client, options, true).await?, lease))
    }

    fn call(&self, partition: u32, count: u32, creation: Creation, request: Request) -> Call {
        let topic = self.name.clone();
        let origin = Origin::default();
        let open = Open { topic, partition, origin, creation, role: Role::Administer };
        Partitions::new(self.session.clone(), open, count).get(partition).channel.call(request)
    }

    /// Calls every partition. A subscription counts as missing only if no partition has it.
    async fn call_all(&self, call: AdminCall) -> Result<Vec<Response>> {
        let count = self.partitions(false).await?;
        let call = |index| self.call(index, count, Creation::Never, Request::Admin(call.clone()));
        let mut answers: Vec<_> =
            futures::stream::iter(0..count.max(1)).map(call).buffered(CALLS_MAX).collect().await;
        let is_found =
            |answer: &Result<Response>| !matches!(answer, Err(GatewayError::SubscriptionNotFound(_)));
        if answers.iter().any(is_found) {
            answers.retain(is_found);
        }
        answers.into_iter().collect()
    }

    /// Creates the topic unless it exists. Without auto-creation, that needs the permission to create topics.
    pub async fn create(&self) -> Result<()> {
        let (count, creation) = match self.partitions(true).await {
            Err(GatewayError::TopicNotFound(_)) => {
                let namespace = Resource::Namespace(self.name.namespace().clone());
                self.session.check(Permission::Namespace(NamespaceOperation::CreateTopic), &namespace)?;
                (0, Creation::Always)
            }
            count => (count?, Creation::ByPolicy),
        };
        self.call(0, count, creation, Request::Ping).await.map(drop)
    }

    /// Has the topic deleted once it has no client and no subscription, unless it has its own policy for that.
    pub async fn make_ephemeral(&self) -> Result<()> {
        let admin = self.admin(TopicOperation::Lookup)?;
        let namespaces = admin.namespaces();
        let update = namespaces.update_topic_record(&self.name, |record| {
            record.policies.inactive.get_or_insert(InactiveTopicPolicies {
                inactive_topic_delete_mode: Some(InactiveDeleteMode::DeleteWhenNoSubscriptions),
                max_inactive_duration_seconds: EPHEMERAL_SECONDS,
                delete_while_inactive: true,
            });
            Ok(())
        });
        if namespaces.topic_record(&self.name).is_none_or(|record| record.policies.inactive.is_none()) {
            update.boxed().await.map_err(|error| TopicError::namespace(&self.name, error))?;
        }
        Ok(())
    }

    /// The topic's properties, from the metadata cache.
    pub fn properties(&self) -> Result<Properties> {
        self.authorize(TopicOperation::GetMetadata, None)
            .map(|_| topic_properties(self.session.core.catalog(), &self.name))
    }

    async fn change_properties(
        &self,
        admin: &Admin,
        change: &(dyn Fn(&mut Properties) + Sync),
    ) -> Result<()> {
        let namespaces = admin.namespaces();
        let topic = self.name.base();
        let changed = if namespaces.partitioned(&topic).is_some() {
            namespaces.change_partitioned_properties(&topic, change).boxed()
        } else {
            let update = namespaces.update_topic_record(&topic, |record| {
                change(&mut record.properties);
                Ok(())
            });
            update.boxed()
        };
        Ok(changed.await.map_err(|error| TopicError::namespace(&topic, error))?)
    }

    /// Changes the properties of an existing topic.
    pub async fn update_properties(&self, change: &(dyn Fn(&mut Properties) + Sync)) -> Result<()> {
        self.change_properties(&self.admin(TopicOperation::UpdateMetadata)?, change).await
    }

    /// Sets a property of an existing topic unless it has a value. Any client of the topic may cause this.
    pub async fn default_property(&self, name: &str, value: &str) -> Result<()> {
        if self.properties()?.contains_key(name) {
            return Ok(());
        }
        let set = |all: &mut Properties| _ = all.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        self.change_properties(&self.admin(TopicOperation::Lookup)?, &set).await
    }

    /// The counters of the topic and its subscriptions.
    pub async fn stats(&self) -> Result<TopicStats> {
        self.authorize(TopicOperation::GetStats, None)?;
        let mut total = TopicStats { paused: is_paused(&self.properties()?), ..TopicStats::default() };
        for response in self.call_all(AdminCall::Stats).await? {
            if let Response::Stats(partition) = response {
                add(&mut total, partition);
            }
        }
        Ok(total)
    }

    /// Creates a durable subscription unless it exists.
    pub async fn create_subscription(&self, name: &SubscriptionName, start: Start) -> Result<()> {
        self.authorize(TopicOperation::Subscribe, Some(name))?;
        self.call_all(AdminCall::Create(name.clone(), start)).await.map(drop)
    }

    /// Deletes a subscription, even if it is in use.
    pub async fn delete_subscription(&self, name: &SubscriptionName) -> Result<()> {
        self.authorize(TopicOperation::Unsubscribe, Some(name))?;
        self.call_all(AdminCall::Delete(name.clone())).await.map(drop)
    }

    /// The properties of a subscription on the first partition; `None` if it or the topic does not exist.
    pub async fn subscription_properties(&self, name: &SubscriptionName) -> Result<Option<Properties>> {
        self.authorize(TopicOperation::Consume, Some(name))?;
        let count = self.session.core.catalog().partitioned(&self.name).map_or(0, |it| it.partitions);
        match self.call(0, count, Creation::Never, Request::Admin(AdminCall::Properties(name.clone()))).await
        {
            Ok(Response::Properties(properties)) => Ok(Some(properties)),
            Ok(_) | Err(GatewayError::SubscriptionNotFound(_) | GatewayError::TopicNotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Acknowledges all messages of a subscription, or with `None` those that wait for the first subscription.
    pub async fn empty(&self, name: Option<&SubscriptionName>) -> Result<()> {
        self.authorize(TopicOperation::Skip, name)?;
        match self.call_all(AdminCall::Empty(name.unwrap_or(&UNCLAIMED_SUBSCRIPTION).clone())).await {
            Err(GatewayError::SubscriptionNotFound(_)) if name.is_none() => {}
            result => drop(result?),
        }
        Ok(())
    }

    /// Stops or resumes leases on a subscription, or with `None` on the whole topic. The setting is stored.
    pub async fn set_paused(&self, name: Option<&SubscriptionName>, paused: bool) -> Result<()> {
        if let Some(name) = name {
            self.authorize(TopicOperation::Subscribe, Some(name))?;
            self.call_all(AdminCall::SetPaused(name.clone(), paused)).await?;
        } else {
            let admin = self.admin(TopicOperation::UpdateMetadata)?;
            self.partitions(false).await?;
            self.change_properties(&admin, &|it| set_paused(it, paused)).await?;
        }
        await_owners().await;
        Ok(())
    }

    /// Cancels a message for all present and later subscriptions, if it has the given property and is not yet due.
    /// Returns whether it did. It needs the permission to produce.
    pub async fn cancel_delayed(
        &self,
        partition: u32,
        position: Position,
        property: (&str, &str),
    ) -> Result<bool> {
        self.authorize(TopicOperation::Produce, None)?;
        let count = self.partitions(false).await?;
        if partition >= count.max(1) {
            return Ok(false);
        }
        let request =
            Request::Admin(AdminCall::CancelDelayed(position, (property.0.into(), property.1.into())));
        Ok(matches!(self.call(partition, count, Creation::Never, request).await?, Response::Cancelled(true)))
    }
}

/// Waits until no owner delivers by a status from before the call, with a margin for its metadata cache.
async fn await_owners() {
    tokio::time::sleep(PAUSE_DELAY * 3 / 2).await;
}

fn add(total: &mut TopicStats, partition: TopicStats) {
    total.messages += partition.messages;
    total.bytes += partition.bytes;
    total.unclaimed += partition.unclaimed;
    for (name, part) in partition.subscriptions {
        let sum = total.subscriptions.entry(name).or_default();
        sum.depth += part.depth;
        sum.in_flight += part.in_flight;
        sum.deferred += part.deferred;
        sum.messages += part.messages;
        sum.released += part.released;
        sum.expired += part.expired;
        sum.receivers = sum.receivers.max(part.receivers);
        sum.paused |= part.paused;
        sum.per_minute += part.per_minute;
    }
}
