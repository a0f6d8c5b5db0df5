//! The connections from a broker to the others, for one client of a listener that presents the cluster as one broker.
//!
//! Each starts with a [`Hello`], and then carries Kafka requests. The
//! credentials stay on the client's broker, which monitors them. A request that waits for records is answered as soon as
//! the next one arrives.

use super::{End, Server};
use crate::client::{Pending, Pipeline};
use crate::context::Context;
use bytes::Bytes;
use futures::future::{BoxFuture, select_all};
use geminga_broker_rpc::{Caller, Kind, PeerStream};
use geminga_common::clock::Mono;
use geminga_common::names::NamespaceName;
use geminga_common::tasks::OnFailure;
use kafka_protocol::messages::ApiKey;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;

/// The buffer of the connection to this broker itself.
const LOCAL_BUFFER: usize = 256 << 10;
/// How long the requests for an unreachable broker are refused without another attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A broker's member id.
pub(super) type Target = Arc<str>;
type Serve = fn(Server, PeerStream) -> BoxFuture<'static, ()>;

#[derive(Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) caller: Caller,
    pub(super) namespace: NamespaceName,
    pub(super) address: SocketAddr,
    pub(super) software: String,
}

/// A share session: its next epoch and its partitions.
pub(super) type ShareSession = (i32, BTreeSet<(Uuid, i32)>);

pub(super) struct Relay {
    address: SocketAddr,
    serve_locally: Serve,
    open: HashMap<Target, Pipeline>,
    /// Each with the time of the next attempt.
    unreachable: HashMap<Target, Mono>,
    /// By group and member id.
    pub(super) share_sessions: HashMap<(String, String), ShareSession>,
    /// Decides which brokers get the few records that a request allows.
    pub(super) turn: usize,
}

impl Relay {
    pub(super) fn new(address: SocketAddr, serve_locally: Serve) -> Self {
        Self {
            address,
            serve_locally,
            open: Default::default(),
            unreachable: Default::default(),
            share_sessions: Default::default(),
            turn: Default::default(),
        }
    }

    /// The brokers that this client has used.
    pub(super) fn targets(&self) -> impl Iterator<Item = Target> {
        self.open.keys().cloned()
    }

    async fn connect(&self, cx: &Context, target: &str) -> Option<Pipeline> {
        let core = &cx.shared.core;
        let mut stream: PeerStream = if target == cx.ports.nodes.own().broker {
            let (near, far) = tokio::io::duplex(LOCAL_BUFFER);
            let serve = (self.serve_locally)((cx.shared.clone(), cx.ports.clone()), Box::new(far));
            core.tasks().spawn(format!("relayed kafka connection {}", self.address), OnFailure::Log, serve);
            Box::new(near)
        } else {
            cx.ports.nodes.all().iter().find(|it| it.broker == target)?;
            tokio::time::timeout(CONNECT_TIMEOUT, core.rpc().relay(Kind::KafkaClient, target))
                .await
                .ok()?
                .ok()?
        };
        let caller = cx.session.to_caller();
        let software = cx.client.version().to_owned();
        let hello = Hello { caller, namespace: cx.namespace.clone(), address: self.address, software };
        cx.shared.core.encoding().greet(&mut stream, &hello).await.ok()?;
        let (input, output) = tokio::io::split(stream);
        Some(Pipeline::new(Box::new(input), Box::new(output)))
    }

    /// Connects to a broker, and returns whether it can be reached.
    pub(super) async fn try_reach(&mut self, cx: &Context, target: &Target) -> Result<bool, End> {
        let now = || cx.shared.core.clock().mono();
        if !self.open.contains_key(target) && self.unreachable.get(target).is_none_or(|at| *at <= now()) {
            match self.connect(cx, target).await {
                Some(pipeline) => drop(self.open.insert(target.clone(), pipeline)),
                None => drop(self.unreachable.insert(target.clone(), now() + RETRY_PAUSE)),
            }
        }
        Ok(self.open.contains_key(target))
    }

    /// The broker to send to. If the owner is unknown or unreachable, this broker answers that it is not the owner.
    pub(super) async fn reach(&mut self, cx: &Context, owner: Option<Target>) -> Result<Target, End> {
        if let Some(owner) = owner
            && self.try_reach(cx, &owner).await?
        {
            return Ok(owner);
        }
        let own = cx.ports.nodes.own().broker.as_str().into();
        self.try_reach(cx, &own).await.map(|_| own)
    }

    /// Sends to a result of [`Self::reach`].
    pub(super) async fn send(
        &mut self,
        cx: &Context,
        target: &Target,
        api: (ApiKey, i16),
        body: &[u8],
    ) -> Result<Pending, End> {
        let pipeline =
            self.open.get_mut(target).ok_or_else(|| End::Relay(format!("no connection to {target}")))?;
        pipeline.send(api, &cx.client_id, body).await.map_err(End::from)
    }

    /// Sends a request to each of some brokers, and returns the responses. With `waits`, the first ends the others' wait.
    pub(super) async fn ask_all(
        &mut self,
        cx: &Context,
        api: (ApiKey, i16),
        waits: bool,
        requests: Vec<(Target, Bytes)>,
    ) -> Result<Vec<Bytes>, End> {
        let mut targets = Vec::new();
        let mut pending = Vec::new();
        let mut responses = Vec::new();
        for (target, body) in requests {
            pending.push(self.send(cx, &target, api, &body).await?);
            targets.push(target);
        }
        let mut interrupts = Vec::new();
        if waits && pending.len() > 1 {
            let (first, index, rest) = select_all(pending).await;
            responses.push(first?);
            targets.swap_remove(index);
            pending = rest;
            for target in &targets {
                interrupts.push(self.send(cx, target, (ApiKey::ApiVersions, 0), &[]).await?);
            }
        }
        responses.extend(futures::future::try_join_all(pending).await?);
        futures::future::try_join_all(interrupts).await?;
        Ok(responses)
    }
}
