//! Stores timed messages, and keeps a mover running on the owner of each timer topic that may have any.

use super::mover::DueMessages;
use super::record::{PROPERTY, Target, subscription, timer_topic};
use crate::message;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use geminga_broker_catalog::Retention;
use geminga_broker_gateway::{
    Core, GatewayError, Message, PublishOptions, Published, Publisher, Session, Start, Topic,
};
use geminga_broker_rpc::{Key, Kind, Opening, Router as _, retry};
use geminga_broker_rules::quota::Arrival;
use geminga_broker_rules::{Client, TopicError};
use geminga_common::ids::Position;
use geminga_common::log_limit::LogLimiter;
use geminga_common::names::NamespaceName;
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A writer wakes the mover before a write, unless it has done that within this time.
const WAKE_INTERVAL: Duration = Duration::from_secs(10);
/// A mover runs at least this long after it is woken, which outlasts the retries of a write.
const MOVER_IDLE: Duration = Duration::from_secs(60);
const WAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// How often a mover checks that its broker owns the topic, and the pause after its failure.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Changes are merged while this many requests are open.
const WAKES_MAX: usize = 1024;

/// Asks the owner of a namespace's timer topic to run its mover. The only notice confirms that.
#[derive(Serialize, Deserialize)]
struct Wake(NamespaceName);

impl Opening for Wake {
    const KIND: Kind = Kind::RocketMqTimers;
    type Command = ();
    type Notice = ();
}

/// A client's publisher to a timer topic, and when it last woke the mover, for each kind of [`Arrival`].
#[derive(Default)]
pub(crate) struct TimerWriter([tokio::sync::Mutex<Option<(Publisher, Instant)>>; 2]);

pub(crate) struct Timers {
    core: Arc<Core>,
    /// Represents the writers and movers in the stats.
    client: Arc<dyn Client>,
    /// The running movers, with the time at which each was last woken.
    movers: Mutex<HashMap<NamespaceName, Instant>>,
    log: LogLimiter,
}

impl Timers {
    pub(crate) fn start(core: &Arc<Core>) -> Arc<Self> {
        let client = core.client("broker", "rocketmq");
        let this = Arc::new(Self {
            core: core.clone(),
            client,
            movers: Default::default(),
            log: Default::default(),
        });
        core.rpc().serve_in_tasks(&this, |this, _, Wake(namespace), mut stream| async move {
            this.keep_running(namespace);
            stream.sender.send(());
            stream.ended().await;
        });
        let follower = this.clone();
        let stop = core.tasks().token();
        core.tasks().spawn("RocketMQ timer owners", OnFailure::Log, async move {
            stop.run_until_cancelled(follower.follow_owners()).await;
        });
        this
    }

    fn topic(&self, namespace: &NamespaceName) -> Topic {
        Session::internal(&self.core, namespace).topic(&timer_topic(namespace))
    }

    /// The topic's own policies show that from memory.
    fn exists(&self, namespace: &NamespaceName) -> bool {
        self.core.catalog().topic_record(&timer_topic(namespace)).is_some()
    }

    async fn create(&self, namespace: &NamespaceName) -> Result<(), GatewayError> {
        let topic = self.topic(namespace);
        let name = timer_topic(namespace);
        topic.create().await?;
        topic.create_subscription(&subscription(), Start::Earliest).await?;
        let update = self.core.catalog().update_topic_record(&name, |record| {
            record.policies.retention.get_or_insert(Retention { time_minutes: 0, size_mb: 0 });
            Ok(())
        });
        Ok(update.await.map_err(|error| TopicError::namespace(&name, error))?)
    }

    /// Completes when a message with a delivery time is durable.
    pub(crate) async fn store(
        &self,
        writer: &TimerWriter,
        arrival: Arrival,
        target: &Target,
        mut message: Message,
    ) -> Result<Published, GatewayError> {
        let namespace = target.topic.namespace();
        let mut slot = writer.0[arrival as usize].lock().await;
        let publisher = match &mut *slot {
            Some((publisher, woken_at)) if woken_at.elapsed() < WAKE_INTERVAL => publisher,
            slot => {
                if !self.exists(namespace) {
                    Box::pin(self.create(namespace)).await?;
                }
                let now = Instant::now();
                timeout(WAKE_TIMEOUT, Box::pin(self.wake(namespace)))
                    .await
                    .map_err(|_| TopicError::NotReady)?;
                let publisher = match slot.take() {
                    Some((open, _)) => open,
                    // The topic keeps the messages even if an administrator has deleted the subscription.
                    None => {
                        Box::pin(self.topic(namespace).publisher_for(arrival, &self.client, true)).await?
                    }
                };
                &mut slot.insert((publisher, now)).0
            }
        };
        let text = target.to_text(message::property(&message, message::ID).unwrap_or_default());
        message.properties.push((PROPERTY.to_owned(), text));
        let options = PublishOptions { partition: Some(0), is_local: true, ..PublishOptions::default() };
        let stored = publisher.publish(&[message], options);
        drop(slot);
        stored.await
    }

    /// Cancels a message that is not yet due. Returns whether it did.
    pub(crate) async fn recall(
        &self,
        target: &Target,
        position: Position,
        message_id: &str,
    ) -> Result<bool, GatewayError> {
        self.topic(target.topic.namespace())
            .cancel_delayed(0, position, (PROPERTY, &target.to_text(message_id)))
            .await
    }

    /// Repeats its request until an owner confirms it, or the topic is gone.
    async fn wake(&self, namespace: &NamespaceName) {
        let session = Session::internal(&self.core, namespace);
        let key = Key::Topic(timer_topic(namespace));
        let attempt = || async {
            let ask = async { session.stream(&key, Wake(namespace.clone())).await.ok()?.receive().await };
            timeout(WAKE_TIMEOUT, ask).await.ok().flatten().ok_or(())
        };
        let _woken_or_deleted = retry(|()| self.exists(namespace), attempt).await;
    }

    /// Wakes the movers when the broker starts and when owners change, because they must run without clients.
    async fn follow_owners(&self) {
        let changes = self.core.namespace_changes();
        let mut waking = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(()) = waking.next() => {}
                () = changes.wait(), if waking.len() < WAKES_MAX => {
                    let changed = changes.take().into_iter().filter(|it| self.exists(it));
                    changed.for_each(|namespace| waking.push(async move { self.wake(&namespace).await }));
                }
            }
        }
    }

    fn keep_running(self: &Arc<Self>, namespace: NamespaceName) {
        if self.movers.lock().insert(namespace.clone(), Instant::now()).is_none() {
            let this = self.clone();
            let stop = self.core.tasks().token();
            self.core.tasks().spawn("RocketMQ timers", OnFailure::Log, async move {
                stop.run_until_cancelled(Box::pin(this.run(&namespace))).await;
            });
        }
    }

    async fn run(&self, namespace: &NamespaceName) {
        let session = Session::internal(&self.core, namespace);
        let topic = self.topic(namespace);
        let warn = |error: &GatewayError, text: &str| {
            if let Some(suppressed) = self.log.admit(self.core.clock().mono()) {
                tracing::warn!(%namespace, %error, suppressed, "RocketMQ timers: {text}");
            }
        };
        let mover = DueMessages { session: &session, client: &self.client, namespace, warn: &warn };
        let moving = async {
            loop {
                let Err(error) = mover.run(&topic).await;
                if self.exists(namespace) {
                    warn(&error, "cannot read the timed messages; retrying");
                }
                sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            () = moving => {}
            () = self.until_finished(namespace, &session, &topic) => {}
        }
    }

    /// Completes when the topic is empty or has another mover, and removes this one from the list.
    async fn until_finished(&self, namespace: &NamespaceName, session: &Session, topic: &Topic) {
        let key = Key::Topic(timer_topic(namespace));
        let mut counted_at = Instant::now();
        loop {
            sleep(CHECK_INTERVAL).await;
            let Some(woken_at) = self.movers.lock().get(namespace).copied() else { return };
            let mut is_finished = matches!(session.remote_owner(&key).await, Ok(Some(_)));
            if is_finished {
                is_finished = timeout(WAKE_TIMEOUT, self.wake(namespace)).await.is_ok();
            } else if woken_at.max(counted_at).elapsed() >= MOVER_IDLE {
                is_finished = match topic.stats().await {
                    Ok(it) => {
                        it.unclaimed == 0
                            && it.subscriptions.values().all(|it| it.depth + it.in_flight + it.deferred == 0)
                    }
                    Err(error) => matches!(error, GatewayError::TopicNotFound(_)),
                };
                counted_at = Instant::now();
            }
            let mut movers = self.movers.lock();
            if is_finished && movers.get(namespace) == Some(&woken_at) {
                movers.remove(namespace);
                return;
            }
        }
    }
}
