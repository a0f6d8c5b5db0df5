//! The messages between a connection and the coordinator of a group. Add new fields and variants only at the end.

use super::locks::Queue;
use bytes::Bytes;
use geminga_broker_catalog::reserved::Table;
use geminga_broker_gateway::table::ShardId;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rpc::{self as rpc, Channel, Kind, Message, Opening, Requests, RouteError};
use geminga_broker_rules::TopicError;
use geminga_common::names::NamespaceName;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Opens a stream. A member belongs to its group while the stream lasts.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Join {
    pub(super) namespace: NamespaceName,
    pub(super) group: String,
    /// The client id, unless the client only asks.
    pub(super) member: Option<String>,
    /// The member had a stream before, so the others may be about to return too.
    pub(super) is_return: bool,
    #[serde(default)]
    pub(super) description: Description,
}

/// A member as `mqadmin` shows it.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) address: String,
    pub(crate) version: i32,
    pub(crate) is_pulling: bool,
    pub(crate) is_broadcasting: bool,
}

/// A notification from a group's coordinator to a member.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Event {
    MembersChanged,
    /// An administrator has moved the group to these offsets of a topic's queues.
    Reset(String, Vec<(u32, u64)>),
    /// The fields and the body of a reply to the member's request.
    Reply(Vec<(String, String)>, #[serde(skip)] Bytes),
}

impl Message for Event {
    fn payloads(&mut self, visit: &mut dyn FnMut(&mut Bytes)) {
        if let Self::Reply(_, body) = self {
            visit(body);
        }
    }
}

impl Join {
    pub(super) fn shard(&self) -> ShardId {
        ShardId::of(&self.namespace, Table::RocketMqGroups, &self.group)
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    Members,
    /// With the id of the client.
    Lock(String, Vec<Queue>),
    Unlock(String, Vec<Queue>),
    /// Passes an event to all members. The answer lists those that it was sent to. It needs cluster level 8.
    Tell(Event),
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Answer {
    /// Empty while the members return after a move.
    pub(crate) members: Vec<String>,
    pub(crate) locked: Vec<Queue>,
    /// One for each of `members`.
    #[serde(default)]
    pub(crate) descriptions: Vec<Description>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Notice {
    Answer(u64, Answer),
    MembersChanged,
    Told(Event),
}

impl Message for Request {
    fn payloads(&mut self, visit: &mut dyn FnMut(&mut Bytes)) {
        if let Self::Tell(event) = self {
            event.payloads(visit);
        }
    }
}

impl Message for Notice {
    fn payloads(&mut self, visit: &mut dyn FnMut(&mut Bytes)) {
        if let Self::Told(event) = self {
            event.payloads(visit);
        }
    }
}

impl Opening for Join {
    const KIND: Kind = Kind::RocketMqGroup;
    type Command = (u64, Request);
    type Notice = Notice;
}

/// It must not wait.
type OnEvent = Box<dyn Fn(Event) + Send>;

/// A client that belongs to a group.
pub(crate) struct Member {
    pub(crate) id: String,
    pub(crate) description: Description,
    pub(crate) on_event: OnEvent,
}

struct State(Join, Option<OnEvent>);

impl rpc::Client for State {
    type Router = Session;
    type Open = Join;
    type Request = (Request, oneshot::Sender<Answer>);
    type Error = ();

    /// Clients wait no longer.
    const RETRY_TIMEOUT: Option<Duration> = Some(Duration::from_secs(3));

    fn opening(&self) -> Join {
        self.0.clone()
    }

    fn command(&mut self, id: u64, (request, _): &mut Self::Request) -> Result<(u64, Request), ()> {
        Ok((id, request.clone()))
    }

    fn receive(&mut self, requests: &mut Requests<Self>, notice: Notice) -> Result<(), ()> {
        self.0.is_return = true;
        match notice {
            Notice::Answer(id, answer) => requests
                .remove(id)
                .into_iter()
                .zip([answer])
                .for_each(|((_, reply), it)| drop(reply.send(it))),
            Notice::MembersChanged => self.1.iter().for_each(|notify| notify(Event::MembersChanged)),
            Notice::Told(event) => self.1.iter().for_each(|notify| notify(event.clone())),
        }
        Ok(())
    }

    fn error(&self, _: RouteError<TopicError>) {}

    fn standing(&self) -> Option<Duration> {
        self.0.member.as_ref().map(|_| Duration::ZERO)
    }
}

/// A client's way to the coordinator of a group, wherever that moves.
pub(crate) struct GroupLink(Channel<State>);

impl GroupLink {
    /// With `member`, the client belongs to the group until the link is dropped.
    pub(crate) fn new(
        core: &Arc<Core>,
        namespace: &NamespaceName,
        group: &str,
        member: Option<Member>,
    ) -> Self {
        let description = member.as_ref().map(|it| it.description.clone()).unwrap_or_default();
        let (member, on_event) = member.map(|it| (it.id, it.on_event)).unzip();
        let join = Join {
            namespace: namespace.clone(),
            group: group.to_owned(),
            member,
            is_return: false,
            description,
        };
        Self(Channel::new(Session::internal(core, namespace), join.shard().into(), State(join, on_event)))
    }

    pub(crate) async fn call(&self, request: Request) -> Result<Answer, TopicError> {
        let (reply, answer) = oneshot::channel();
        self.0.push((request, reply));
        answer.await.map_err(|_| TopicError::NotReady)
    }
}
