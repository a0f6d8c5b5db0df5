//! Relays a client to the broker that owns its session, because MQTT clients cannot be redirected.
//!
//! The client's broker sends a [`Hello`]. The owner answers with one
//! byte, or closes the stream if it does not own the shard. The packets after CONNECT then follow unchanged. The
//! credentials stay on the client's broker, which monitors them.

use crate::attempt::Attempt;
use crate::connection::{self, Applicant};
use crate::packet::{Connect, encode};
use crate::reason::Reason;
use crate::shard::{Access, Coordinator, Deps, Shards, shard_of};
use crate::wire::{Output, Reader, Wire};
use futures::future::BoxFuture;
use geminga_broker_cluster::ownership::Member;
use geminga_broker_gateway::idle::Held;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rpc::{Caller, Kind, PeerStream, read_greeting};
use geminga_common::names::NamespaceName;
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

/// How long the owner may take to read the last packets of a client that has left.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub(crate) struct Hello {
    caller: Caller,
    namespace: NamespaceName,
    address: String,
    connect: Connect,
}

/// Opens a stream to the owner. `None` if it is unreachable or no longer the owner.
pub(crate) async fn open(core: &Core, owner: &Member, applicant: &Applicant) -> Option<Wire> {
    let Applicant { connect, access, address } = applicant;
    let hello = Hello {
        caller: access.identity.to_caller(),
        namespace: access.namespace.clone(),
        address: address.clone(),
        connect: connect.clone(),
    };
    let mut stream = core.rpc().relay(Kind::MqttClient, &owner.id).await.ok()?;
    core.encoding().greet(&mut stream, &hello).await.ok()?;
    stream.read_u8().await.ok()?;
    Some(Wire::new(stream))
}

/// Copies in both directions until one ends, and closes both. The owner checks the packets.
pub(crate) async fn run(
    deps: &Deps,
    client: &mut Wire,
    owner: &mut Wire,
    applicant: &Applicant,
    login_lost: impl Future<Output = Reason>,
) {
    let connect = &applicant.connect;
    owner.reader.allow(usize::MAX);
    let mut has_connack = false;
    let reason = tokio::select! {
        Err(reason) = copy_to_owner(&mut client.reader, &owner.output, connect) => reason,
        Err(_) = copy_to_client(&mut owner.reader, &client.output, &mut has_connack) => Reason::Unavailable,
        reason = login_lost => reason,
        never = client.writer.run() => match never {},
        never = owner.writer.run() => match never {},
    };
    if !has_connack {
        let attempt = Attempt::new(connect, &applicant.access.namespace, &applicant.address);
        deps.refuse(&attempt, &client.output, reason);
    } else if reason != Reason::Unavailable {
        // An owner that closes the stream has sent its own DISCONNECT, unless it crashed.
        client.output.push(|out| encode::disconnect(out, connect.version, reason));
    }
    tokio::join!(client.close(), owner.close_within(DRAIN_TIMEOUT));
}

async fn copy_to_owner(client: &mut Reader, owner: &Output, connect: &Connect) -> Result<Infallible, Reason> {
    // The owner enforces the keep-alive. This longer limit applies if the owner's close cannot be seen.
    let silence_max = connect.silence_max().map_or(Duration::MAX, |limit| limit + DRAIN_TIMEOUT);
    loop {
        owner.ready().await;
        let bytes = timeout(silence_max, client.chunk()).await.map_err(|_| Reason::KeepAliveTimeout)??;
        owner.push(|out| out.extend_from_slice(&bytes));
    }
}

/// Copies whole packets, so that a DISCONNECT can follow at any time.
async fn copy_to_client(
    owner: &mut Reader,
    client: &Output,
    has_connack: &mut bool,
) -> Result<Infallible, Reason> {
    loop {
        client.ready().await;
        let first = owner.next(None).await?;
        *has_connack = true;
        let rest = std::iter::from_fn(|| owner.buffered().ok()?);
        client
            .push(|out| std::iter::once(first).chain(rest).for_each(|packet| out.extend_from_slice(&packet)));
    }
}

/// Serves a client that another broker relays.
pub(crate) fn serve(shards: Arc<Shards>, mut stream: PeerStream) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let limit = shards.deps.core.config().handshake_timeout();
        if let Ok(Some((shard, applicant))) = timeout(limit, Box::pin(accept(&shards, &mut stream))).await {
            let mut wire = Wire::new(stream);
            connection::serve(&shards, &shard, &mut wire, applicant, std::future::pending()).await;
            wire.close().await;
        }
    })
}

async fn accept(shards: &Shards, stream: &mut PeerStream) -> Option<(Held<Coordinator>, Box<Applicant>)> {
    let Hello { caller, namespace, address, connect } = read_greeting(stream).await?;
    let access =
        Access::new(Session::of_caller(&shards.deps.core, caller).await.ok()?, namespace, &connect.client_id)
            .ok()?;
    let shard = shards.table.local(&shard_of(&access.namespace, &connect.client_id)).await.ok()?;
    stream.write_u8(1).await.ok()?;
    stream.flush().await.ok()?;
    Some((shard, Box::new(Applicant { connect, access, address })))
}
