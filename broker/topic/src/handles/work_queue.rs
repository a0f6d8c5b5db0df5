//! The handle of a work queue.

use crate::consumer_config::{ConsumerConfig, Sharing};
use crate::handle::TopicHandle;
use crate::message::Message as TopicMessage;
use crate::request::{Attach, ConsumerRequest, ConsumerSpec, SeekTarget};
use crate::subscriptions::attach;
use crate::subscriptions::reserved_names::not_found;
use crate::subscriptions::subscription::queue::Work;
use crate::subscriptions::subscription::queue_decoder::{Decoder, Loader};
use crate::subscriptions::work::address::Address;
use crate::subscriptions::work::close_matching;
use geminga_broker_catalog::reserved::LEASE_CONSUMER;
use geminga_broker_dispatch::{ConsumerKey, SubscriptionType};
use geminga_broker_queue::{Feedback, Stats};
use geminga_broker_rules::{Reply, TopicError};
use geminga_common::names::SubscriptionName;
use std::sync::Arc;

/// A work queue on a subscription. Requests take effect in the order of the calls. Dropping the handle closes the queue,
/// which keeps its attempts and deadlines.
pub struct WorkQueue {
    topic: TopicHandle,
    address: Address,
    consumer: Option<ConsumerKey>,
}

impl WorkQueue {
    /// The subscription must exist, unless the queue shares a non-durable one.
    pub(super) async fn open(
        topic: &TopicHandle,
        name: SubscriptionName,
        config: ConsumerConfig,
    ) -> Result<Self, TopicError> {
        let consumer = match &config.sharing {
            Some(sharing) => Some(join_dispatcher(topic, &name, sharing, config.fifo).await?),
            None => None,
        };
        let address = Address { resume: topic.resume(TopicMessage::Subscriptions), name: Arc::new(name) };
        let name = address.name.clone();
        let this = Self { topic: topic.clone(), address, consumer };
        let handle = topic.clone();
        let opened = topic.with_subscriptions(move |subs, topic, reply| {
            let Some(sub) = subs.by_name.get_mut(&*name).filter(|sub| sub.work.is_none() && !sub.fenced)
            else {
                return;
            };
            if consumer.is_none() && !sub.consumers.is_empty() {
                let text = format!("subscription {name} has consumers of another protocol");
                return reply.send(Err(TopicError::Precondition(text)));
            }
            let decoder = Decoder {
                format: config.format,
                is_fifo: config.fifo,
                assembler: handle.assembler(topic.context.clone()),
            };
            let loader = Loader { decoder: Arc::new(decoder), name, job: None, progress: None };
            sub.work = Some(Box::new(Work::new(sub, topic, consumer, config, loader)));
            if !sub.is_durable() {
                subs.ephemeral.get_or_insert_default().queues.insert(sub.name.clone());
            }
            reply.send(Ok(()));
        });
        opened.await.map(|()| this)
    }

    /// Runs a request on the topic's task. Messages are delivered afterwards, in the same turn.
    pub fn run(&self, request: impl FnOnce(&mut Work) + Send + 'static) {
        self.address.run(request);
    }

    /// Passes credits and settlements to the engine.
    pub fn apply(&self, batch: Vec<Feedback>) {
        self.run(|work| batch.into_iter().for_each(|feedback| work.queue.apply(feedback)));
    }

    /// Like [`Self::run`], with an answer.
    pub async fn ask<T: Send + 'static>(
        &self,
        request: impl FnOnce(&mut Work, Reply<T>) + Send + 'static,
    ) -> Result<T, TopicError> {
        let (reply, answer) = Reply::channel();
        self.run(|work| request(work, reply));
        answer.await
    }

    /// The counts once the queue has delivered and dropped what it can.
    pub async fn stats(&self) -> Result<Stats, TopicError> {
        self.ask(|work, reply| work.inquiries.push(reply)).await
    }

    /// Acknowledges the ready messages, and completes when that is durable.
    pub async fn purge(&self) -> Result<(), TopicError> {
        self.run(|work| work.is_purging = true);
        self.stats().await?;
        self.ask(Work::when_stored).await
    }
}

impl Drop for WorkQueue {
    fn drop(&mut self) {
        let address = self.address.clone();
        self.address.resume.run(move |subs, topic| {
            if address.find(subs).is_some() && !topic.closing {
                close_matching(subs, topic, |sub| sub.name == *address.name);
            }
        });
        self.consumer
            .into_iter()
            .for_each(|key| self.topic.consumer_request(key, ConsumerRequest::Close(None)));
    }
}

async fn join_dispatcher(
    topic: &TopicHandle,
    name: &SubscriptionName,
    sharing: &Sharing,
    is_fifo: bool,
) -> Result<ConsumerKey, TopicError> {
    let spec = ConsumerSpec {
        name: LEASE_CONSUMER.to_owned(),
        kind: if is_fifo { SubscriptionType::KeyShared } else { SubscriptionType::Shared },
        durable: sharing.start.is_none(),
        start: sharing.start.map(|at| SeekTarget::Entry(at, Vec::new())),
        ..ConsumerSpec::without_sink(sharing.client.clone(), name.clone())
    };
    let attached = topic.with_subscriptions(|subs, topic, reply| match subs.get(&spec.subscription) {
        None if spec.durable => reply.send(Err(not_found(&spec.subscription))),
        _ => attach::subscribe(subs, topic, Box::new(spec), reply),
    });
    match attached.await? {
        Attach::Done(key) => Ok(key),
        Attach::HeldBy(_) => Err(TopicError::EXCLUSIVE_CONSUMER),
    }
}
