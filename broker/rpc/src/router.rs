//! Opens streams to the owner of a key.

use crate::header::Caller;
use crate::node::Rpc;
use crate::stream::{Opening, Sender, Stream};
use crate::transport::CallError;
use futures::future::BoxFuture;
use geminga_common::names::TopicName;
use std::sync::Arc;

/// The unread notices at which a caller grants no more credit.
const NOTICE_BYTES_MAX: usize = 512 << 10;

/// Selects the broker that serves a stream.
#[derive(Clone, Debug)]
pub enum Key {
    /// The owner of a topic's bundle.
    Topic(TopicName),
    /// A broker's process or registration while it lasts, and then the owner of the topic.
    Home(u64, TopicName),
    /// The broker with this id.
    Broker(String),
}

/// Why there is no stream to an owner.
#[derive(Debug)]
pub enum RouteError<E> {
    /// The owner cannot be determined.
    NoOwner(E),
    /// The owner is unreachable, or the stream has ended.
    Unreachable(CallError),
}

pub(crate) type Routed<'a, T, R> = BoxFuture<'a, Result<T, RouteError<<R as Router>::Error>>>;

/// Finds owners for one principal.
pub trait Router: Send + Sync + Sized + 'static {
    /// Why a key has no owner.
    type Error: Send;

    /// This broker's end.
    fn rpc(&self) -> &Arc<Rpc>;

    /// The client for which the owner acts, or `None` for the broker's own work.
    fn caller(&self) -> Option<Caller>;

    /// The id of a key's owner, or `None` for this broker. A key without an owner is assigned one.
    fn remote_owner<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<String>, Self::Error>>;

    /// Opens a stream to the current owner. It outlasts broken connections, but does not follow the key.
    fn stream<'a, O: Opening>(
        &'a self,
        key: &'a Key,
        open: O,
    ) -> Routed<'a, Stream<O::Command, O::Notice>, Self> {
        Box::pin(async move {
            let (mut stream, notices) = Stream::new(Sender::new(drop), NOTICE_BYTES_MAX);
            stream.sender = attach(self, key, open, notices).await?;
            Ok(stream)
        })
    }
}

pub(crate) fn attach<'a, R: Router, O: Opening>(
    router: &'a R,
    key: &'a Key,
    open: O,
    notices: Sender<O::Notice>,
) -> Routed<'a, Sender<O::Command>, R> {
    Box::pin(async move {
        let owner = router.remote_owner(key).await.map_err(RouteError::NoOwner)?;
        router.rpc().attach(owner, router.caller(), open, notices).await.map_err(RouteError::Unreachable)
    })
}
