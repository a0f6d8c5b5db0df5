//! One session. It passes frames and deliveries to its links. Dropping it cancels their consumers, and requeues their messages.

use super::attach::{Direction, Link, attach, refuse};
use super::failure::Failure;
use super::incoming::{Destination, Received};
use super::management;
use super::outgoing::{Sending, Unsettled};
use super::round_robin::RoundRobin;
use super::terminus::{check_target_access, delete_dynamic};
use super::transport::{Transport, distance};
use crate::channel::{Context, requeue_held};
use crate::encoding::descriptor::{ACCEPTED, DETACH, MODIFIED, RECEIVED, REJECTED, RELEASED};
use crate::encoding::{Attach, Condition, Disposition, Flow, Performative, Refusal, Transfer, Value};
use crate::error::{Exception, ReplyCode};
use crate::login::Login;
use crate::presence::Part;
use crate::queue::{Event, Outcome};
use crate::sections::{Converter, Renderer};
use crate::topology::QueueEntry;
use bytes::{Bytes, BytesMut};
use geminga_broker_auth::TopicOperation;
use geminga_common::metrics::Counted;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most bytes of the annotations in the outcome `modified`.
const ANNOTATIONS_MAX: usize = 16 << 10;
/// While the client has not answered this many detaches, a refused link ends its session.
const DETACHING_MAX: usize = 256;

/// The buffers that the sessions of a connection share.
#[derive(Default)]
pub(super) struct Buffers {
    converter: Converter,
    renderer: Renderer,
}

pub(super) struct Session {
    pub(super) transport: Transport,
    handle_max: u32,
    links: BTreeMap<u32, Box<Link>>,
    /// The links that the server has detached, each with its dynamic queue. Their frames are discarded until `detach`.
    detaching: BTreeMap<u32, Option<Arc<QueueEntry>>>,
    unsettled: Unsettled,
    busy: RoundRobin<u32>,
    _listed: (Part, Counted),
}

impl Drop for Session {
    fn drop(&mut self) {
        self.links.clear();
        requeue_held(std::mem::take(&mut self.unsettled).into_values());
    }
}

/// What a consumer's outcome means for the queue, and whether the delivery has failed.
fn outcome_of(state: Value<'_>) -> Result<Option<(Outcome, bool, Bytes)>, Refusal> {
    let invalid = |reason: &str| Condition::InvalidField.with(reason);
    let (outcome, has_failed, annotations) = match state.described() {
        Some((ACCEPTED, _)) => (Outcome::Ack, true, Value::Null),
        Some((REJECTED, _)) => (Outcome::Reject, true, Value::Null),
        Some((RELEASED, _)) => (Outcome::Requeue, false, Value::Null),
        Some((MODIFIED, fields)) => {
            let [has_failed, is_undeliverable, annotations] = fields.fields();
            let outcome = if is_undeliverable.is_true() { Outcome::Reject } else { Outcome::Requeue };
            (outcome, has_failed.is_true(), annotations)
        }
        Some((RECEIVED, _)) => return Ok(None),
        _ if state == Value::Null => return Ok(None),
        _ => return Err(invalid("unknown state in a disposition")),
    };
    let mut encoded = BytesMut::new();
    if annotations.entries().next().is_some() {
        annotations.put(&mut encoded);
    }
    let is_allowed = |(key, _): (Value<'_>, _)| matches!(key, Value::Symbol(key) if key.starts_with("x-"));
    if encoded.len() > ANNOTATIONS_MAX || !annotations.entries().all(is_allowed) {
        return Err(invalid("the annotations of an outcome must start with x-, and have at most 16 KiB"));
    }
    Ok(Some((outcome, has_failed, encoded.freeze())))
}

impl Session {
    pub(super) fn new(cx: &Context<'_>, transport: Transport, handle_max: u32) -> Self {
        let listed = cx.listed.parts.insert((transport.channel, 0), None);
        Self {
            transport,
            handle_max,
            links: BTreeMap::new(),
            detaching: BTreeMap::new(),
            unsettled: Unsettled::new(),
            busy: RoundRobin::default(),
            _listed: (listed, Counted::new(&cx.metrics.channels)),
        }
    }

    /// Handles a frame of a link. It does not return [`Failure::Link`].
    pub(super) async fn handle(
        &mut self,
        cx: &mut Context<'_>,
        login: &mut Login,
        buffers: &mut Buffers,
        performative: Performative<'_>,
    ) -> Result<(), Failure> {
        match performative {
            Performative::Transfer(transfer) => match self.transfer(cx, login, buffers, &transfer).await {
                Err(Failure::Link(refusal)) => {
                    self.flush(cx, transfer.handle).await?;
                    self.fail(cx, transfer.handle, refusal);
                    Ok(())
                }
                result => result,
            },
            Performative::Flow(flow) => self.flow(cx, &flow),
            Performative::Disposition(disposition) => self.settle(cx, &disposition).map_err(Failure::Session),
            Performative::Attach(request) => Box::pin(self.attach(cx, &request)).await,
            Performative::Detach { handle, closed } => Box::pin(self.detach(cx, handle, closed)).await,
            _ => Err(Failure::Connection(ReplyCode::UnexpectedFrame.with("unexpected performative"))),
        }
    }

    /// `None` if the server has detached the link.
    fn link(&mut self, handle: u32) -> Result<Option<&mut Link>, Failure> {
        match self.links.get_mut(&handle) {
            None if !self.detaching.contains_key(&handle) => Err(Failure::Session(
                Condition::UnattachedHandle.with(format!("unattached link handle {handle}")),
            )),
            link => Ok(link.inspect(|_| self.busy.add(handle)).map(|link| &mut **link)),
        }
    }

    async fn attach(&mut self, cx: &mut Context<'_>, request: &Attach<'_>) -> Result<(), Failure> {
        let handle = request.handle;
        if handle > self.handle_max {
            let reason = format!("link handle {handle} exceeds the limit of {}", self.handle_max);
            return Err(Failure::Connection(ReplyCode::FrameError.with(reason)));
        }
        if self.links.contains_key(&handle) || self.detaching.contains_key(&handle) {
            return Err(Failure::Session(
                Condition::HandleInUse.with(format!("link handle {handle} is in use")),
            ));
        }
        match attach(cx, &mut self.transport, request).await {
            Ok(link) => {
                self.links.insert(handle, Box::new(link));
                self.busy.add(handle);
            }
            Err(Failure::Link(refusal)) if self.detaching.len() >= DETACHING_MAX => {
                return Err(Failure::Session(refusal));
            }
            Err(Failure::Link(refusal)) => {
                refuse(cx, &self.transport, request);
                self.fail(cx, handle, refusal);
            }
            Err(failure) => return Err(failure),
        }
        Ok(())
    }

    fn flow(&mut self, cx: &mut Context<'_>, flow: &Flow) -> Result<(), Failure> {
        self.transport.receive_flow(&mut cx.writer.out, flow);
        let link = flow.handle.map(|handle| self.link(handle)).transpose()?;
        let echo = match link.map(|link| link.map(|link| &mut link.direction)) {
            None => None,
            Some(Some(Direction::Incoming(link))) => Some(link.state()),
            Some(Some(Direction::Outgoing(link))) => {
                link.receive_flow(flow);
                return Ok(());
            }
            Some(None) => return Ok(()),
        };
        if flow.echo {
            self.transport.send_flow(&mut cx.writer.out, echo);
        }
        Ok(())
    }

    async fn transfer(
        &mut self,
        cx: &mut Context<'_>,
        login: &mut Login,
        buffers: &mut Buffers,
        transfer: &Transfer<'_>,
    ) -> Result<(), Failure> {
        self.transport.count_transfer(&mut cx.writer.out);
        let Some(link) = self.link(transfer.handle)? else { return Ok(()) };
        let Direction::Incoming(incoming) = &mut link.direction else {
            return Err(Condition::IllegalState.with("the receiver of a link cannot send").into());
        };
        let Some(received) = incoming.assemble(cx, transfer)? else { return Ok(()) };
        if !matches!(incoming.destination, Destination::Management) {
            return incoming.publish(cx, &mut buffers.converter, &received).await;
        }
        incoming.accept(&received);
        let name = link.name.clone();
        Box::pin(self.manage(cx, login, &name, &received)).await
    }

    /// The answer goes to the management link of the same name.
    async fn manage(
        &mut self,
        cx: &mut Context<'_>,
        login: &mut Login,
        name: &str,
        request: &Received<'_>,
    ) -> Result<(), Failure> {
        let other_half = self.links.iter_mut().find_map(|(handle, link)| match &mut link.direction {
            Direction::Outgoing(outgoing) if link.name == name && outgoing.source.is_none() => {
                Some((*handle, outgoing))
            }
            _ => None,
        });
        let half_open = || Condition::PreconditionFailed.with("the management link lacks its other half");
        let (handle, outgoing) = other_half.ok_or_else(half_open)?;
        let reply = management::answer(cx, login, request.parts().1).await?;
        outgoing.add_reply(cx, reply)?;
        self.busy.add(handle);
        Ok(())
    }

    fn settle(&mut self, cx: &mut Context<'_>, disposition: &Disposition<'_>) -> Result<(), Refusal> {
        let Disposition { client_receives: true, first, last, settled, state } = *disposition else {
            return Ok(());
        };
        let default = settled.then(|| (Outcome::Requeue, false, Bytes::new()));
        let Some((outcome, has_failed, annotations)) = outcome_of(state)?.or(default) else { return Ok(()) };
        let next = self.transport.next_delivery_id;
        let from = next.saturating_sub(distance(first, next as u32).into());
        let ids = from..=from + u64::from(distance(first, last));
        for (_, (_, token)) in self.unsettled.extract_if(ids, |_, _| true) {
            if !has_failed || !annotations.is_empty() {
                token.amend(has_failed, annotations.clone());
            }
            token.settle(outcome);
        }
        if !settled {
            self.transport.send_disposition(&mut cx.writer.out, false, [first, last], state);
        }
        Ok(())
    }

    async fn flush(&mut self, cx: &mut Context<'_>, handle: u32) -> Result<(), Exception> {
        match self.links.get_mut(&handle).map(|link| &mut link.direction) {
            Some(Direction::Incoming(link)) => link.flush(cx, &self.transport).await,
            _ => Ok(()),
        }
    }

    /// Cancels the link's consumer, and then returns its messages. Returns its dynamic queue.
    fn remove(&mut self, handle: u32) -> Option<Arc<QueueEntry>> {
        let dynamic = self.links.remove(&handle).and_then(|link| link.dynamic);
        self.transport.forget(handle);
        requeue_held(self.unsettled.extract_if(.., |_, (other, _)| *other == handle).map(|(_, held)| held));
        dynamic
    }

    /// Ends a link once its messages are stored, and its queue has seen that.
    async fn close_link(&mut self, cx: &mut Context<'_>, handle: u32) -> Result<(), Exception> {
        self.flush(cx, handle).await?;
        let source = match self.links.get(&handle).map(|link| &link.direction) {
            Some(Direction::Outgoing(link)) => link.source.as_ref().map(|it| it.consumer.queue().clone()),
            _ => None,
        };
        match (self.remove(handle).or_else(|| self.detaching.remove(&handle)?), source) {
            (Some(dynamic), _) => delete_dynamic(cx, &dynamic).await,
            (None, Some(queue)) => {
                cx.writer.call(async { Ok::<_, Exception>(queue.stats().await) }).await.map(drop)
            }
            (None, None) => Ok(()),
        }
    }

    async fn detach(&mut self, cx: &mut Context<'_>, handle: u32, closed: bool) -> Result<(), Failure> {
        let is_answer = self.link(handle)?.is_none();
        self.close_link(cx, handle).await.map_err(Failure::Connection)?;
        if !is_answer {
            self.transport.send(&mut cx.writer.out, DETACH, &[Value::UInt(handle), Value::Bool(closed)]);
        }
        Ok(())
    }

    /// Ends all links, so that a client that closes in order finds its messages on any broker.
    pub(super) async fn close(&mut self, cx: &mut Context<'_>) -> Result<(), Exception> {
        for handle in self.links.keys().chain(self.detaching.keys()).copied().collect::<Vec<_>>() {
            self.close_link(cx, handle).await?;
        }
        Ok(())
    }

    fn fail(&mut self, cx: &mut Context<'_>, handle: u32, refusal: Refusal) {
        tracing::debug!(handle, ?refusal, "detaching an AMQP link");
        cx.metrics.exceptions.inc();
        let dynamic = self.remove(handle);
        self.detaching.insert(handle, dynamic);
        let error = refusal.in_vhost(&cx.listed.virtual_host).encode();
        let fields = [Value::UInt(handle), Value::Bool(true), Value::Described(&error)];
        self.transport.send(&mut cx.writer.out, DETACH, &fields);
    }

    /// `key` is that of the consumer in the inbox.
    pub(super) fn receive(&mut self, handle: u32, key: u64, event: Event) {
        if let Some(Direction::Outgoing(link)) = self.links.get_mut(&handle).map(|link| &mut link.direction)
            && let Some(source) = link.source.as_mut().filter(|source| source.key == key)
        {
            source.receive(event);
            self.busy.add(handle);
        }
    }

    /// Sends what is due, and returns whether links still have work.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        buffers: &mut Buffers,
        task: &mut std::task::Context<'_>,
    ) -> bool {
        let mut failed = Vec::new();
        let mut sending = Sending {
            transport: &mut self.transport,
            unsettled: &mut self.unsettled,
            renderer: &mut buffers.renderer,
        };
        self.busy.visit(|handle| {
            let polled = match self.links.get_mut(&handle).map(|link| &mut link.direction) {
                Some(Direction::Incoming(link)) => link.poll(cx, sending.transport, task),
                Some(Direction::Outgoing(link)) => link.poll(cx, &mut sending, task),
                None => Ok(false),
            };
            polled.map_err(|refusal| failed.push((handle, refusal))).unwrap_or(false)
        });
        failed.into_iter().for_each(|(handle, refusal)| self.fail(cx, handle, refusal));
        !self.busy.is_empty()
    }

    /// Detaches the links that the client may no longer use.
    pub(super) fn check_access(&mut self, cx: &mut Context<'_>) {
        let mut refusal = |link: &Link| match &link.direction {
            Direction::Outgoing(link) => {
                cx.access.check_queue(TopicOperation::Consume, &link.source.as_ref()?.queue).err()
            }
            Direction::Incoming(link) => match &link.destination {
                Destination::Fixed(address) => check_target_access(cx, address).err(),
                Destination::Anonymous | Destination::Management => None,
            },
        };
        let refused: Vec<_> =
            self.links.iter().filter_map(|(handle, link)| Some((*handle, refusal(link)?))).collect();
        refused.into_iter().for_each(|(handle, exception)| self.fail(cx, handle, exception.into()));
    }
}
