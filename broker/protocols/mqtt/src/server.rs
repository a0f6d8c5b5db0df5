//! Reads a client's CONNECT, authenticates it, and passes it to the owner of its session.

use crate::attempt::Attempt;
use crate::connection::{self, Applicant};
use crate::login::Login;
use crate::packet::{Connect, UncheckedConnect, UserInfo, Version, version_of};
use crate::reason::Reason;
use crate::relay;
use crate::shard::{Access, Coordinator, Shards, group_link, shard_of};
use crate::wire::Wire;
use futures::future::BoxFuture;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::idle::Held;
use geminga_broker_rpc::{Kind, PeerStream};
use geminga_broker_rules::{Client, TopicError};
use geminga_common::connections::ConnectionPermit;
use geminga_common::metrics::Counted;
use geminga_common::names::NamespaceName;
use geminga_common::tls::{PeerCertificate, Stream};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a client waits for its shard to have an owner before it is refused.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(20);
const ROUTE_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The details of a connection before its first byte.
struct Arrival<'a> {
    address: SocketAddr,
    certificate: Option<PeerCertificate>,
    permit: &'a ConnectionPermit,
    default_namespace: &'a NamespaceName,
}

enum Route {
    Local(Held<Coordinator>),
    Relayed(Box<Wire>),
}

struct Admitted {
    login: Login,
    applicant: Box<Applicant>,
    route: Route,
    /// Counts against the tenant's connection quota.
    _quota: Arc<dyn Client>,
}

/// Serves clients of the MQTT protocol. Cheap to clone.
#[derive(Clone)]
pub struct MqttServer {
    shards: Arc<Shards>,
}

impl MqttServer {
    /// Lets this broker own sessions and partitions, which every broker must do even without an MQTT port.
    #[must_use]
    pub fn start(core: &Arc<Core>) -> Self {
        let shards = Shards::start(core);
        core.rpc().describe::<relay::Hello>();
        core.rpc().serve_relays(Kind::MqttClient, &shards, relay::serve);
        core.rpc().serve_in_tasks(&shards, |shards, _, join: group_link::Join, stream| {
            group_link::serve(shards, join, stream)
        });
        Self { shards }
    }

    /// Serves one connection until it ends. Dropping the future counts as a lost connection.
    pub fn serve<'a>(
        &'a self,
        stream: Stream,
        address: SocketAddr,
        permit: &'a ConnectionPermit,
        default_namespace: &'a NamespaceName,
    ) -> BoxFuture<'a, ()> {
        let certificate = stream.peer_certificate();
        let stream = permit.connection().meter.clone().wrap(stream);
        self.serve_duplex(certificate, Box::new(stream), address, permit, default_namespace)
    }

    /// Like [`Self::serve`], for any byte stream.
    pub fn serve_duplex<'a>(
        &'a self,
        certificate: Option<PeerCertificate>,
        stream: PeerStream,
        address: SocketAddr,
        permit: &'a ConnectionPermit,
        default_namespace: &'a NamespaceName,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let deps = &self.shards.deps;
            let _open = Counted::new(&deps.metrics.connections);
            let arrival = Arrival { address, certificate, permit, default_namespace };
            let mut wire = Wire::new(stream);
            match Box::pin(self.admit_or_refuse(&mut wire, arrival)).await {
                Some(Admitted { mut login, applicant, route: Route::Local(shard), _quota }) => {
                    Box::pin(connection::serve(&self.shards, &shard, &mut wire, applicant, login.lost()))
                        .await;
                }
                Some(Admitted { mut login, applicant, route: Route::Relayed(mut owner), _quota }) => {
                    let _relayed = Counted::new(&deps.metrics.relayed);
                    return Box::pin(relay::run(deps, &mut wire, &mut owner, &applicant, login.lost())).await;
                }
                None => {}
            }
            wire.close().await;
        })
    }

    async fn admit_or_refuse(&self, wire: &mut Wire, arrival: Arrival<'_>) -> Option<Admitted> {
        let deps = &self.shards.deps;
        let mut attempt = Attempt::unknown(arrival.address.to_string());
        match self.admit(wire, &mut attempt, arrival).await {
            Ok(admitted) => Some(admitted),
            Err(reason) => {
                deps.metrics.invalid_packets.inc_by(reason.is_invalid_packet().into());
                deps.refuse(&attempt, &wire.output, reason);
                None
            }
        }
    }

    /// Fills in `attempt` as its details become known, for the refusal.
    async fn admit(
        &self,
        wire: &mut Wire,
        attempt: &mut Attempt,
        arrival: Arrival<'_>,
    ) -> Result<Admitted, Reason> {
        let deps = &self.shards.deps;
        let core = &deps.core;
        let address = attempt.address.clone();
        let handshake = timeout(core.config().handshake_timeout(), read_connect(wire, attempt));
        let (mut connect, user) = handshake.await.map_err(|_| Reason::Closed)??;
        let login = Login::new(core, user, arrival.certificate, &address, arrival.default_namespace).await?;
        let namespace = login.namespace.as_ref().unwrap_or(arrival.default_namespace);
        attempt.namespace = Some(namespace.clone());
        if connect.is_id_assigned {
            connect.client_id = self.shards.assign_client_id(namespace);
        }
        let access = Access::new(login.watched.session().clone(), namespace.clone(), &connect.client_id)?;
        arrival.permit.set_active();
        let peer = core.client(&address, "mqtt");
        let quota = access.identity.admit(namespace.tenant(), &peer).await?;
        let listed = arrival.permit.connection();
        listed.set_name(&connect.client_id);
        listed.set_software(if connect.version == Version::V5 { "MQTT 5" } else { "MQTT 3" });
        listed.add_namespace(namespace);
        listed.identify("mqtt", &access.identity.principal().role());

        let applicant = Box::new(Applicant { connect, access, address });
        let route = core.storage_timer().timeout(ROUTE_TIMEOUT, self.route(&applicant, wire));
        let route = route.await.map_err(|_| Reason::Unavailable)??;
        Ok(Admitted { login, applicant, route, _quota: quota })
    }

    async fn route(&self, applicant: &Applicant, wire: &mut Wire) -> Result<Route, Reason> {
        let deps = &self.shards.deps;
        let id = shard_of(&applicant.access.namespace, &applicant.connect.client_id);
        loop {
            Reason::Unavailable.unless(!deps.core.is_draining())?;
            match Box::pin(self.shards.locate(&id)).await {
                Ok(shard) => return Ok(Route::Local(shard)),
                Err(TopicError::NotOwner(owner)) => {
                    if let Some(wire) = Box::pin(relay::open(&deps.core, &owner, applicant)).await {
                        return Ok(Route::Relayed(Box::new(wire)));
                    }
                }
                Err(error @ TopicError::NamespaceNotFound(_)) => {
                    deps.warn(&id.namespace, &error);
                    return Err(error.into());
                }
                Err(error) => tracing::debug!(?id, %error, "cannot load MQTT sessions"),
            }
            // An attempt that the client has abandoned must not take the session from its next attempt.
            tokio::select! {
                () = sleep(ROUTE_RETRY_INTERVAL) => {}
                Err(reason) = wire.reader.peek(1) => return Err(reason),
            }
        }
    }
}

async fn read_connect(wire: &mut Wire, attempt: &mut Attempt) -> Result<(Connect, UserInfo), Reason> {
    const CONNECT: u8 = 0x10;
    Reason::ProtocolError.unless(wire.negotiate().await? == CONNECT)?;
    let packet = wire.reader.next(None).await;
    attempt.version = version_of(packet.as_deref().unwrap_or(wire.reader.unread()));
    let connect = UncheckedConnect::decode(packet?)?;
    attempt.set_names(connect.client_id(), connect.will_topic());
    connect.check()
}
