//! A virtual host on this broker: the operations that involve both the topology and the queues.

use super::replica::Replica;
use crate::error::{Exception, ReplyCode};
use crate::format::{Death, Message, cycle_queues};
use crate::names::{SUBSCRIPTION, topic_of};
use crate::topology::{Owner, Queue, QueueArguments, QueueEntry, Request, route};
use crate::wire::{Table, Value};
use bytes::Bytes;
use futures::future::join_all;
use geminga_broker_core::Core;
use geminga_broker_queue::{DeathReason, DeleteIf, QueueError, QueueHandle, QueueSpec, Queues, Stats};
use geminga_common::names::NamespaceName;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

pub(super) const WAKE_INTERVAL: Duration = Duration::from_secs(2);
const DEAD_LETTER_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than a queue waits for its dead letters.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(12);

pub(crate) struct Vhost {
    pub(crate) namespace: NamespaceName,
    /// The id under which this broker follows the topology.
    pub(crate) process: u64,
    pub(crate) topology: Replica,
    pub(super) queues: Arc<Queues>,
    pub(super) core: Arc<Core>,
}

impl Vhost {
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
                settings: QueueArguments::parse(queue.arguments.table()).unwrap_or_default().settings,
            })
        })
    }

    pub(crate) async fn find(&self, name: &str) -> Result<Option<Arc<QueueEntry>>, Exception> {
        self.topology.read(|topology| Ok(topology.queues.get(name).cloned())).await
    }

    pub(super) async fn undeclare(&self, name: &str, id: u64) -> Result<(), Exception> {
        self.topology.request(Request::DeleteQueue { name: name.to_owned(), id }).await
    }

    /// Stores the declaration, then creates the queue. After a crash in between, its first use creates it.
    pub(crate) async fn declare(
        &self,
        queue: &Queue,
        client: u64,
    ) -> Result<(Arc<QueueEntry>, Stats), Exception> {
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
        let count = match self.handle(entry).for_client(client).delete(condition).await {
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
        let has_dead_letters = |queue: &Queue| {
            queue.owner == Some(owner) && queue.arguments.table().get("x-dead-letter-exchange").is_some()
        };
        let queues: Vec<_> = self
            .topology
            .latest()
            .queues
            .values()
            .filter(|it| has_dead_letters(&it.declared))
            .cloned()
            .collect();
        let deletions =
            join_all(queues.iter().map(|it| self.delete(it, DeleteIf::default(), owner.connection)));
        let _undeclared_either_way = tokio::time::timeout(CLOSE_TIMEOUT, deletions).await;
        self.topology.request(Request::CloseConnection(owner)).await
    }

    /// Completes when each message is durable in its target queues. Unless the source keeps its dead letters, one
    /// is dropped if it has no route or a length limit rejects it.
    pub(super) async fn dead_letter(
        &self,
        queue: &str,
        messages: Vec<(Bytes, DeathReason)>,
        now_ms: u64,
    ) -> Result<(), Exception> {
        let Some(source) = self.find(queue).await? else { return Ok(()) };
        let arguments = QueueArguments::parse(source.declared.arguments.table())?;
        let Some(exchange) = arguments.dead_letter_exchange else { return Ok(()) };
        let mut letters = Vec::new();
        for (payload, reason) in messages {
            let death = Death {
                queue,
                reason: reason_name(reason),
                now_ms,
                exchange,
                routing_key: arguments.dead_letter_routing_key,
            };
            let payload = death.apply(
                &Message::decode(&payload).ok_or_else(|| ReplyCode::InternalError.with("corrupt message"))?,
            );
            letters.push((payload, Vec::new()));
        }
        let mut is_logged = false;
        while let Some(reason) = self.store_dead_letters(&mut letters, arguments.keeps_dead_letters).await? {
            if !std::mem::replace(&mut is_logged, true) {
                tracing::warn!(namespace = %self.namespace, from = ?queue, reason, "a dead letter was refused; retrying");
            }
            tokio::time::sleep(DEAD_LETTER_RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Each letter has the ids of the queues that have taken it. Leaves those to repeat, and returns why.
    async fn store_dead_letters(
        &self,
        letters: &mut Vec<(Bytes, Vec<u64>)>,
        must_arrive: bool,
    ) -> Result<Option<String>, Exception> {
        let (mut sent, mut targets, mut reason) = (Vec::new(), Vec::new(), None);
        for (payload, taken) in letters.drain(..) {
            let message = Message::decode(&payload).unwrap_or_default();
            let (mut headers, mut with_bcc) = (message.parsed_properties().headers(), Vec::new());
            if let Some(bytes) = message.bcc {
                with_bcc.extend_from_slice(headers.0);
                Value { tag: b'A', bytes }.put_named(&mut with_bcc, "BCC");
                headers = Table(&with_bcc);
            }
            let routed = self.topology.read(|topology| {
                route(topology, message.exchange, message.routing_key, headers, &mut targets);
                Ok(())
            });
            routed.await?;
            let failure =
                (must_arrive && targets.is_empty() && taken.is_empty()).then(|| "it has no route".to_owned());
            targets.retain(|it| {
                !taken.contains(&it.declared.id) && cycle_queues(headers).all(|name| name != it.declared.name)
            });
            let mut copies = Vec::new();
            for target in targets.drain(..) {
                copies.push((self.handle(&target).publish(payload.clone()).await, target));
            }
            sent.push((payload, taken, copies, failure));
        }
        for (payload, mut taken, copies, mut failure) in sent {
            for (receipt, target) in copies {
                match receipt.await {
                    Err(error)
                        if must_arrive
                            || matches!(error, QueueError::Refused(_) | QueueError::Unavailable) =>
                    {
                        failure = Some(format!("queue {:?}: {error}", target.declared.name));
                    }
                    _ => taken.push(target.declared.id),
                }
            }
            letters.extend(failure.is_some().then_some((payload, taken)));
            reason = reason.or(failure);
        }
        Ok(reason)
    }

    /// Whether this broker runs a queue that cannot be loaded again.
    pub(super) fn has_queues_in_memory(&self) -> bool {
        self.topology
            .latest()
            .queues
            .values()
            .any(|it| !it.declared.is_stored() && it.declared.home == self.process)
    }

    /// Keeps the queues running that may have timers.
    pub(super) async fn wake_queues(&self) -> Infallible {
        loop {
            self.topology.shared.changed.notified().await;
            tokio::time::sleep(WAKE_INTERVAL).await;
            for entry in self.topology.latest().queues.values() {
                let arguments = entry.declared.arguments.table();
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
