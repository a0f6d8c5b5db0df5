//! The messages between a consumer's connection and the coordinator of its group. Add new fields and variants only at
//! the end.

use geminga_broker_catalog::reserved::Table;
use geminga_broker_gateway::Session;
use geminga_broker_gateway::table::ShardId;
use geminga_broker_rpc::{self as rpc, Channel, Kind, Message, Opening, Requests, RouteError};
use geminga_broker_rules::TopicError;
use geminga_common::names::{NamespaceName, SubscriptionName, TopicName, percent_encode};
use geminga_proto::pulsar::ScalableConsumerType;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// The longest name of a consumer, in bytes.
const NAME_BYTES_MAX: usize = 1024;

/// Opens a member's stream. Its only command is to leave.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Join {
    namespace: NamespaceName,
    /// The kind of its consumers, the topic and the subscription; see `members`.
    pub(super) group: String,
    pub(super) member: String,
}

impl Join {
    pub(crate) fn new(
        topic: &TopicName,
        subscription: &SubscriptionName,
        kind: ScalableConsumerType,
        member: &str,
    ) -> Result<Self, TopicError> {
        if member.len() > NAME_BYTES_MAX {
            let text = format!("the consumer name has {} bytes; the limit is {NAME_BYTES_MAX}", member.len());
            return Err(TopicError::NotAllowed(text));
        }
        let [topic_name, subscription] = [topic.local(), subscription.as_str()].map(percent_encode);
        let group = format!("{}/{topic_name}/{subscription}", kind as i32);
        Ok(Self { namespace: topic.namespace().clone(), group, member: member.to_owned() })
    }

    pub(super) fn shard(&self) -> ShardId {
        ShardId::of(&self.namespace, Table::PulsarGroups, &self.group)
    }
}

impl Opening for Join {
    const KIND: Kind = Kind::PulsarGroup;
    type Command = ();
    type Notice = Notice;
}

/// A member's place among the members of its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Share {
    pub(super) position: u32,
    pub(super) members: u32,
}

impl Share {
    /// The indexes of its partitions, without an end.
    pub(crate) fn partitions(self) -> impl Iterator<Item = u32> {
        (self.position..).step_by(self.members as usize)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Notice {
    Share(Share),
    /// A consumer with the member's name has left.
    Left,
    Refused(String),
}

impl Message for Notice {}

/// `None` until the coordinator has answered.
type Status = Option<Result<Share, TopicError>>;

struct State {
    join: Join,
    status: watch::Sender<Status>,
}

impl rpc::Client for State {
    type Router = Session;
    type Open = Join;
    type Request = oneshot::Sender<()>;
    type Error = ();

    const RETRY_TIMEOUT: Option<Duration> = Some(Duration::from_secs(10));

    fn opening(&self) -> Join {
        self.join.clone()
    }

    fn command(&mut self, _: u64, _: &mut Self::Request) -> Result<(), ()> {
        Ok(())
    }

    fn receive(&mut self, requests: &mut Requests<Self>, notice: Notice) -> Result<(), ()> {
        let status = match notice {
            Notice::Share(share) => Ok(share),
            Notice::Left => Err(TopicError::ConsumerBusy("a consumer with the same name has left")),
            Notice::Refused(reason) => Err(TopicError::NotAllowed(reason)),
        };
        if status.is_err() {
            while let Some(left) = requests.remove_oldest() {
                let _caller_may_be_gone = left.send(());
            }
            requests.end(self, ());
        }
        self.status.send_replace(Some(status));
        Ok(())
    }

    fn error(&self, _: RouteError<TopicError>) {}

    fn standing(&self) -> Option<Duration> {
        Some(Duration::ZERO)
    }
}

/// A consumer's way to the coordinator of its group, wherever that moves. Dropping it counts as a disconnection.
pub(crate) struct Member {
    channel: Channel<State>,
    status: watch::Receiver<Status>,
}

impl Member {
    pub(crate) fn join(session: Session, join: Join) -> Self {
        let (sender, status) = watch::channel(None);
        Self { channel: Channel::new(session, join.shard().into(), State { join, status: sender }), status }
    }

    /// Waits until its share is another than `known`. Fails when it is no longer a member.
    pub(crate) async fn next_share(&self, known: Option<Share>) -> Result<Share, TopicError> {
        let known = known.map(Ok);
        let mut status = self.status.clone();
        let news = status.wait_for(|status| *status != known).await.ok().and_then(|status| status.clone());
        news.unwrap_or(Err(TopicError::NotReady))
    }

    /// Returns when the others have been given its partitions.
    pub(crate) async fn leave(&self) -> Result<(), TopicError> {
        let (left, answer) = oneshot::channel();
        self.channel.push(left);
        answer.await.map_err(|_| TopicError::NotReady)
    }
}
