//! What command handlers work with, and the reasons for which a connection ends.

use crate::peer::Peer;
use crate::relay::{RelayError, Upstream};
use geminga_broker_auth::AuthError;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rules::TopicError;
use geminga_common::framed::Refusal;
use geminga_common::names::TopicName;
use geminga_common::open_connection::OpenConnection;
use geminga_common::tasks::OnFailure;
use geminga_proto::decode::DecodeError;
use geminga_proto::frame::FrameError;
use std::sync::Arc;

/// What a command handler needs: the broker's protocol-neutral core and the client's connection. Cheap to
/// clone.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) core: Arc<Core>,
    pub(crate) session: Session,
    pub(crate) peer: Arc<Peer>,
    pub(crate) listed: Arc<OpenConnection>,
}

impl Context {
    /// Handles a request in its own task, because the reader task must not wait for metadata or storage.
    pub(crate) fn spawn<F>(&self, name: impl Into<String>, handler: impl FnOnce(Self) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.core.tasks().spawn(name.into(), OnFailure::Log, handler(self.clone()));
    }

    /// Handles a request in its own task. Until it is answered, it counts against the connection's limit on
    /// requests in progress.
    pub(crate) fn spawn_counted<F>(&self, name: &'static str, handler: impl FnOnce(Self) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let request = self.peer.begin_request();
        let work = handler(self.clone());
        self.core.tasks().spawn(name, OnFailure::Log, async move {
            work.await;
            drop(request);
        });
    }

    /// The largest message that clients may send now, in bytes.
    pub(crate) fn size_limit(&self) -> usize {
        self.core.size_limits().announced(self.core.clock().mono())
    }
}

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub(crate) enum End {
    #[error("closed by the client")]
    ClosedByPeer,
    #[error("closed by the broker")]
    ClosedByBroker,
    #[error("read failed: {0}")]
    Io(#[from] std::io::Error),
    #[error("malformed frame: {0}")]
    Frame(#[from] FrameError),
    #[error("malformed command: {0}")]
    Command(#[from] DecodeError),
    /// A command that the connection's state does not allow.
    #[error("protocol violation: {0}")]
    Violation(&'static str),
    #[error("the client did not send CONNECT within the handshake timeout")]
    NoConnect,
    #[error("closed before it completed its handshake, because the port is full or the broker is isolated")]
    Evicted,
    #[error(transparent)]
    Unauthenticated(AuthError),
    /// The connection continues as a relay.
    #[error("relayed to another broker")]
    Relayed(Box<Upstream>),
    #[error(transparent)]
    NotRelayed(#[from] RelayError),
    #[error("the client did not answer a keep-alive PING")]
    Silent,
    #[error(transparent)]
    Refused(Refusal),
}

/// Converts the value of a protobuf enum field. An unknown value is refused instead of being read as the default.
pub(crate) fn parse_enum<T: TryFrom<i32>>(number: i32, field: &str) -> Result<T, TopicError> {
    T::try_from(number).map_err(|_| TopicError::NotAllowed(format!("{field} {number} is unknown")))
}

pub(crate) fn parse_topic(topic: &str) -> Result<TopicName, TopicError> {
    TopicName::parse(topic).map_err(|error| TopicError::InvalidName(error.to_string()))
}
