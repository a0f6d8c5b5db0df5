//! The stream between a connected member of a shared subscription and the shard of its group.
//! The member sends the positions that it acknowledges. The consumer's window bounds both directions.

use super::coordinator::{Coordinator, starts};
use super::requests::shard_of;
use super::service::Shards;
use crate::log::Log;
use crate::packet::split_shared;
use crate::reason::Reason;
use crate::state::{Member, Position, Signal};
use geminga_broker_rpc::{Kind, Message, Opening, Sender, Stream, WithBody};
use geminga_common::names::NamespaceName;
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Join {
    pub(crate) namespace: NamespaceName,
    /// `$share/group/filter`.
    pub(crate) filter: String,
    pub(crate) member: Member,
    pub(crate) receive_max: u16,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Ack(pub(crate) Position);

#[derive(Serialize, Deserialize)]
pub(crate) enum Notice {
    /// The first notice, with a reason code. On success, the membership is durable.
    Joined(u8),
    /// Its body is in the entry format.
    Message(Position),
}

impl Opening for Join {
    const KIND: Kind = Kind::MqttGroup;
    type Command = Ack;
    type Notice = WithBody<Notice>;
}

impl Message for Ack {}

/// Serves the group's end of a stream.
pub(crate) async fn serve(shards: Arc<Shards>, join: Join, mut stream: Stream<WithBody<Notice>, Ack>) {
    let shards = &*shards;
    let sender = stream.sender.clone();
    let Ok(shard) = Box::pin(shards.table.local(&shard_of(&join.namespace, &join.filter))).await else {
        return;
    };
    let serve = async {
        let consumer = match Box::pin(Consumer::join(shards, &shard, &join)).await {
            Ok(consumer) => consumer,
            Err(reason) => return sender.send(Notice::Joined(reason as u8).into()),
        };
        sender.send(Notice::Joined(Reason::Success as u8).into());
        tokio::select! {
            _ = consumer.send_messages(&sender) => {}
            _ = consumer.receive_acks(&mut stream) => {}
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
        let name = &*join.filter;
        let log = shards.deps.logs.existing(&join.namespace).await?.ok_or(Reason::Unavailable)?;
        match shard.with(|state| state.groups.named(name).map(|group| group.needs_member_check())) {
            Some(true) => _ = shards.requests.check_members(shard, name).await,
            Some(false) => {}
            None => Reason::QuotaExceeded.unless(!shard.shard.is_full())?,
        }
        let _following = shard.follow(&log).await?;
        let ends = starts(&log, &[split_shared(name).ok_or(Reason::InvalidFilter)?.1]).await?.ends;
        let (signal, write) = shard.write(|state| state.join(name, &join.member, join.receive_max, &ends));
        let consumer = Self { shard, log, name, signal: signal? };
        write.durable().await.map(|()| consumer)
    }

    async fn send_messages(&self, sender: &Sender<WithBody<Notice>>) -> Option<Infallible> {
        loop {
            let now_ms = self.shard.deps.now_ms();
            let (due_ms, (messages, wanted)) = self.shard.with(|state| {
                let group = state.groups.named(self.name)?;
                let due_ms = group.release_due(&self.signal, now_ms);
                Some((due_ms, group.take(&self.signal)?))
            })?;
            for (partition, stored) in messages {
                let entry = crate::format::encode(&stored.message);
                sender.send(WithBody(Notice::Message((partition, stored.index)), entry));
            }
            if let Some(wanted) = wanted {
                let fetched = self.shard.fetch(&self.log, wanted).await.ok()?;
                self.shard.with(|state| {
                    state.groups.named(self.name).map(|group| group.fill(&self.signal, fetched))
                });
            }
            let work = self.signal.work.notified();
            match due_ms.map(|at_ms| at_ms.saturating_sub(self.shard.deps.now_ms())) {
                Some(wait_ms) => _ = timeout(Duration::from_millis(wait_ms), work).await,
                None => work.await,
            }
            tokio::task::consume_budget().await;
        }
    }

    async fn receive_acks(&self, stream: &mut Stream<WithBody<Notice>, Ack>) -> Option<Infallible> {
        loop {
            let first = stream.receive().await?;
            let acks = std::iter::once(first).chain(std::iter::from_fn(|| stream.buffered()));
            let positions: Vec<_> = acks.map(|ack| ack.0).collect();
            self.shard.with(|state| {
                state.groups.named(self.name).map(|group| group.acknowledge(&self.signal, &positions))
            });
        }
    }
}
