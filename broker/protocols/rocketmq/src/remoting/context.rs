//! What the requests of one connection share. Each request names its access key, and so selects its caller.

use super::consumer::Consumer;
use super::error::{Refusal, ResponseCode, Result};
use super::frame::Command;
use crate::calls::{Check, CheckBack, Registration};
use crate::client::{Client, Kind, OpenTopic};
use crate::groups::GroupLink;
use crate::login::Peer;
use crate::names;
use crate::wire::{Resource, Status};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use geminga_broker_auth::{AccessKey, Credentials};
use geminga_broker_gateway::session::WatchedLogin;
use geminga_broker_gateway::topic_changes::TopicChanges;
use geminga_common::budget::{Budget, Permit};
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

const CALLERS_MAX: usize = 64;
/// The fields that select a caller: the access key, the security token and the namespace.
const IDENTITY: [&str; 3] = ["AccessKey", "SecurityToken", "ns"];
const SIGNATURE: &str = "Signature";

/// An authenticated client.
pub(super) struct Caller {
    identity: [String; 3],
    /// Set if every request must be signed.
    key: Option<Box<AccessKey>>,
    pub(super) client: Arc<Client>,
    /// By group.
    pub(super) consumers: Mutex<HashMap<String, Arc<Consumer>>>,
    check_backs: OnceLock<Registration>,
    /// The address of the replies to the caller's requests, and the link through which they arrive.
    pub(super) inbox: tokio::sync::OnceCell<(String, GroupLink)>,
}

impl Caller {
    pub(super) fn topic(&self, name: &str) -> Result<Arc<OpenTopic>> {
        Ok(self.client.topic(Some(&Resource { resource_namespace: String::new(), name: name.to_owned() }))?)
    }

    pub(super) fn consumer(&self, group: &str) -> Option<Arc<Consumer>> {
        self.consumers.lock().get(group).cloned()
    }
}

/// A request to the client, with the charge for its body.
pub(super) type Notice = (Command, Option<Permit>);

pub(super) struct Context {
    pub(super) topic_changes: Arc<dyn TopicChanges>,
    pub(super) peer: Peer,
    pub(super) check_back: Arc<CheckBack>,
    /// The client's address as messages store it.
    pub(super) remote: String,
    pub(super) local: SocketAddr,
    /// For the messages of unsent responses.
    pub(super) budget: Budget,
    /// Takes requests to the client.
    pub(super) notices: mpsc::Sender<Notice>,
    pub(super) checks: mpsc::Sender<Box<Check>>,
    /// Cancelled when the connection has ended, or must end.
    pub(super) closed: CancellationToken,
    /// Commits hold it for reading. A queue is released only after them, so that its next consumer repeats nothing.
    pub(super) commits: tokio::sync::RwLock<()>,
    pub(super) callers: Callers,
}

#[derive(Default)]
pub(super) struct Callers {
    known: Mutex<Vec<Arc<Caller>>>,
    logging_in: tokio::sync::Mutex<()>,
}

impl Callers {
    pub(super) fn is_empty(&self) -> bool {
        self.known.lock().is_empty()
    }

    fn find(&self, request: &Command) -> Option<Arc<Caller>> {
        let identity = IDENTITY.map(|name| request.fields.get(name));
        // Comparing empty strings calls `memcmp` with dangling pointers, which is slow on some processors.
        let is_same = |(old, new): (&String, &str)| if new.is_empty() { old.is_empty() } else { old == new };
        let caller =
            self.known.lock().iter().find(|it| it.identity.iter().zip(identity).all(is_same))?.clone();
        caller
            .key
            .as_ref()
            .is_none_or(|key| key.has_signed(signed(request), &signature(request)))
            .then_some(caller)
    }
}

/// The values of the fields in the order of their names, and then the body.
fn signed(request: &Command) -> impl Iterator<Item = &[u8]> {
    let mut fields: Vec<_> = request.fields.iter().filter(|it| it.0 != SIGNATURE).collect();
    fields.sort_unstable();
    // A binary header has the fields of a signed send twice.
    fields.dedup();
    fields.into_iter().map(|it| it.1.as_bytes()).chain([&request.body[..]])
}

fn signature(request: &Command) -> Vec<u8> {
    BASE64_STANDARD.decode(request.fields.get(SIGNATURE)).unwrap_or_default()
}

impl Context {
    pub(super) async fn caller(&self, request: &Command) -> Result<Arc<Caller>> {
        match self.callers.find(request) {
            Some(caller) => Ok(caller),
            None => Box::pin(self.log_in(request)).await,
        }
    }

    async fn log_in(&self, request: &Command) -> Result<Arc<Caller>> {
        let _one_at_a_time = self.callers.logging_in.lock().await;
        if let Some(caller) = self.callers.find(request) {
            return Ok(caller);
        }
        let identity @ [access_key, token, named] = IDENTITY.map(|name| request.fields.get(name));
        let core = &self.peer.deps.core;
        // A name without a slash is RocketMQ's own kind of namespace, which only its cloud service uses.
        let namespace = [named, access_key.rsplit_once('/').map_or("", |it| it.0)]
            .into_iter()
            .find(|it| it.contains('/') && !it.contains(':'));
        let namespace = names::namespace(namespace.unwrap_or_default(), &self.peer.namespace)?;
        let credentials = self.peer.credentials(
            namespace.tenant(),
            access_key,
            token,
            signed(request),
            &signature(request),
        );
        let key = if let Credentials::Signed(key) = &credentials { Some(key.clone()) } else { None };
        let mut login =
            WatchedLogin::new(core, credentials, self.peer.client.address()).await.map_err(Status::from)?;
        ResponseCode::SystemBusy
            .unless(self.callers.known.lock().len() < CALLERS_MAX, "a connection may use 64 access keys")?;
        let session = login.session().clone();
        let peer = &self.peer;
        let client = Arc::new(
            Client::new(peer.deps.clone(), session, peer.client.clone(), namespace, Kind::Remoting)
                .listed_on(&peer.listed, "Remoting"),
        );
        let watched = client.clone();
        let closed = self.closed.clone();
        core.tasks().spawn("RocketMQ login", OnFailure::Log, async move {
            tokio::select! {
                _ = login.ended() => closed.cancel(),
                _ = closed.run_until_cancelled(watched.maintain()) => {}
            }
        });
        let identity = identity.map(str::to_owned);
        let caller = Arc::new(Caller {
            identity,
            key,
            client,
            consumers: Default::default(),
            check_backs: Default::default(),
            inbox: Default::default(),
        });
        self.callers.known.lock().push(caller.clone());
        Ok(caller)
    }

    /// Lets a caller get the check-backs of a producer group.
    pub(super) fn add_producer(&self, caller: &Caller, group: &str) -> Result<()> {
        const GROUPS_MAX: usize = 1024;
        names::group(group)?;
        caller
            .check_backs
            .get_or_init(|| self.check_back.register(caller.client.clone(), self.checks.clone()));
        let mut groups = caller.client.producer_groups.lock();
        if !groups.contains(group) {
            ResponseCode::SystemBusy
                .unless(groups.len() < GROUPS_MAX, "a connection may have 1024 producer groups")?;
            groups.insert(group.to_owned());
        }
        Ok(())
    }

    /// Logs a failure of which the application learns nothing, or too little.
    pub(super) fn warn(&self, code: i32, Refusal(_, reason): &Refusal) {
        let deps = &self.peer.deps;
        if let Some(suppressed) = deps.refusal_log.admit(deps.core.clock().mono()) {
            tracing::warn!(
                client = self.remote,
                code,
                ?reason,
                suppressed,
                "refused a RocketMQ Remoting request"
            );
        }
    }
}
