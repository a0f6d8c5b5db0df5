//! Finds the owner of a partition and opens a channel to it.

use super::channel::Channel;
use super::frames::{Attach, EntryId, Frame, Role};
use super::owner;
use crate::error::Failure;
use geminga_broker_catalog::Namespaces;
use geminga_broker_core::session::Caller;
use geminga_broker_core::{Core, Session};
use geminga_broker_rpc::{Link, Service};
use geminga_common::connections::{ConnectionLimiter, ConnectionPermit};
use geminga_common::error::Code;
use geminga_common::names::TopicName;
use geminga_common::retry::Backoff;
use geminga_common::rng::Rng;
use geminga_common::tasks::OnFailure;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long the first attachment of a client is tried. It covers a hand-over and the detection of a killed
/// broker.
pub(super) const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
const PIPE_BYTES: usize = 64 << 10;

/// Opens the channels of one client. Cheap to clone.
#[derive(Clone)]
pub struct Gateway {
    pub(crate) core: Arc<Core>,
    pub(crate) session: Session,
    pub(super) namespaces: Namespaces,
    link: Option<Link>,
    /// The limiter of the Pulsar ports. The small one of the HTTP ports is reserved for administration.
    limiter: Arc<ConnectionLimiter>,
    address: Arc<str>,
    /// A random id of the client. Its highest bit separates it from the ids of Pulsar connections.
    pub id: u64,
}

/// A channel whose owner has accepted the client.
pub(super) struct Attachment {
    pub(super) channel: Channel,
    pub(super) schema_version: Option<u64>,
    /// With deduplication, the highest sequence id that is stored under the producer's name.
    pub(super) last_sequence_id: Option<i64>,
    pub(super) start: Option<EntryId>,
    /// The topic is terminated and the subscription has no backlog.
    pub(super) is_at_end: bool,
}

/// Counts a connection of the client at `address`, or fails at the limit.
pub(super) fn admit(
    core: &Core,
    limiter: &Arc<ConnectionLimiter>,
    address: &str,
) -> Result<ConnectionPermit, Failure> {
    let address = address.parse().unwrap_or(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)));
    let full = || {
        Failure::temporary(format!("{}: the broker is at its connection limit", Code::TOO_MANY_CONNECTIONS))
    };
    limiter.admit(address, core.clock().mono()).inspect(ConnectionPermit::set_active).ok_or_else(full)
}

fn random_id() -> u64 {
    Rng::from_system().next_u64() | 1 << 63
}

impl Gateway {
    /// A gateway for the client at `address`. `limiter` is that of the Pulsar ports, and `link` is `None` in a
    /// standalone server.
    #[must_use]
    pub fn new(
        core: Arc<Core>,
        session: Session,
        namespaces: Namespaces,
        link: Option<Link>,
        limiter: Arc<ConnectionLimiter>,
        address: Arc<str>,
    ) -> Self {
        Self { core, session, namespaces, link, limiter, address, id: random_id() }
    }

    /// The same client under another id.
    pub fn with_new_id(&self) -> Self {
        Self { id: random_id(), ..self.clone() }
    }

    /// Counts one more connection of this client against the limit of the Pulsar ports.
    pub(crate) fn admit(&self) -> Result<ConnectionPermit, Failure> {
        admit(&self.core, &self.limiter, &self.address)
    }

    /// The number of partitions, or 0. A missing topic is created if its namespace allows that.
    pub(super) async fn partitions(&self, topic: &TopicName) -> Result<u32, Failure> {
        self.session.partitions(topic, true).await.map_err(|error| Failure::of(topic, error))
    }

    /// Attaches a producer or consumer, and retries temporary failures until `deadline`. With `waits_for_holder`
    /// it also retries while another client holds the name, which may be this client's previous channel.
    pub(super) async fn attach(
        &self,
        topic: &TopicName,
        role: &Role,
        deadline: Instant,
        waits_for_holder: bool,
    ) -> Result<Attachment, Failure> {
        let mut retries = BACKOFF.start();
        let mut last = Failure::temporary(format!("{}: {topic} was not ready in time", Code::TIMED_OUT));
        while let Ok(result) = timeout_at(deadline, self.attach_once(topic, role)).await {
            match result {
                Err(failure) if failure.is_temporary || (waits_for_holder && failure.is_conflict()) => {
                    last = failure
                }
                result => return result,
            }
            if timeout_at(deadline, tokio::time::sleep(retries.next_delay())).await.is_err() {
                break;
            }
        }
        Err(last)
    }

    async fn attach_once(&self, topic: &TopicName, role: &Role) -> Result<Attachment, Failure> {
        let (mut channel, mut is_at_end) = (self.open(topic, role).await?, false);
        loop {
            match channel.receive().await.map_err(Failure::unreachable)?.0 {
                Frame::Attached { schema_version, last_sequence_id, start } => {
                    return Ok(Attachment { channel, schema_version, last_sequence_id, start, is_at_end });
                }
                Frame::EndOfTopic => is_at_end = true,
                Frame::Closed(failure) => return Err(failure),
                _ => return Err(Failure::unreachable("unexpected frame")),
            }
        }
    }

    async fn open(&self, topic: &TopicName, role: &Role) -> Result<Channel, Failure> {
        let owner = self.session.lookup(topic).await.map_err(|error| Failure::of(topic, error))?;
        let (core, address) = (self.core.clone(), self.address.to_string());
        let attach = Attach { topic: topic.to_string(), connection: self.id, address, role: role.clone() };
        if owner.is_local {
            let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
            let (session, channel) = (self.session.clone(), Channel::new(&core, theirs, None));
            self.spawn(async move { owner::serve(&core, &session, attach, channel).await });
            return Ok(Channel::new(&self.core, ours, None));
        }
        let no_link =
            || Failure::unreachable(format!("{} has stopped, or must be upgraded", owner.member.id));
        let (link, peer) = self.link.as_ref().zip(core.peers().get(&owner.member.id)).ok_or_else(no_link)?;
        let permit = self.admit()?;
        let header = serde_json::to_vec(&(Caller::of(&self.session), attach)).expect("all keys are strings");
        let stream =
            link.open_stream(Service::Gateway, &peer.link, &header).await.map_err(Failure::unreachable)?;
        Ok(Channel::new(&core, stream, Some(permit)))
    }

    /// Runs `work` until it ends or the broker stops.
    pub(super) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.core.tasks().token();
        self.core.tasks().spawn(format!("gateway of {}", self.address), OnFailure::Log, async move {
            stop.run_until_cancelled(work).await;
        });
    }
}
