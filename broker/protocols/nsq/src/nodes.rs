//! The NSQ addresses of the brokers.

use crate::wire::VERSION;
use futures::future::join_all;
use geminga_broker_cluster::ownership::Member;
use geminga_broker_cluster::{Addresses, authority};
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rpc::{Key, Kind, Message, Opening, Router as _, Sender};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Clients give up a lookup after about two seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// A broker, as nsqlookupd describes an nsqd. A port that is not open is 0.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Node {
    remote_address: String,
    hostname: String,
    broadcast_address: String,
    tcp_port: u16,
    http_port: u16,
    version: String,
}

fn host_and_port(urls: &[String]) -> Option<(&str, u16)> {
    let (host, port) = authority(urls.first()?).rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}

impl Node {
    pub(crate) fn of(addresses: &Addresses) -> Self {
        let tcp = host_and_port(&addresses.nsq);
        let http = host_and_port(&addresses.nsq_http);
        let (host, _) = tcp.or(http).unwrap_or_default();
        Self {
            remote_address: addresses.member().id,
            hostname: host.to_owned(),
            broadcast_address: host.to_owned(),
            tcp_port: tcp.unwrap_or_default().1,
            http_port: http.unwrap_or_default().1,
            version: VERSION.to_owned(),
        }
    }
}

pub(crate) struct Nodes(Arc<Core>);

impl Nodes {
    pub(crate) fn start(core: &Arc<Core>) -> Arc<Self> {
        let nodes = Arc::new(Self(core.clone()));
        core.rpc().serve(core, |core, _, Describe, answer| {
            answer.send(Node::of(core.addresses()));
            std::future::ready(Sender::new(drop))
        });
        nodes
    }

    /// The members that answer and have a TCP port. Without any, it lists this broker, which serves every topic.
    pub(crate) async fn among(&self, members: &[Member]) -> Vec<Node> {
        let answers = members.iter().map(|member| tokio::time::timeout(ANSWER_TIMEOUT, self.ask(member)));
        let mut nodes: Vec<_> = join_all(answers).await.into_iter().flatten().flatten().collect();
        if nodes.iter().all(|node| node.tcp_port == 0) {
            nodes.push(Node::of(self.0.addresses()));
        }
        nodes.retain(|node| node.tcp_port != 0);
        nodes
    }

    async fn ask(&self, member: &Member) -> Option<Node> {
        let session = Session::unauthenticated(self.0.clone(), Arc::default());
        session.stream(&Key::Broker(member.id.clone()), Describe).await.ok()?.receive().await
    }
}

/// Asks a broker for its [`Node`].
#[derive(Serialize, Deserialize)]
struct Describe;

impl Opening for Describe {
    const KIND: Kind = Kind::NsqNode;
    type Command = ();
    type Notice = Node;
}

impl Message for Node {}
