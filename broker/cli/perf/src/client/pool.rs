//! The connection pool.

use super::connection::{Connection, FailureSender};
use super::dialer::{Dialer, address};
use crate::args::CommonArgs;
use anyhow::Result;
use geminga_common::tasks::TaskGroup;
use geminga_proto::pulsar::CommandLookupTopicResponse;
use std::collections::HashMap;
use std::sync::Arc;

/// Connections keyed by broker and proxy. The connections to one broker are used round-robin.
pub(crate) struct Pool {
    service: String,
    dialer: Arc<Dialer>,
    per_broker: usize,
    tasks: TaskGroup,
    failure: FailureSender,
    open: HashMap<(String, Option<String>, usize), Arc<Connection>>,
    turn: usize,
}

impl Pool {
    /// Creates a connection pool for the cluster at the service URL in `args`.
    pub(crate) fn new(args: &CommonArgs, tasks: TaskGroup, failure: FailureSender) -> Result<Self> {
        let service = address(&args.url)?;
        let dialer = Arc::new(Dialer::new(&args.url, &args.credentials)?);
        Ok(Self {
            service,
            dialer,
            per_broker: args.connections,
            tasks,
            failure,
            open: HashMap::new(),
            turn: 0,
        })
    }

    /// The first connection to the service URL, for lookups.
    pub(crate) async fn service(&mut self) -> Result<Arc<Connection>> {
        let service = self.service.clone();
        self.get(service, None, 0).await
    }

    /// The first connection to the broker that a lookup was redirected to.
    pub(crate) async fn redirected(
        &mut self,
        lookup: &CommandLookupTopicResponse,
    ) -> Result<Arc<Connection>> {
        self.get(self.dialer.broker_address(lookup)?, None, 0).await
    }

    /// A connection to the broker that a lookup found, proxied through the service URL if the lookup says so.
    pub(crate) async fn broker(&mut self, lookup: &CommandLookupTopicResponse) -> Result<Arc<Connection>> {
        self.turn += 1;
        let nth = self.turn % self.per_broker;
        let broker = self.dialer.broker_address(lookup)?;
        if lookup.proxy_through_service_url() && broker != self.service {
            let service = self.service.clone();
            return self.get(service, Some(broker), nth).await;
        }
        self.get(broker, None, nth).await
    }

    async fn get(&mut self, to: String, broker: Option<String>, nth: usize) -> Result<Arc<Connection>> {
        let key = (to, broker, nth);
        if let Some(connection) = self.open.get(&key) {
            return Ok(connection.clone());
        }
        let dialer = self.dialer.clone();
        let failure = self.failure.clone();
        let opened = Connection::open(dialer, &key.0, key.1.as_deref(), &self.tasks, failure).await?;
        self.open.insert(key, opened.clone());
        Ok(opened)
    }
}
