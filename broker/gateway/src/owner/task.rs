//! The task of one subscription on one partition. It keeps the subscription's work queue open while links use it, and
//! passes their requests to it in batches.

use super::engine::{self, Answer};
use super::input::{Input, Link};
use crate::error::{GatewayError, Result};
use crate::link::{Consume, Creation, LeaseRequest, Notice, Open, Request, Response};
use crate::types::SubscribeOptions;
use geminga_broker_queue::EARLIER_HOLDER;
use geminga_broker_rules::filter::Filter;
use geminga_broker_rules::format::NATIVE;
use geminga_broker_rules::{Client, TopicError};
use geminga_broker_topic::{ConsumerConfig, QueueEvent, Sharing, SubscriptionHandle, TopicHandle, WorkQueue};
use geminga_common::ids::Position;
use geminga_common::mailbox::{Inbox, Mailbox};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Without requests and standing links, the task ends after one or two of these intervals.
const IDLE_INTERVAL: Duration = Duration::from_secs(15);
/// A poll with another FIFO setting restarts a task of this age. Links that disagree thus still make progress.
const MODE_AGE_MIN: Duration = Duration::from_secs(2);
/// A link that has polled within this time keeps other links from changing the filter. It exceeds the longest wait.
const FILTER_USE: Duration = Duration::from_secs(30);

pub(super) struct Task {
    subscription: SubscriptionHandle,
    partition: u32,
    inputs: Mailbox<Input>,
    options: SubscribeOptions,
    queue: WorkQueue,
    links: BTreeMap<u64, Link>,
    /// The queue has an outdated list of their clients.
    links_changed: bool,
    requests: Vec<(u64, LeaseRequest, Answer)>,
    /// The latest poll's filter, with its text.
    filter: Option<(String, Arc<Filter>)>,
    /// The links whose latest poll had that filter, and when it arrived.
    filter_users: BTreeMap<u64, Instant>,
    /// Where a non-durable subscription would continue after a move.
    position: Position,
    started_at: Instant,
    is_used: bool,
}

impl Task {
    pub(super) async fn open(
        topic: &TopicHandle,
        client: Arc<dyn Client>,
        open: &Open,
        Consume { options, resume_at, is_standing }: &Consume,
        inputs: Mailbox<Input>,
    ) -> Result<Self> {
        let SubscribeOptions { name, durable: is_durable, fifo: is_fifo, start } = options.clone();
        let position = resume_at.unwrap_or(topic.position_of(start).await?);
        let subscription = topic.subscription(name);
        if is_durable && open.creation != Creation::Never {
            subscription.create(start, true).await?;
        }
        let events = inputs.clone();
        let config = ConsumerConfig {
            fifo: is_fifo,
            sharing: Some(Sharing { client, start: (!is_durable).then_some(position) }),
            ..ConsumerConfig::new(NATIVE, move |event| events.put(Input::Queue(event)))
        };
        let queue = subscription.consume(config).await?;
        if *is_standing {
            queue.run(|work| engine::shorten(work, EARLIER_HOLDER));
        }
        topic.claim().await?;
        let options = options.clone();
        Ok(Self {
            subscription,
            partition: open.partition,
            inputs,
            options,
            queue,
            links: Default::default(),
            links_changed: false,
            requests: Default::default(),
            filter: Default::default(),
            position,
            filter_users: BTreeMap::new(),
            started_at: Instant::now(),
            is_used: true,
        })
    }

    pub(super) async fn run(mut self, inbox: &Inbox<Input>) {
        if let Err(error) = self.serve(inbox).await {
            tracing::debug!(subscription = ?self.options.name, %error, "the leases of a subscription have ended");
            self.links.values().for_each(|link| link.outlet.fail(error.clone()));
        }
    }

    async fn serve(&mut self, inbox: &Inbox<Input>) -> Result<()> {
        let mut inputs = Vec::new();
        let mut timer = std::pin::pin!(sleep(IDLE_INTERVAL));
        loop {
            tokio::select! {
                biased;
                () = inbox.take(&mut inputs) => {}
                () = &mut timer => {
                    timer.set(sleep(IDLE_INTERVAL));
                    let is_used = std::mem::take(&mut self.is_used) || self.links.values().any(|it| it.consume.is_standing);
                    if !is_used && self.queue.stats().await?.polls == 0 {
                        return Ok(());
                    }
                }
            }
            for input in inputs.drain(..) {
                self.handle(input).await?;
            }
            self.flush();
            // A new queue would read the leased and deferred messages again.
            if self.links.is_empty() && (self.queue.stats().await?.wake_ms.is_none() || !self.options.durable)
            {
                return Ok(());
            }
            tokio::task::consume_budget().await;
        }
    }

    fn flush(&mut self) {
        let requests = std::mem::take(&mut self.requests);
        let inputs = self.inputs.clone();
        let clients = std::mem::take(&mut self.links_changed)
            .then(|| self.links.values().map(|link| link.client.clone()).collect());
        self.queue.run(move |work| {
            if let Some(clients) = clients {
                work.clients = clients;
            }
            requests
                .into_iter()
                .for_each(|(link, request, answer)| engine::apply(work, link, request, answer, &inputs));
        });
    }

    async fn handle(&mut self, input: Input) -> Result<()> {
        match input {
            Input::Attach(_, link) if link.consume.options.durable != self.options.durable => {
                link.outlet
                    .fail(GatewayError::Refused("the subscription exists with another durability".into()));
            }
            Input::Attach(id, link) => {
                (link.outlet.notices)(Notice::ResumeAt(self.position));
                self.links.insert(id, link);
                self.links_changed = true;
            }
            Input::Detach(id) => {
                self.filter_users.remove(&id);
                let is_standing = self.links.remove(&id).is_some_and(|link| link.consume.is_standing);
                self.links_changed = true;
                self.flush();
                self.queue.run(move |work| engine::detach(work, id, is_standing));
            }
            Input::Command(link, (id, Request::Lease(request))) => self.request(link, id, request)?,
            Input::Command(link, (id, _)) => {
                self.links.get(&link).into_iter().for_each(|link| link.outlet.answer(id, Ok(Response::Done)));
            }
            Input::Queue(QueueEvent::Reached(position)) if position == self.position => {}
            Input::Queue(QueueEvent::Reached(position)) => {
                self.position = position;
                self.links.values().for_each(|link| (link.outlet.notices)(Notice::ResumeAt(position)));
            }
            Input::Queue(QueueEvent::DeadLetters(_)) => unreachable!("dead-lettering is off"),
            Input::Queue(QueueEvent::Closed) => {
                // The status distinguishes a deletion from a move or a seek.
                self.subscription.status().await?;
                return Err(GatewayError::not_ready());
            }
        }
        Ok(())
    }

    fn request(&mut self, link: u64, id: u64, request: LeaseRequest) -> Result<()> {
        let Some(Link { outlet, consume, .. }) = self.links.get(&link) else { return Ok(()) };
        let mut answer = Answer {
            outlet: outlet.clone(),
            id,
            partition: self.partition,
            is_awaited: !consume.is_standing,
            filter: None,
            deliveries: Vec::new(),
        };
        self.is_used = true;
        if let LeaseRequest::Poll(poll) = &request {
            let may_restart = || self.started_at.elapsed() >= MODE_AGE_MIN || self.links.len() == 1;
            if consume.options.fifo != self.options.fifo && may_restart() {
                return Err(GatewayError::not_ready());
            }
            if self.filter.as_ref().map(|(text, _)| text) != poll.filter.as_ref() {
                self.filter_users.retain(|user, polled| *user != link && polled.elapsed() < FILTER_USE);
                match poll.filter.as_deref().map(Filter::parse).transpose() {
                    // What a filter rejects is acknowledged, so the other consumers would lose their messages.
                    Ok(_) if !self.filter_users.is_empty() => {
                        let current = self.filter.as_ref().map_or("*", |(text, _)| text);
                        let text = format!(
                            "other consumers of the group use the filter {current:?}. Use the same one, or stop them"
                        );
                        outlet.answer(id, Err(GatewayError::Refused(text)));
                        return Ok(());
                    }
                    Ok(parsed) => self.filter = poll.filter.clone().zip(parsed.map(Arc::new)),
                    Err(error) => {
                        outlet.answer(id, Err(TopicError::InvalidFilter(error).into()));
                        return Ok(());
                    }
                }
            }
            self.filter_users.insert(link, Instant::now());
            answer.filter = self.filter.as_ref().map(|(_, filter)| filter.clone());
        }
        self.requests.push((link, request, answer));
        Ok(())
    }
}
