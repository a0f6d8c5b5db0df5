//! Answers a client's publishes in their order, each once it is durable.

use super::context::Context;
use crate::log::Receipt;
use crate::packet::{Ack, RECEIVE_MAX, Version, encode};
use crate::reason::Reason;
use crate::shard::Write;
use std::convert::Infallible;
use tokio::sync::{mpsc, oneshot};

/// With this many unanswered packets, the connection stops reading.
pub(super) const PENDING_MAX: usize = RECEIVE_MAX as usize;

/// Identifies a PUBLISH for its answer.
#[derive(Clone, Copy)]
pub(super) struct Publish {
    pub(super) id: u16,
    pub(super) qos: u8,
    /// Set for QoS 2 while the append is in doubt.
    pub(super) sequence: Option<u64>,
}

pub(super) enum Confirm {
    Appending(Publish, Receipt),
    /// A delayed message.
    Delaying(Publish, Write),
    /// A refused message, or a duplicate.
    Decided(Publish, Reason),
    /// PUBCOMP.
    Complete(u16, Reason),
    /// Notifies the sender that all earlier publishes are answered.
    Barrier(oneshot::Sender<()>),
}

pub(super) type Confirms = mpsc::Sender<Confirm>;

/// Waits until all earlier publishes are answered.
pub(super) async fn barrier(confirms: &Confirms) -> Result<(), Reason> {
    let (done, confirmed) = oneshot::channel();
    confirms.send(Confirm::Barrier(done)).await.map_err(|_| Reason::Closed)?;
    confirmed.await.map_err(|_| Reason::Closed)
}

pub(super) async fn run(cx: &Context, mut pending: mpsc::Receiver<Confirm>) -> Result<Infallible, Reason> {
    loop {
        match pending.recv().await.ok_or(Reason::Closed)? {
            Confirm::Appending(publish, receipt) => {
                let error =
                    receipt.await.err().map(|error| cx.shard.deps.report(cx.shard.namespace(), error));
                answer(cx, publish, error.unwrap_or(Reason::Success))?;
            }
            Confirm::Delaying(publish, write) => {
                write.durable().await.and_then(|()| answer(cx, publish, Reason::Success))?
            }
            Confirm::Decided(publish, reason) => answer(cx, publish, reason)?,
            Confirm::Complete(id, reason) => {
                cx.output.reply(|out| encode::ack(out, cx.connect.version, Ack::Completed, id, reason))
            }
            Confirm::Barrier(done) => _ = done.send(()),
        }
    }
}

fn answer(cx: &Context, publish: Publish, reason: Reason) -> Result<(), Reason> {
    if cx.quota_drain.ignores(publish.qos) {
        return Ok(());
    }
    if reason != Reason::Success {
        cx.shard.deps.metrics.refused.inc();
        // Without a negative acknowledgement, only a disconnect can report that the message was not stored.
        if !(cx.connect.version == Version::V5 && publish.qos > 0 && reason.refuses_one_message()) {
            reason.unless(reason == Reason::QuotaExceeded && cx.is_subscriber()?)?;
            cx.quota_drain.start(publish.qos);
            return Ok(());
        }
    }
    if let Some(sequence) = publish.sequence {
        cx.with_flows(|session| session.inbound.settle(sequence, reason == Reason::Success))?;
    }
    if publish.qos > 0 {
        let kind = if publish.qos == 1 { Ack::Acknowledged } else { Ack::Received };
        cx.output.reply(|out| encode::ack(out, cx.connect.version, kind, publish.id, reason));
    }
    Ok(())
}
