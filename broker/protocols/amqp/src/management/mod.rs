//! The operations of RabbitMQ's management API on one virtual host, with its JSON objects. The admin crate has the routes.
//! A client may do here what it may do on a channel.
//!
//! | Module | Contents |
//! |---|---|
//! | `queues`, `exchanges`, `policies` | declarations, and bindings with their exchanges |
//! | `messages` | publishing and getting |
//! | `backlog` | peeking at the messages of a queue, and redriving dead letters |
//! | `connections` | the connections, channels and consumers of this broker |

mod backlog;
mod connections;
mod exchanges;
mod messages;
mod policies;
mod queues;

pub use backlog::Backlog;
pub use connections::Connections;
pub use exchanges::{Exchanges, is_decoded_key};
pub use messages::Messages;
pub use policies::Policies;
pub use queues::Queues;

use crate::access::Access;
use crate::declarations::check_level;
use crate::declarations::limited;
use crate::error::{Exception, ReplyCode};
use crate::names::{home_tenant, namespace_of, own_root, root};
use crate::server::AmqpServer;
use crate::topology::{QueueEntry, Request, Topology, plan};
use crate::vhost::Vhost;
use crate::wire::Arguments;
use geminga_broker_auth::{Permission, Resource, TopicOperation, user_of_role};
use geminga_broker_gateway::idle::Held;
use geminga_broker_gateway::{Core, Session};
use geminga_common::names::{NamespaceName, TenantName};
use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use std::sync::Arc;
use std::time::Duration;

const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Why an operation has failed.
#[derive(Debug)]
pub struct ManagementError {
    /// RabbitMQ's HTTP status for it.
    pub status: u16,
    /// A sentence for a person.
    pub reason: String,
}

type Result<T> = std::result::Result<T, ManagementError>;

impl<E: Into<Exception>> From<E> for ManagementError {
    fn from(error: E) -> Self {
        let Exception { code, text: reason } = error.into();
        let status = match code {
            ReplyCode::NotFound => 404,
            ReplyCode::AccessRefused => 401,
            ReplyCode::ConnectionForced | ReplyCode::InternalError => 503,
            _ => 400,
        };
        Self { status, reason }
    }
}

async fn call<T, E: Into<Exception>>(
    core: &Core,
    call: impl Future<Output = std::result::Result<T, E>>,
) -> Result<T> {
    Ok(core.storage_timer().timeout(CALL_TIMEOUT, call).await.map_err(|_| Exception::unavailable())??)
}

fn parse<T: DeserializeOwned>(body: &Json) -> Result<T> {
    Ok(T::deserialize(body)
        .map_err(|error| Exception::precondition(format!("invalid request body: {error}")))?)
}

/// Tools send `true` or `"true"`.
fn flag(body: &Json, name: &str) -> Result<bool> {
    match (&body[name], body[name].as_str()) {
        (Json::Bool(true), _) | (_, Some("true")) => Ok(true),
        (Json::Bool(false) | Json::Null, _) | (_, Some("false")) => Ok(false),
        _ => Err(Exception::precondition(format!("{name} must be true or false")).into()),
    }
}

fn arguments(body: &Json) -> Result<Arguments> {
    Ok(limited(Arguments::from_json(&body["arguments"]))?)
}

/// Checks that a name fits into a frame.
fn short(name: &str) -> Result<String> {
    let is_valid = name.len() <= u8::MAX.into() && !name.contains('\0');
    Ok(is_valid
        .then(|| name.to_owned())
        .ok_or_else(|| Exception::precondition("a name or key has at most 255 bytes, without NUL"))?)
}

/// One client's access to a virtual host.
pub struct Management {
    core: Arc<Core>,
    session: Session,
    vhost: Held<Vhost>,
    access: Access,
    /// The virtual host's name for this client.
    name: String,
}

impl AmqpServer {
    fn default_namespace(&self) -> NamespaceName {
        self.0.default_namespace.get().cloned().unwrap_or_else(NamespaceName::public_default)
    }

    /// The namespace that `/` means to a client.
    #[must_use]
    pub fn root(&self, session: &Session) -> NamespaceName {
        root(self.0.core.catalog(), session.principal(), &self.default_namespace())
    }

    /// The namespace that the tenant of a user may make its own `/`, with [`crate::ROOT_PROPERTY`].
    #[must_use]
    pub fn own_root(&self, session: &Session) -> Option<NamespaceName> {
        own_root(session.principal(), &self.default_namespace())
    }

    /// The tenant whose namespaces and users a client names with one word.
    #[must_use]
    pub fn tenant(&self, session: &Session) -> TenantName {
        home_tenant(session.principal(), &self.default_namespace())
    }

    /// The namespace that a client means by the name of a virtual host. It need not exist.
    #[must_use]
    pub fn namespace(&self, session: &Session, virtual_host: &str) -> Option<NamespaceName> {
        namespace_of(virtual_host, session.principal(), &self.root(session))
    }

    /// The reverse of [`Self::namespace`].
    #[must_use]
    pub fn virtual_host(&self, session: &Session, namespace: &NamespaceName) -> String {
        match namespace {
            it if *it == self.root(session) => "/".to_owned(),
            it if *it.tenant() == self.tenant(session) => it.local().to_owned(),
            it => it.to_string(),
        }
    }

    /// Whether a client may connect to a virtual host. A refusal is not logged.
    #[must_use]
    pub fn admits(&self, session: &Session, namespace: &NamespaceName) -> bool {
        Access::new(session.clone(), namespace.clone(), String::new()).is_admitted()
    }

    /// Fails unless the client may connect to the virtual host.
    pub async fn manage(&self, session: &Session, namespace: &NamespaceName) -> Result<Management> {
        let core = self.0.core.clone();
        let name = self.virtual_host(session, namespace);
        let role = session.principal().role();
        let user = user_of_role(&role).map_or(&*role, |(_, name)| name).to_owned();
        let mut access = Access::new(session.clone(), namespace.clone(), user);
        access.refresh()?;
        core.catalog().live_policies(namespace).map_err(|_| Exception::not_found("virtual host", &name))?;
        Ok(Management { core, session: session.clone(), vhost: self.0.open(namespace), access, name })
    }
}

impl Management {
    /// The virtual host's namespace.
    #[must_use]
    pub fn namespace(&self) -> &NamespaceName {
        &self.vhost.namespace
    }

    /// The virtual host's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    fn tenant(&self) -> Resource {
        Resource::Tenant(self.namespace().tenant().clone())
    }

    fn is_admin(&self) -> bool {
        self.session.allows(Permission::TenantAdmin, &self.tenant())
    }

    /// A queue from which the client may take messages.
    async fn readable(&self, name: &str) -> Result<Arc<QueueEntry>> {
        self.access.check_queue(TopicOperation::Consume, &short(name)?)?;
        self.read(|topology| topology.queue(name, None).cloned()).await
    }

    async fn read<T>(&self, read: impl FnOnce(&Topology) -> std::result::Result<T, Exception>) -> Result<T> {
        call(&self.core, self.vhost.topology.read(read)).await
    }

    /// Returns whether anything has changed.
    async fn change(&self, request: Request) -> Result<bool> {
        self.access.check_change(&request)?;
        check_level(&self.core, &request).await?;
        let is_new = !self.read(|topology| plan(topology, &request)).await?.is_empty();
        call(&self.core, self.vhost.topology.request(request)).await.map(|()| is_new)
    }
}
