//! What command handlers work with, and the reasons for which a connection ends.

use crate::peer::Peer;
use crate::relay::{RelayError, Upstream};
use crate::watchers::Kind;
use futures::future::BoxFuture;
use geminga_broker_auth::AuthError;
use geminga_broker_catalog::scalable;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rules::TopicError;
use geminga_common::framed::Refusal;
use geminga_common::names::{NamespaceName, TopicName};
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

/// The work of a watcher after its first answer.
pub(crate) type Updates = BoxFuture<'static, Result<(), TopicError>>;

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

    /// Runs a watcher until its client closes it. `start` answers the request, and returns the work that sends the
    /// updates. If that work fails, the connection ends, because clients start a watcher again only after that.
    pub(crate) fn spawn_watcher<F>(
        &self,
        kind: Kind,
        id: u64,
        start: impl FnOnce(Self) -> F,
        refuse: impl FnOnce(&Peer, &TopicError) + Send + 'static,
    ) where
        F: Future<Output = Result<Updates, TopicError>> + Send + 'static,
    {
        let stop = self.peer.closing().child_token();
        let added = self.peer.slots().watchers.add(kind, id, stop.clone());
        if let Err(error) = added {
            return refuse(&self.peer, &error);
        }
        let request = self.peer.begin_request();
        let started = start(self.clone());
        self.spawn(format!("{} watcher {id} of {}", kind.name(), self.peer.address), |cx| async move {
            let _frees_the_slot = stop.drop_guard_ref();
            let started = started.await;
            drop(request);
            match started {
                Ok(updates) => {
                    if let Some(Err(error)) = stop.run_until_cancelled(updates).await && !stop.is_cancelled() {
                        tracing::debug!(address = cx.peer.address, ?kind, %error, "a watcher has ended its connection");
                        cx.peer.close();
                    }
                }
                Err(error) => refuse(&cx.peer, &error),
            }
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

pub(crate) fn parse_namespace(namespace: &str) -> Result<NamespaceName, TopicError> {
    NamespaceName::parse(namespace).map_err(|error| TopicError::InvalidName(error.to_string()))
}

/// Also accepts the name of a scalable topic, and returns the topic that stores it.
pub(crate) fn parse_any_topic(topic: &str) -> Result<TopicName, TopicError> {
    parse_topic(topic.strip_prefix(scalable::PREFIX).filter(|path| path.contains('/')).unwrap_or(topic))
}
