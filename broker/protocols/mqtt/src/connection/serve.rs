//! Runs a connection from CONNACK to DISCONNECT.

use super::context::{Applicant, Context};
use super::{confirms, incoming, outgoing, statistics};
use crate::attempt::Attempt;
use crate::packet::encode;
use crate::reason::Reason;
use crate::shard::{Coordinator, Shards};
use crate::wire::{Output, Wire};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long a client waits for the log and its session's rows before it is refused.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns when the connection has ended, with its last packet queued. `login_lost` ends it early.
pub(crate) async fn serve(
    shards: &Arc<Shards>,
    shard: &Arc<Coordinator>,
    wire: &mut Wire,
    applicant: Box<Applicant>,
    login_lost: impl Future<Output = Reason>,
) {
    // A child token has its own lock, so connections do not contend when they poll it.
    let ended = shard.ended.child_token();
    wire.reader.count_in(shards.deps.core.receive_budget(), &applicant.address);
    let keep_alive =
        applicant.connect.server_keep_alive(shards.deps.core.config().mqtt_keep_alive_max_seconds);
    let Some(cx) = Box::pin(attach(shards, shard, &wire.output, applicant, &ended)).await else { return };
    let version = cx.connect.version;
    let core = &shards.deps.core;
    let packet_max = core.size_limits().announced(core.clock().mono());
    wire.reader.allow(packet_max);
    wire.output.push(|out| encode::accept(out, &cx.connect, cx.is_resumed, packet_max, keep_alive));
    let (confirms, pending) = tokio::sync::mpsc::channel(confirms::PENDING_MAX);
    let reason = tokio::select! {
        Err(reason) = incoming::run(&cx, &mut wire.reader, &confirms) => reason,
        Err(reason) = confirms::run(&cx, pending) => reason,
        Err(reason) = outgoing::run(&cx) => reason,
        Err(reason) = cx.quota_drain.run(|| cx.unacked()) => reason,
        Err(reason) = statistics::run(&cx, shards) => reason,
        never = wire.writer.run() => match never {},
        Err(reason) = monitor_grants(&cx) => reason,
        reason = login_lost => reason,
        reason = cx.handle.signal.closed.wait() => *reason,
        () = ended.cancelled() => Reason::ShuttingDown,
    };
    cx.report_end(reason);
    tracing::debug!(client_id = ?cx.connect.client_id, ?reason, "an MQTT connection ended");
    shards.deps.metrics.invalid_packets.inc_by(reason.is_invalid_packet().into());
    wire.output.push(|out| encode::disconnect(out, version, reason));
}

/// Attaches the client to its session, or refuses it.
async fn attach(
    shards: &Arc<Shards>,
    shard: &Arc<Coordinator>,
    output: &Arc<Output>,
    applicant: Box<Applicant>,
    ended: &CancellationToken,
) -> Option<Box<Context>> {
    let attempt = Attempt::new(&applicant.connect, &applicant.access.namespace, &applicant.address);
    let attach = Context::attach(shards, shard, *applicant, output.clone());
    let attached =
        shards.deps.core.storage_timer().timeout(ATTACH_TIMEOUT, ended.run_until_cancelled(attach)).await;
    let attached = attached.ok().flatten().unwrap_or(Err(Reason::Unavailable));
    attached.inspect_err(|reason| shards.deps.refuse(&attempt, output, *reason)).ok()
}

/// Fails when the client may no longer connect or receive its messages. Publishes are checked as they arrive.
async fn monitor_grants(cx: &Context) -> Result<Infallible, Reason> {
    let Some(mut changes) = cx.shard.deps.core.access_changes() else { return std::future::pending().await };
    loop {
        cx.access.refresh(&cx.connect.client_id)?;
        cx.subscriptions()?.iter().try_for_each(|it| cx.access.check_subscribe(&it.filter))?;
        changes.changed().await.map_err(|_| Reason::ShuttingDown)?;
    }
}
