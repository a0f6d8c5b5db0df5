//! A virtual host on this broker: the operations that involve both the topology and the queues.

use super::delays::Delays;
use super::replica::Replica;
use crate::bridge;
use crate::entry::Message;
use crate::error::{Exception, ReplyCode, described};
use crate::format::{Death, cycle_queues, last_death};
use crate::metrics::Metrics;
use crate::names::{SUBSCRIPTION, topic_of};
use crate::queue::{DeadLetter, DeleteIf, PendingConfirm, QueueError, QueueHandle, QueueSpec, Queues, Stats};
use crate::topology::{BRIDGE, Owner, Queue, QueueEntry, Request, Routed, Targets, route};
use crate::wire::{Property, Value};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::join_all;
use geminga_broker_catalog::reserved::is_bridged;
use geminga_broker_dispatch::hashing::murmur3_31;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::home::Home;
use geminga_broker_queue::DeathReason;
use geminga_broker_rules::quota::Arrival;
use geminga_common::log_limit::LogLimiter;
use geminga_common::names::NamespaceName;
use std::convert::Infallible;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

pub(super) const WAKE_INTERVAL: Duration = Duration::from_secs(2);
/// Longer than a queue waits for its dead letters.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(12);
/// How often a dead letter may leave the same queue whatever its tenant stores. Each round of a loop stores a copy.
const FREE_ROUNDS_MAX: i64 = 10;
/// Longer than the coordinator keeps the exclusive queues of a broker that has left.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(10);
const UNLOCK_INTERVAL: Duration = Duration::from_millis(100);

/// The most queues that apply a new policy concurrently, and the timeout for each.
const RECONFIGURATIONS_MAX: usize = 16;
const RECONFIGURATION_TIMEOUT: Duration = Duration::from_secs(10);

static WARNINGS: LazyLock<LogLimiter> = LazyLock::new(LogLimiter::default);

pub(crate) struct Vhost {
    pub(crate) namespace: NamespaceName,
    /// The id under which this broker follows the topology.
    pub(crate) process: u64,
    pub(crate) topology: Replica,
    pub(super) queues: Arc<Queues>,
    pub(super) core: Arc<Core>,
    pub(super) delays: Delays,
    pub(crate) metrics: Arc<Metrics>,
}

impl Vhost {
    pub(crate) fn home(&self) -> Home<'_> {
        Home(&self.core)
    }

    pub(crate) fn handle<'a>(&self, entry: &'a QueueEntry) -> &'a QueueHandle {
        let queue = &entry.declared;
        entry.handle.get_or_init(|| {
            self.queues.handle(QueueSpec {
                name: queue.name.clone(),
                id: queue.id,
                topic: topic_of(&self.namespace, &queue.name),
                subscription: SUBSCRIPTION.clone(),
                durable: queue.is_stored(),
                auto_delete: queue.auto_delete,
                home: queue.home,
                settings: entry.parsed().settings,
            })
        })
    }

    /// Queues a message for a delayed exchange, or for the bridge.
    pub(crate) async fn pass(&self, arrival: Arrival, exchange: String, payload: Bytes) -> PendingConfirm {
        if exchange == BRIDGE {
            return Box::pin(bridge::to_mqtt(&self.core, &self.namespace, arrival, &payload)).await;
        }
        Box::pin(self.delays.add(arrival, exchange, payload)).await
    }

    pub(super) fn warn(&self, reason: &dyn std::fmt::Display, text: &str) {
        if let Some(suppressed) = WARNINGS.admit(self.core.clock().mono()) {
            tracing::warn!(namespace = %self.namespace, reason = reason.to_string(), suppressed, "{text}");
        }
    }

    /// Tells the selected queues whose policy has changed.
    pub(crate) async fn reconfigure(&self, is_selected: fn(&QueueEntry) -> bool) {
        let is_due = |it: &&Arc<QueueEntry>| is_selected(it) && it.is_stale.swap(false, SeqCst);
        let stale: Vec<_> = self.topology.latest().queues.values().filter(is_due).cloned().collect();
        let tell = |entry: Arc<QueueEntry>| async move {
            match tokio::time::timeout(RECONFIGURATION_TIMEOUT, self.handle(&entry).reconfigure()).await {
                Ok(Err(error @ QueueError::Refused(_))) => {
                    self.warn(&error, "a queue cannot apply its policy")
                }
                Ok(_) => {}
                Err(_) => {
                    entry.is_stale.store(true, SeqCst);
                    self.topology.shared.changed.notify_one();
                }
            }
        };
        futures::stream::iter(stale).for_each_concurrent(RECONFIGURATIONS_MAX, tell).await;
    }

    pub(crate) async fn find(&self, name: &str) -> Result<Option<Arc<QueueEntry>>, Exception> {
        self.topology.read(|topology| Ok(topology.queues.get(name).cloned())).await
    }

    pub(super) async fn undeclare(&self, name: &str, id: u64) -> Result<(), Exception> {
        self.topology.request(Request::DeleteQueue { name: name.to_owned(), id }).await
    }

    /// Waits while a queue is locked by a connection to a broker that has left, so that its client can declare it again.
    async fn await_unlock(&self, name: &str) {
        let has_left = |owner: Owner| {
            owner.process != self.process
                && self.core.peers().all().iter().all(|it| it.process != owner.process)
        };
        while self.find(name).await.ok().flatten().and_then(|it| it.declared.owner).is_some_and(has_left) {
            tokio::time::sleep(UNLOCK_INTERVAL).await;
        }
    }

    /// Stores the declaration, then creates the queue. After a crash in between, its first use creates it.
    pub(crate) async fn declare(
        &self,
        queue: &Queue,
        client: u64,
    ) -> Result<(Arc<QueueEntry>, Stats), Exception> {
        let _otherwise_refused = tokio::time::timeout(UNLOCK_TIMEOUT, self.await_unlock(&queue.name)).await;
        loop {
            let declared = self.topology.request(Request::DeclareQueue(queue.clone())).await;
            let Some(entry) = self.find(&queue.name).await? else {
                declared?;
                continue;
            };
            match (self.handle(&entry).for_client(client).touch().await, entry.declared.id == queue.id) {
                // An earlier queue of this name was just deleting itself.
                (Err(QueueError::Deleted), false) => self.undeclare(&queue.name, entry.declared.id).await?,
                (Err(error @ QueueError::Refused(_)), true) => {
                    self.undeclare(&queue.name, queue.id).await?;
                    return Err(error.into());
                }
                (stats, _) => return declared.and_then(|()| Ok((entry, stats?))),
            }
        }
    }

    /// Returns the number of messages that the queue had. `client` is the connection, or 0.
    pub(crate) async fn delete(
        &self,
        entry: &QueueEntry,
        condition: DeleteIf,
        client: u64,
    ) -> Result<u64, Exception> {
        let refusal = |state| Exception::precondition(described("queue", &entry.declared.name) + state);
        let count = match self.handle(entry).for_client(client).delete(condition).await {
            Err(QueueError::InUse) => return Err(refusal(" in use")),
            Err(QueueError::NotEmpty) => return Err(refusal(" not empty")),
            Err(QueueError::Deleted) => 0,
            Err(QueueError::Refused(_)) if self.lacks_topic(&entry.declared).await => 0,
            result => result?,
        };
        self.undeclare(&entry.declared.name, entry.declared.id).await.map(|()| count)
    }

    async fn lacks_topic(&self, queue: &Queue) -> bool {
        let topic = topic_of(&self.namespace, &queue.name);
        matches!(self.core.catalog().topic_stored(&topic).await, Ok(false))
    }

    /// Deletes the exclusive queues of a connection, after their dead letters are stored.
    pub(crate) async fn close_connection(&self, owner: Owner) -> Result<(), Exception> {
        let has_dead_letters =
            |it: &QueueEntry| it.declared.owner == Some(owner) && it.parsed().settings.dead_letters;
        let queues: Vec<_> =
            self.topology.latest().queues.values().filter(|it| has_dead_letters(it)).cloned().collect();
        let deletions =
            join_all(queues.iter().map(|it| self.delete(it, DeleteIf::default(), owner.connection)));
        let _undeclared_either_way = self.core.storage_timer().timeout(CLOSE_TIMEOUT, deletions).await;
        self.topology.request(Request::CloseConnection(owner)).await
    }

    /// Removes the letters that are durable in their target queues. Unless the source keeps its dead letters, it also
    /// drops those that their exchange routes nowhere.
    pub(super) async fn dead_letter(
        &self,
        queue: &str,
        letters: &mut Vec<DeadLetter>,
        now_ms: u64,
    ) -> Result<(), Exception> {
        let source = self.find(queue).await?;
        let arguments = source.as_ref().map(|it| it.parsed()).unwrap_or_default();
        let Some(exchange) = arguments.dead_letter_exchange else {
            letters.clear();
            return Ok(());
        };
        let must_arrive = arguments.settings.keeps_dead_letters;
        // With the default exchange, the routing key names the target queue.
        let awaits_target = (exchange.is_empty() && arguments.dead_letter_routing_key.is_some())
            || self.topology.read(|topology| Ok(!topology.exchanges.contains_key(exchange))).await?;
        let mut sent = Vec::new();
        let is_stored = source.as_ref().is_some_and(|it| it.declared.is_stored());
        for DeadLetter { payload, reason, taken_by, .. } in letters.iter() {
            let death = Death {
                queue,
                reason: reason_name(*reason),
                now_ms,
                exchange,
                routing_key: arguments.dead_letter_routing_key,
            };
            let payload = death.apply(
                &Message::decode(payload).ok_or_else(|| ReplyCode::InternalError.with("corrupt message"))?,
            );
            let message = Message::decode(&payload).unwrap_or_default();
            let rounds = last_death(&message).and_then(|death| death.get("count")?.integer());
            let arrival = if is_stored && rounds <= Some(FREE_ROUNDS_MAX) {
                Arrival::Moved
            } else {
                self.core.arrival_of_copy(self.namespace.tenant())
            };
            let targets = self.route_stored(exchange, &message).await?;
            let mut copies = Vec::new();
            let is_unroutable = (must_arrive || awaits_target) && targets.is_empty() && taken_by.is_empty();
            let headers = message.parsed_properties().headers();
            let is_new = |it: &Arc<QueueEntry>| {
                !taken_by.contains(&it.declared.id)
                    && cycle_queues(headers).all(|name| name != it.declared.name)
            };
            for target in targets.queues.into_iter().filter(is_new) {
                copies.push((
                    self.handle(&target).publish_as(arrival, payload.clone()).await,
                    target.declared.id,
                    target.declared.name.clone(),
                    target.parsed().settings.dead_letters_refused(),
                ));
            }
            for name in targets.exchanges {
                let id = murmur3_31(name.as_bytes()).into();
                if !taken_by.contains(&id) {
                    copies.push((self.pass(arrival, name.clone(), payload.clone()).await, id, name, false));
                }
            }
            sent.push((
                copies,
                is_unroutable.then(|| format!("no route for the key {:?}", message.routing_key)),
            ));
        }
        let mut new_failure = None;
        for (mut letter, (copies, mut failure)) in std::mem::take(letters).into_iter().zip(sent) {
            for (receipt, id, name, passes_on) in copies {
                match receipt.await {
                    Ok(()) => letter.taken_by.push(id),
                    Err(QueueError::Full) if passes_on && !must_arrive => letter.taken_by.push(id),
                    Err(QueueError::Deleted) if !must_arrive => {}
                    Err(error) => failure = Some(format!("queue {name:?}: {error}")),
                }
            }
            if failure.is_some() {
                new_failure = new_failure.or(failure.filter(|_| !letter.is_retry));
                letters.push(letter);
            }
        }
        let describe = |reason| format!("from {queue:?} to {exchange:?}: {reason}");
        new_failure.map(describe).iter().for_each(|it| self.warn(it, "a dead letter was refused; retrying"));
        Ok(())
    }

    /// The targets of a message that the broker publishes again. Its hidden `BCC` keys count.
    pub(super) async fn route_stored(
        &self,
        exchange: &str,
        message: &Message<'_>,
    ) -> Result<Targets, Exception> {
        let mut properties = message.parsed_properties();
        let mut with_bcc = Vec::new();
        let mut targets = Targets::default();
        if let Some(bytes) = message.bcc {
            with_bcc.extend_from_slice(properties.headers().0);
            Value { tag: b'A', bytes }.put_named(&mut with_bcc, "BCC");
            properties.set(Property::Headers, Some(&with_bcc));
        }
        let is_bridged = &|| self.core.catalog().policies(&self.namespace).is_some_and(|it| is_bridged(&it));
        let routed =
            Routed { routing_key: message.routing_key, properties: &properties, may_wait: true, is_bridged };
        let read = self.topology.read(|topology| {
            route(topology, exchange, routed, &mut targets);
            Ok(())
        });
        read.await.map(|()| targets)
    }

    /// Whether this broker runs a queue that cannot be loaded again, or may have to route delayed messages.
    pub(super) fn must_stay_open(&self) -> bool {
        let topology = self.topology.latest();
        topology.delayed > 0
            || topology.queues.values().any(|it| !it.declared.is_stored() && self.home().is(it.declared.home))
    }

    /// Keeps the queues running that may have timers.
    pub(super) async fn wake_queues(&self) -> Infallible {
        loop {
            self.topology.shared.changed.notified().await;
            tokio::time::sleep(WAKE_INTERVAL).await;
            // The broker that has changed a policy may have crashed before it told the queues.
            Box::pin(self.reconfigure(|it| it.handle.get().is_some())).await;
            for entry in self.topology.latest().queues.values() {
                let arguments = entry.arguments();
                if ["x-expires", "x-message-ttl", "x-dead-letter-exchange"]
                    .iter()
                    .any(|it| arguments.get(it).is_some())
                {
                    self.handle(entry).keep_loaded();
                }
            }
        }
    }
}

fn reason_name(reason: DeathReason) -> &'static str {
    match reason {
        DeathReason::Rejected => "rejected",
        DeathReason::Expired => "expired",
        DeathReason::Overflow => "maxlen",
        DeathReason::DeliveryLimit => "delivery_limit",
    }
}
