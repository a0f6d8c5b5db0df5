//! The state of an open channel. It passes each frame to its handler, and runs transactions.

use super::consume;
use super::content::{Content, Published};
use super::context::Context;
use super::declare::{self, LastQueue, Reply, unexpected};
use super::deliveries::{Deliveries, UNACKED_MAX, Unacked};
use super::publisher::Publisher;
use crate::error::{Exception, ReplyCode};
use crate::presence::Part;
use crate::queue::{Event, Outcome};
use crate::wire::Payload;
use amq_protocol::protocol::{AMQPClass, access, basic, channel, confirm, tx};
use geminga_broker_auth::TopicOperation;
use geminga_common::metrics::Counted;
use std::task::Poll;

/// The operations that take effect at the next commit.
#[derive(Default)]
struct Transaction {
    messages: Vec<Published>,
    outcomes: Vec<(Vec<(u64, Unacked)>, Outcome)>,
    /// The number of messages in `outcomes`.
    settled: usize,
}

pub(crate) struct Channel {
    id: u16,
    content: Content,
    publisher: Publisher,
    deliveries: Deliveries,
    transaction: Option<Transaction>,
    last_queue: LastQueue,
    _counted: Counted,
    _listed: Part,
}

impl Channel {
    pub(crate) fn new(cx: &Context<'_>, id: u16) -> Self {
        Self {
            id,
            content: Content::default(),
            publisher: Publisher::default(),
            deliveries: Deliveries::new(id),
            transaction: None,
            last_queue: LastQueue::default(),
            _counted: Counted::new(&cx.metrics.channels),
            _listed: cx.listed.parts.insert((id, 0), None),
        }
    }

    pub(crate) async fn handle(
        &mut self,
        cx: &mut Context<'_>,
        payload: Payload<'_>,
    ) -> Result<(), Exception> {
        let published = match payload {
            Payload::Publish(publish) => return self.content.start(&publish),
            Payload::Header { body_size, properties } => {
                self.content.header(cx, body_size, properties, self.deliveries.reply_queue.as_deref())?
            }
            Payload::Body(part) => self.content.body(part)?,
            Payload::Ack { tag, multiple } => {
                return self.content.check_idle().and_then(|()| self.settle(cx, tag, multiple, Outcome::Ack));
            }
            Payload::Method(method) => {
                self.content.check_idle()?;
                if let Some(reply) = Box::pin(self.method(cx, method)).await? {
                    cx.writer.out.method(self.id, &reply);
                }
                None
            }
            Payload::Heartbeat => None,
        };
        match (published, &mut self.transaction) {
            (None, _) => Ok(()),
            (Some(message), None) => self.publisher.publish(cx, self.id, message).await,
            (Some(message), Some(open)) => {
                self.publisher.route(cx, &message.payload).await.map(|_| open.messages.push(message))
            }
        }
    }

    pub(crate) fn receive(&mut self, cx: &mut Context<'_>, key: u64, event: Event) {
        self.deliveries.receive(cx, key, event);
    }

    /// Writes the confirms that are due. Ready when no message is pending.
    pub(crate) fn poll_confirms(
        &mut self,
        cx: &mut Context<'_>,
        task: &mut std::task::Context<'_>,
    ) -> Poll<Result<(), Exception>> {
        let poll = self.publisher.confirms.poll(task, cx.metrics);
        self.publisher.confirms.report(self.id, &mut cx.writer.out);
        self.publisher.confirms.check()?;
        poll.map(Ok)
    }

    /// Waits for the published messages, so that a client that closes in order finds them on any broker.
    pub(crate) async fn close(mut self: Box<Self>, cx: &mut Context<'_>) -> Result<(), Exception> {
        let had_confirms = self.publisher.confirms.last_tag.take().is_some();
        self.publisher.flush(cx, self.id).await?;
        if had_confirms { Ok(()) } else { self.publisher.confirms.check() }
    }

    /// Fails if a message has not been acknowledged in time. Otherwise sets the time of the next check.
    pub(crate) fn check_timeouts(&self, cx: &mut Context<'_>) -> Result<(), Exception> {
        let timeout_at = self.deliveries.timeout_at();
        if timeout_at <= cx.core.clock().mono() {
            return Err(Exception::precondition(format!(
                "delivery acknowledgement on channel {} timed out",
                self.id
            )));
        }
        cx.timeout_at = cx.timeout_at.min(timeout_at);
        Ok(())
    }

    /// Fails if the client may no longer read a queue that it consumes.
    pub(crate) fn check_access(&self, cx: &mut Context<'_>) -> Result<(), Exception> {
        self.deliveries
            .consumers
            .values()
            .try_for_each(|it| cx.access.check_queue(TopicOperation::Consume, &it.queue))
    }

    async fn method(&mut self, cx: &mut Context<'_>, method: AMQPClass) -> Reply {
        match method {
            AMQPClass::Basic(method) => Ok(self.basic(cx, method).await?.map(AMQPClass::Basic)),
            AMQPClass::Exchange(method) => declare::exchange_method(cx, method).await,
            AMQPClass::Queue(method) => declare::queue_method(cx, &mut self.last_queue, method).await,
            AMQPClass::Tx(method) => Ok(Some(AMQPClass::Tx(self.tx(cx, method).await?))),
            AMQPClass::Confirm(confirm::AMQPMethod::Select(select)) => {
                if self.transaction.is_some() {
                    return Err(Exception::precondition("cannot switch from tx to confirm mode"));
                }
                self.publisher.flush(cx, self.id).await?;
                self.publisher.confirms.check()?;
                self.publisher.confirms.last_tag.get_or_insert(0);
                Ok((!select.nowait)
                    .then_some(AMQPClass::Confirm(confirm::AMQPMethod::SelectOk(confirm::SelectOk {}))))
            }
            AMQPClass::Channel(channel::AMQPMethod::Flow(channel::Flow { active: true })) => {
                Ok(Some(AMQPClass::Channel(channel::AMQPMethod::FlowOk(channel::FlowOk { active: true }))))
            }
            AMQPClass::Channel(channel::AMQPMethod::Flow(_)) => {
                Err(ReplyCode::NotImplemented.with("active=false"))
            }
            AMQPClass::Access(access::AMQPMethod::Request(_)) => {
                Ok(Some(AMQPClass::Access(access::AMQPMethod::RequestOk(access::RequestOk {}))))
            }
            _ => Err(unexpected()),
        }
    }

    async fn basic(
        &mut self,
        cx: &mut Context<'_>,
        method: basic::AMQPMethod,
    ) -> Result<Option<basic::AMQPMethod>, Exception> {
        use basic::AMQPMethod as Method;
        let deliveries = &mut self.deliveries;
        let refusal = |requeue| if requeue { Outcome::Requeue } else { Outcome::Reject };
        match method {
            Method::Qos(it) => {
                cx.writer.out.basic(self.id, Method::QosOk(basic::QosOk {}));
                deliveries.set_prefetch(cx, it.prefetch_count, it.global);
            }
            Method::Consume(it) => {
                let consumer_tag =
                    consume::consume(cx, deliveries, self.last_queue.resolve(&it.queue), &it).await?.into();
                return Ok((!it.nowait).then_some(Method::ConsumeOk(basic::ConsumeOk { consumer_tag })));
            }
            Method::Cancel(basic::Cancel { consumer_tag, nowait })
                if !consumer_tag.as_str().contains('\0') =>
            {
                consume::cancel(cx, deliveries, consumer_tag.as_str()).await?;
                return Ok((!nowait).then_some(Method::CancelOk(basic::CancelOk { consumer_tag })));
            }
            Method::CancelOk(_) => {}
            Method::Get(it) => {
                consume::get(cx, deliveries, self.last_queue.resolve(&it.queue), it.no_ack).await?
            }
            Method::Reject(it) => self.settle(cx, it.delivery_tag, false, refusal(it.requeue))?,
            Method::Nack(it) => self.settle(cx, it.delivery_tag, it.multiple, refusal(it.requeue))?,
            Method::Recover(basic::Recover { requeue })
            | Method::RecoverAsync(basic::RecoverAsync { requeue }) => {
                if !requeue {
                    return Err(ReplyCode::NotImplemented.with("requeue=false"));
                }
                let all = deliveries.take(0, true)?;
                deliveries.settle(cx, all, Outcome::Requeue);
                return Ok(
                    matches!(method, Method::Recover(_)).then_some(Method::RecoverOk(basic::RecoverOk {}))
                );
            }
            _ => return Err(unexpected()),
        }
        Ok(None)
    }

    fn settle(
        &mut self,
        cx: &mut Context<'_>,
        tag: u64,
        multiple: bool,
        outcome: Outcome,
    ) -> Result<(), Exception> {
        let messages = self.deliveries.take(tag, multiple)?;
        match &mut self.transaction {
            Some(open) if open.settled >= UNACKED_MAX => {
                return Err(Exception::precondition(format!(
                    "a transaction may acknowledge {UNACKED_MAX} messages"
                )));
            }
            Some(open) if !messages.is_empty() => {
                open.settled += messages.len();
                open.outcomes.push((messages, outcome));
            }
            _ => self.deliveries.settle(cx, messages, outcome),
        }
        Ok(())
    }

    async fn tx(
        &mut self,
        cx: &mut Context<'_>,
        method: tx::AMQPMethod,
    ) -> Result<tx::AMQPMethod, Exception> {
        use tx::AMQPMethod as Method;
        match (method, &mut self.transaction) {
            (Method::Select(_), _) if self.publisher.confirms.last_tag.is_some() => {
                Err(Exception::precondition("cannot switch from confirm to tx mode"))
            }
            (Method::Select(_), transaction) => {
                transaction.get_or_insert_default();
                self.publisher.flush(cx, self.id).await.map(|_| Method::SelectOk(tx::SelectOk {}))
            }
            (Method::Commit(_), Some(open)) => {
                let Transaction { messages, outcomes, .. } = std::mem::take(open);
                for message in messages {
                    self.publisher.publish(cx, self.id, message).await?;
                }
                if !self.publisher.flush(cx, self.id).await? {
                    return Err(Exception::precondition("partial tx completion: a queue refused a message"));
                }
                outcomes
                    .into_iter()
                    .for_each(|(messages, outcome)| self.deliveries.settle(cx, messages, outcome));
                Ok(Method::CommitOk(tx::CommitOk {}))
            }
            (Method::Rollback(_), Some(open)) => {
                self.deliveries.unacked.extend(std::mem::take(open).outcomes.into_iter().flat_map(|it| it.0));
                Ok(Method::RollbackOk(tx::RollbackOk {}))
            }
            (Method::Commit(_) | Method::Rollback(_), None) => {
                Err(Exception::precondition("channel is not transactional"))
            }
            _ => Err(unexpected()),
        }
    }
}
