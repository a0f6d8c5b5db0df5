//! The stream between a connected member of a shared subscription and the shard of its group.
//!
//! | Sender | First frame | Later frames |
//! |---|---|---|
//! | member | [`Join`], as JSON | an acknowledged position |
//! | group | a reason code | a position, then a message in the entry format |
//!
//! A position is a partition (4 bytes) and an index (8 bytes), big endian. The consumer's window bounds both
//! directions.

use super::coordinator::{Coordinator, ends};
use super::requests::shard_of;
use super::service::Shards;
use crate::log::Log;
use crate::message::Message;
use crate::packet::split_shared;
use crate::reason::Reason;
use crate::state::{Member, Position, Signal};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use geminga_broker_core::streams::{FrameReader, FrameSender, PeerStream, StreamService, frames};
use geminga_common::names::NamespaceName;
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::sync::Arc;

/// The header of these streams.
pub(crate) const HEADER: &[u8] = b"group";

#[derive(Serialize, Deserialize)]
pub(crate) struct Join {
    pub(crate) namespace: NamespaceName,
    /// `$share/group/filter`.
    pub(crate) filter: String,
    pub(crate) member: Member,
    pub(crate) receive_max: u16,
}

fn put_position(out: &mut BytesMut, (partition, index): Position) {
    out.put_u32(partition);
    out.put_u64(index);
}

fn get_position(frame: &mut Bytes) -> Option<Position> {
    Some((frame.try_get_u32().ok()?, frame.try_get_u64().ok()?))
}

/// Acknowledges one message to its group.
pub(crate) struct Ticket {
    sender: FrameSender,
    position: Position,
}

impl Ticket {
    pub(crate) fn acknowledge(self) {
        self.sender.send_with(|out| put_position(out, self.position));
    }

    /// Whether the stream has ended, so that the group sends the message again.
    pub(crate) fn is_void(&self) -> bool {
        self.sender.is_closed()
    }
}

/// The member's end of the stream.
pub(crate) struct GroupLink {
    sender: FrameSender,
    reader: FrameReader,
}

impl Drop for GroupLink {
    fn drop(&mut self) {
        self.sender.close();
    }
}

impl GroupLink {
    /// Returns once the membership is durable. [`Reason::Unavailable`] is retryable.
    pub(crate) async fn open(shards: &Shards, join: &Join) -> Result<Self, Reason> {
        let (core, owner) =
            (&shards.deps.core, shards.table.owner(&shard_of(&join.namespace, &join.filter)).await?);
        let (sender, mut reader) =
            frames(core.tasks(), core.streams().open(&owner, StreamService::MqttClient, HEADER).await?);
        sender.send(&serde_json::to_vec(join).map_err(|_| Reason::Refused)?);
        let code = reader.next().await.ok_or(Reason::Unavailable)?[0];
        Reason::QuotaExceeded.unless(code != Reason::QuotaExceeded as u8)?;
        Reason::Unavailable.unless(code == Reason::Success as u8).map(|()| Self { sender, reader })
    }

    pub(crate) async fn next(&mut self) -> Option<(Message, Ticket)> {
        let mut frame = self.reader.next().await?;
        let ticket = Ticket { sender: self.sender.clone(), position: get_position(&mut frame)? };
        Some((crate::format::decode(&frame)?, ticket))
    }
}

/// Serves the group's end of a stream.
pub(crate) async fn serve(shards: &Shards, stream: PeerStream) {
    let (sender, mut reader) = frames(shards.deps.core.tasks(), stream);
    let Some(Ok(join)) = reader.next().await.map(|frame| serde_json::from_slice::<Join>(&frame)) else {
        return;
    };
    let Ok(shard) = Box::pin(shards.table.local(&shard_of(&join.namespace, &join.filter))).await else {
        return;
    };
    let serve = async {
        let consumer = match Box::pin(Consumer::join(shards, &shard, &join)).await {
            Ok(consumer) => consumer,
            Err(reason) => return sender.send(&[reason as u8]),
        };
        sender.send(&[Reason::Success as u8]);
        tokio::select! {
            _ = consumer.send_messages(&sender) => {}
            _ = consumer.receive_acks(&mut reader) => {}
        }
    };
    shard.ended.child_token().run_until_cancelled(serve).await;
    shard.check_groups();
}

struct Consumer<'a> {
    shard: &'a Coordinator,
    log: Arc<Log>,
    name: &'a str,
    signal: Arc<Signal>,
}

impl Drop for Consumer<'_> {
    fn drop(&mut self) {
        self.shard.with(|state| state.groups.named(self.name).map(|group| group.disconnect(&self.signal)));
    }
}

impl<'a> Consumer<'a> {
    async fn join(shards: &Shards, shard: &'a Coordinator, join: &'a Join) -> Result<Self, Reason> {
        let (name, log) =
            (&*join.filter, shards.deps.logs.existing(&join.namespace).await?.ok_or(Reason::Unavailable)?);
        match shard.with(|state| state.groups.named(name).map(|group| group.needs_member_check())) {
            Some(true) => _ = shards.requests.check_members(shard, name).await,
            Some(false) => {}
            None => Reason::QuotaExceeded.unless(!shard.shard.is_full())?,
        }
        let _following = shard.follow(&log).await?;
        let ends = ends(&log, &[split_shared(name).ok_or(Reason::InvalidFilter)?.1]).await?;
        let (signal, write) = shard.write(|state| state.join(name, &join.member, join.receive_max, &ends));
        let consumer = Self { shard, log, name, signal: signal? };
        write.durable().await.map(|()| consumer)
    }

    async fn send_messages(&self, sender: &FrameSender) -> Option<Infallible> {
        loop {
            let (messages, wanted) =
                self.shard.with(|state| state.groups.named(self.name)?.take(&self.signal))?;
            for (partition, stored) in messages {
                sender.send_with(|out| {
                    put_position(out, (partition, stored.index));
                    out.put_slice(&crate::format::encode(&stored.message));
                });
            }
            if let Some(wanted) = wanted {
                let fetched = self.shard.fetch(&self.log, wanted).await.ok()?;
                self.shard.with(|state| {
                    state.groups.named(self.name).map(|group| group.fill(&self.signal, fetched))
                });
            }
            self.signal.work.notified().await;
            tokio::task::consume_budget().await;
        }
    }

    async fn receive_acks(&self, reader: &mut FrameReader) -> Option<Infallible> {
        loop {
            let first = reader.next().await?;
            let frames = std::iter::once(first).chain(std::iter::from_fn(|| reader.buffered()));
            let positions: Vec<_> = frames.filter_map(|mut frame| get_position(&mut frame)).collect();
            self.shard.with(|state| {
                state.groups.named(self.name).map(|group| group.acknowledge(&self.signal, &positions))
            });
        }
    }
}
