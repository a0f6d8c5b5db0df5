//! Finds the owner of a partition and opens a channel to it.

use super::frames::{Attach, Channel, EntryId, Frame, Role};
use crate::error::Failure;
use geminga_broker_catalog::Namespaces;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rpc::{Key, Router as _, retry};
use geminga_common::connections::{ConnectionLimiter, ConnectionPermit};
use geminga_common::error::Code;
use geminga_common::names::TopicName;
use geminga_common::rng::Rng;
use geminga_common::tasks::OnFailure;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// How long the first attachment of a client is tried. It covers a hand-over and the detection of a killed
/// broker.
pub(super) const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a closing client waits for the owners.
pub(super) const LINGER: Duration = Duration::from_secs(5);

/// Opens the channels of one client. Cheap to clone.
#[derive(Clone)]
pub struct Gateway {
    pub(crate) core: Arc<Core>,
    pub(crate) session: Session,
    pub(super) namespaces: Namespaces,
    /// The limiter of the Pulsar ports. The small one of the HTTP ports is reserved for administration.
    limiter: Arc<ConnectionLimiter>,
    address: Arc<str>,
    /// A random id of the client. Its highest bit separates it from the ids of Pulsar connections.
    pub id: u64,
}

/// A channel whose owner has accepted the client.
pub(super) struct Attachment {
    pub(super) channel: Channel,
    pub(super) start: Option<EntryId>,
    /// The topic is terminated and the subscription has no backlog.
    pub(super) is_at_end: bool,
}

fn random_id() -> u64 {
    Rng::from_system().next_u64() | 1 << 63
}

impl Gateway {
    /// A gateway for the client at `address`. `limiter` is that of the Pulsar ports.
    #[must_use]
    pub fn new(
        core: Arc<Core>,
        session: Session,
        namespaces: Namespaces,
        limiter: Arc<ConnectionLimiter>,
        address: Arc<str>,
    ) -> Self {
        Self { core, session, namespaces, limiter, address, id: random_id() }
    }

    /// The same client under another id.
    pub fn with_new_id(&self) -> Self {
        Self { id: random_id(), ..self.clone() }
    }

    /// Counts one more connection of this client against the limit of the Pulsar ports.
    pub(crate) fn admit(&self) -> Result<ConnectionPermit, Failure> {
        let address = self.address.parse().unwrap_or(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)));
        let full =
            || format!("{}: the broker is isolated or at its connection limit", Code::TOO_MANY_CONNECTIONS);
        let permit = self.limiter.admit(address, self.core.clock().mono());
        permit.inspect(ConnectionPermit::set_active).ok_or_else(|| Failure::temporary(full()))
    }

    /// The number of partitions, or 0. A missing topic is created if its namespace allows that.
    pub(super) async fn partitions(&self, topic: &TopicName) -> Result<u32, Failure> {
        self.session.partitions(topic, true).await.map_err(|error| Failure::of(topic, error))
    }

    pub(super) async fn cached_partitions(&self, topic: &TopicName) -> Result<u32, Failure> {
        self.session.cached_partitions(topic, true).await.map_err(|error| Failure::of(topic, error))
    }

    /// Attaches a consumer, and retries temporary failures for `limit`. With `waits_for_holder`
    /// it also retries while another client holds the name, which may be this client's previous channel.
    pub(super) async fn attach(
        &self,
        topic: &TopicName,
        role: &Role,
        limit: Duration,
        waits_for_holder: bool,
    ) -> Result<Attachment, Failure> {
        let mut last = Failure::not_ready_in_time(topic);
        let is_retried = |failure: &Failure| {
            last = failure.clone();
            failure.is_temporary || (waits_for_holder && failure.is_conflict())
        };
        let attempts = retry(is_retried, || self.attach_once(topic, role));
        self.core.storage_timer().timeout(limit, attempts).await.unwrap_or(Err(last))
    }

    async fn attach_once(&self, topic: &TopicName, role: &Role) -> Result<Attachment, Failure> {
        let channel = self.session.stream(&Key::Topic(topic.clone()), self.opening(topic, role)).await;
        let mut channel = channel.map_err(|it| Failure::of_route(topic, it))?;
        let mut is_at_end = false;
        loop {
            match channel.receive().await.ok_or_else(|| Failure::unreachable("it did not answer"))?.0 {
                Frame::Attached { start, .. } => return Ok(Attachment { channel, start, is_at_end }),
                Frame::EndOfTopic => is_at_end = true,
                Frame::Closed(failure) => return Err(failure),
                _ => return Err(Failure::unreachable("unexpected frame")),
            }
        }
    }

    pub(super) fn opening(&self, topic: &TopicName, role: &Role) -> Attach {
        let address = self.address.to_string();
        Attach { topic: topic.to_string(), connection: self.id, address, role: role.clone() }
    }

    /// Runs `work` until it ends or the broker stops.
    pub(super) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.core.tasks().token();
        self.core.tasks().spawn(format!("gateway of {}", self.address), OnFailure::Log, async move {
            stop.run_until_cancelled(work).await;
        });
    }
}
