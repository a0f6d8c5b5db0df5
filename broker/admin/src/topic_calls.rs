//! REST operations on topics, called in-process for the admin requests of other protocols.

use crate::forward::{self, Call};
use crate::paths;
use crate::routing::dispatch::{self, Dispatcher};
use axum::http::Method;
use futures::future::BoxFuture;
use geminga_broker_gateway::Session;
use geminga_common::http::ConnectionInfo;
use geminga_common::names::TopicName;
use std::sync::Arc;

/// Each call is authorized and audited like a request on the HTTP port. An error has the status and the reason.
pub struct TopicCalls(pub(crate) Arc<Dispatcher>);

impl TopicCalls {
    /// Deletes a topic, even if clients are connected.
    pub async fn delete(
        &self,
        session: &Session,
        topic: &TopicName,
        is_partitioned: bool,
    ) -> Result<(), (u16, String)> {
        let suffix = if is_partitioned { "/partitions" } else { "" };
        let target = format!("{}{suffix}?force=true", paths::topic(topic));
        self.call(session, Call::new(Method::DELETE, target, None)).await
    }

    /// Raises the partition count, and copies the subscriptions to the new partitions.
    pub async fn grow(
        &self,
        session: &Session,
        topic: &TopicName,
        partitions: u32,
    ) -> Result<(), (u16, String)> {
        let target = format!("{}/partitions", paths::topic(topic));
        self.call(session, Call::new(Method::POST, target, Some(&partitions.into()))).await
    }

    fn call<'a>(&'a self, session: &'a Session, call: Call) -> BoxFuture<'a, Result<(), (u16, String)>> {
        // The audit log takes the client's address from the session.
        let connection =
            Arc::new(ConnectionInfo { address: Arc::default(), is_tls: false, certificate: None });
        Box::pin(async move {
            match dispatch::call(&self.0, session, &connection, None, &call).await {
                Ok(response) if response.status().is_success() => Ok(()),
                Ok(response) => Err((response.status().as_u16(), forward::reason(&response))),
                Err(error) => Err((error.status.as_u16(), error.reason.to_string())),
            }
        })
    }
}
