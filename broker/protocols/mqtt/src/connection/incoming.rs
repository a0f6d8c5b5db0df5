//! Handles a client's packets. Packets that arrive together share one permission check, one acquisition of the
//! shard's lock and one write of the session's row.

use super::confirms::{Confirm, Confirms, Publish, barrier};
use super::context::{Context, FINISH_TIMEOUT};
use super::keep_alive::KeepAlive;
use super::publishing::{self, Order};
use super::subscribe::{expand, subscribe, unsubscribe};
use crate::log::Once;
use crate::message::Message;
use crate::packet::{Ack, Decoder, Flow, Packet, RECEIVE_MAX, Request, Version, encode};
use crate::reason::Reason;
use crate::shard::Publishing;
use crate::state::{Admission, Session};
use crate::wire::Reader;
use bytes::BytesMut;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::timeout;

const BATCH_MAX: usize = 512;
/// Publishes that have waited this long for room no longer delay the pings and acknowledgements behind them.
const BLOCKED_AFTER: Duration = Duration::from_millis(100);
/// The most bytes of further publishes that are read while a publish is blocked.
const READ_AHEAD_BYTES: usize = 256 << 10;

/// The action for a packet, once the session's change is durable.
enum Step {
    Append(Publish, Box<Message>, Option<Once>),
    Confirm(Confirm),
    /// PUBREL.
    Release(u16, Reason),
}

/// The packets that are decoded and not yet handled.
struct Batch {
    flows: Vec<Flow>,
    /// The request or error that follows the flows.
    request: Result<Option<Request>, Reason>,
}

pub(super) async fn run(
    cx: &Context,
    reader: &mut Reader,
    confirms: &Confirms,
) -> Result<Infallible, Reason> {
    let mut decoder = Decoder::new(cx.connect.version, &cx.connect.client_id);
    let silence_max = cx.connect.silence_max();
    let mut keep_alive = KeepAlive::new(silence_max);
    let mut order = Order::default();
    loop {
        timeout(silence_max.unwrap_or(Duration::MAX), cx.output.ready_to_reply())
            .await
            .map_err(|_| Reason::KeepAliveTimeout)?;
        let next = tokio::select! {
            biased;
            next = reader.next(silence_max) => next,
            _ = cx.handle.signal.is_replaced.wait() => Err(Reason::TakenOver),
        };
        if let Err(Reason::Closed | Reason::TakenOver) = next {
            Box::pin(finish(cx, confirms)).await;
        }
        let first = next?;
        let mut flows = Vec::new();
        let request = decode_batch(first, reader, &mut decoder, cx.shard.deps.now_ms(), &mut flows);
        let mut batch = Batch { flows, request };
        // Boxed, so that an idle connection does not keep the memory of these futures.
        while !batch.flows.is_empty() {
            keep_alive
                .during(
                    cx,
                    Box::pin(handle_flows(cx, &mut batch, reader, &mut decoder, &mut order, confirms)),
                )
                .await?;
        }
        if let Some(request) = batch.request? {
            keep_alive.during(cx, Box::pin(handle_request(cx, request, confirms))).await?;
        }
    }
}

/// Waits for the client's messages, which its will and its next connection must follow.
async fn finish(cx: &Context, confirms: &Confirms) {
    let _ends_either_way =
        cx.shard.deps.core.storage_timer().timeout(FINISH_TIMEOUT, barrier(confirms)).await;
}

/// Decodes the packets that have arrived, up to the first request or error.
fn decode_batch(
    first: BytesMut,
    reader: &mut Reader,
    decoder: &mut Decoder,
    now_ms: u64,
    flows: &mut Vec<Flow>,
) -> Result<Option<Request>, Reason> {
    let mut next = Some(first);
    while let Some(packet) = next {
        match decoder.decode(packet, now_ms)? {
            Packet::Flow(flow) => flows.push(flow),
            Packet::Request(request) => return Ok(Some(request)),
        }
        next = if flows.len() < BATCH_MAX { reader.buffered()? } else { None };
    }
    Ok(None)
}

/// Under back-pressure, it reads ahead and leaves the packets that must wait in `batch`.
async fn handle_flows(
    cx: &Context,
    batch: &mut Batch,
    reader: &mut Reader,
    decoder: &mut Decoder,
    order: &mut Order,
    confirms: &Confirms,
) -> Result<(), Reason> {
    let steps = plan_flows(cx, std::mem::take(&mut batch.flows)).await?;
    let mut queued = pin!(queue_steps(cx, steps, order, confirms));
    let mut bytes = 0;
    if let Ok(result) = timeout(BLOCKED_AFTER, &mut queued).await {
        return result;
    }
    loop {
        if matches!(batch.request, Ok(Some(Request::Ping))) {
            cx.output.reply(encode::ping_response);
            batch.request = Ok(None);
        }
        let may_read =
            matches!(batch.request, Ok(None)) && batch.flows.len() < BATCH_MAX && bytes < READ_AHEAD_BYTES;
        let read = async {
            cx.output.ready_to_reply().await;
            reader.next_small().await
        };
        let packet = tokio::select! {
            biased;
            result = &mut queued => return result,
            packet = read, if may_read => packet,
        };
        let size = packet.as_ref().map_or(0, BytesMut::len);
        // A copy, because a slice could keep a whole read in memory.
        match packet.and_then(|packet| decoder.decode(packet[..].into(), cx.shard.deps.now_ms())) {
            Ok(Packet::Flow(flow @ (Flow::Publish { .. } | Flow::Ack { kind: Ack::Released, .. }))) => {
                batch.flows.push(flow);
                bytes += size;
            }
            Ok(Packet::Flow(ack)) => {
                plan_flows(cx, vec![ack]).await?.into_iter().try_for_each(|it| it.map(drop))?
            }
            Ok(Packet::Request(request)) => batch.request = Ok(Some(request)),
            Err(reason) => batch.request = Err(reason),
        }
    }
}

/// Applies flows to the session, and sends the PUBREL packets, which need not wait for the log.
async fn plan_flows(cx: &Context, flows: Vec<Flow>) -> Result<Vec<Result<Step, Reason>>, Reason> {
    let publishes = flows.iter().filter(|flow| matches!(flow, Flow::Publish { .. })).count();
    let has_acks = publishes < flows.len();
    let permission = if publishes > 0 { cx.access.publishing() } else { Publishing::Granted(Ok(())) };
    cx.shard.deps.metrics.received.inc_by(publishes as u64);
    cx.shard.traffic.received.fetch_add(publishes as u64, Relaxed);
    let needs_session =
        flows.iter().any(|flow| !matches!(flow, Flow::Publish { message, .. } if message.qos < 2));
    let plan_all = |mut session: Option<&mut Session>| -> Vec<_> {
        flows
            .into_iter()
            .filter_map(|flow| plan(cx, session.as_deref_mut(), flow, &permission).transpose())
            .collect()
    };
    let steps = if needs_session {
        cx.commit_flows(|session| plan_all(Some(session))).await?
    } else {
        plan_all(None)
    };
    if has_acks {
        cx.handle.signal.work.notify_one();
        for step in &steps {
            if let Ok(Step::Release(id, reason)) = *step {
                cx.output.reply(|out| encode::ack(out, cx.connect.version, Ack::Released, id, reason));
            }
        }
    }
    Ok(steps)
}

async fn queue_steps(
    cx: &Context,
    steps: Vec<Result<Step, Reason>>,
    order: &mut Order,
    confirms: &Confirms,
) -> Result<(), Reason> {
    let settings = cx.log.settings();
    for step in steps {
        cx.check_attached()?;
        let confirm = match step? {
            Step::Append(publish, message, once) => {
                order.queue(cx, settings, confirms, publish, message, once).await?
            }
            Step::Confirm(confirm) => confirm,
            Step::Release(..) => continue,
        };
        confirms.send(confirm).await.map_err(|_| Reason::Closed)?;
    }
    Ok(())
}

/// Publishes with QoS 0 and 1 need no session.
fn plan(
    cx: &Context,
    session: Option<&mut Session>,
    flow: Flow,
    permission: &Publishing,
) -> Result<Option<Step>, Reason> {
    let (id, message) = match flow {
        Flow::Ack { id, kind, is_error } => {
            return session.map_or(Ok(None), |session| plan_ack(cx, session, id, kind, is_error));
        }
        Flow::Publish { message, .. } if cx.quota_drain.ignores(message.qos) => return Ok(None),
        Flow::Publish { id, message } => (id, message),
    };
    let publish = Publish { id, qos: message.qos, sequence: None };
    // A dropped message is answered like a stored one.
    let allowed = publishing::check(cx, permission, &message)
        .map_err(|reason| if publishing::drops(cx, &message, reason) { Reason::Success } else { reason });
    let decided = |publish, reason| Step::Confirm(Confirm::Decided(publish, reason));
    let Some(session) = session.filter(|_| publish.qos == 2) else {
        return Ok(Some(
            allowed.map_or_else(|reason| decided(publish, reason), |()| Step::Append(publish, message, None)),
        ));
    };
    let once = match session.inbound.admit(id) {
        Admission::New(once) => once,
        Admission::InDoubt(once) if session.is_durable => once,
        // A session without rows has had only this connection, so the first copy is answered before this one.
        Admission::InDoubt(_) | Admission::Appended => return Ok(Some(decided(publish, Reason::Success))),
    };
    Reason::ReceiveMaximumExceeded
        .unless(cx.connect.version == Version::V3 || session.inbound.count() <= RECEIVE_MAX.into())?;
    session.must_save = true;
    let publish = Publish { sequence: Some(once.sequence), ..publish };
    Ok(Some(match allowed {
        Ok(()) => Step::Append(publish, message, session.is_durable.then_some(once)),
        Err(reason) => decided(publish, reason),
    }))
}

fn plan_ack(
    cx: &Context,
    session: &mut Session,
    id: u16,
    kind: Ack,
    is_error: bool,
) -> Result<Option<Step>, Reason> {
    let is_known = session.acknowledge(id, kind, is_error)?;
    let reason = if is_known { Reason::Success } else { Reason::PacketIdNotFound };
    Ok(match kind {
        Ack::Released => Some(Step::Confirm(Confirm::Complete(id, reason))),
        Ack::Received => (!is_error).then_some(Step::Release(id, reason)),
        Ack::Completed => None,
        Ack::Acknowledged => {
            cx.memberships.acknowledge(id);
            None
        }
    })
}

async fn handle_request(cx: &Context, request: Request, confirms: &Confirms) -> Result<(), Reason> {
    match request {
        Request::Ping => cx.output.reply(encode::ping_response),
        Request::Subscribe { id, subscription_id, mut filters } => {
            // The client's earlier publishes must be among the retained messages, and not among the new ones.
            barrier(confirms).await?;
            filters.iter_mut().for_each(|(filter, _)| expand(cx, filter));
            subscribe(cx, id, subscription_id, &filters).await?;
        }
        Request::Unsubscribe { id, mut filters } => {
            filters.iter_mut().for_each(|filter| expand(cx, filter));
            unsubscribe(cx, id, &filters).await?;
        }
        Request::Disconnect { keeps_will, expiry_secs } => {
            let expiry_secs = expiry_secs.unwrap_or(cx.connect.expiry_secs);
            Reason::ProtocolError.unless(expiry_secs == 0 || cx.connect.expiry_secs > 0)?;
            finish(cx, confirms).await;
            cx.report_end(Reason::Success);
            return cx.shard.with(|state| {
                state.sessions.attached(&cx.handle)?.expiry_secs = expiry_secs;
                state.disconnect(&cx.handle, keeps_will, cx.shard.deps.now_ms());
                Err(Reason::Closed)
            });
        }
    }
    Ok(())
}
