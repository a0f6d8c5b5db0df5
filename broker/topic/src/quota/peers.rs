//! Requests about quotas from this broker to the others.

use geminga_broker_cluster::{Directory, Peer};
use geminga_broker_rpc::{Call, Kind, Rpc, Service};
use geminga_broker_rules::quota::{Direction, Tokens};
use geminga_common::clock::{Clock, Mono};
use geminga_common::names::TenantName;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_millis(500);
/// How long a broker is not asked after a failed request, so that a frozen one does not delay every request.
const SKIP_AFTER_FAILURE: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum LimiterOwner {
    Tenant(String),
    Group(String),
}

/// Names one rate of a tenant or resource group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LimiterId {
    pub(crate) owner: LimiterOwner,
    pub(crate) direction: Direction,
}

/// A request about quotas to another broker.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Asks for spare tokens. The response lists the lent tokens in the same order.
    Borrow(Vec<(LimiterId, Tokens)>),
    /// Asks for the number of a tenant's connections.
    Connections(String),
    /// Only release 0.3 sends this. It has no effect, because brokers watch the usage reports.
    UsageChanged,
}

impl Call for Request {
    const KIND: Kind = Kind::Quota;

    fn service(&self) -> Service {
        Service::Quota
    }
}

/// Sends requests to all other brokers that have a link.
pub struct QuotaPeers {
    directory: Directory,
    own_id: String,
    link: Arc<Rpc>,
    clock: Arc<dyn Clock>,
    /// The time until which a broker's process is skipped.
    skipped: Mutex<HashMap<u64, Mono>>,
}

impl QuotaPeers {
    /// Reaches the brokers in `directory`.
    pub fn new(directory: Directory, own_id: String, link: Arc<Rpc>, clock: Arc<dyn Clock>) -> Self {
        Self { directory, own_id, link, clock, skipped: Mutex::default() }
    }

    /// The running brokers other than this one.
    pub fn others(&self) -> Vec<Arc<Peer>> {
        self.directory.all().into_iter().filter(|peer| peer.member.id != self.own_id).collect()
    }

    /// Returns the response of each other broker, or `None` for one that gave none.
    pub async fn ask_all<T: DeserializeOwned>(&self, request: &Request) -> Vec<Option<T>> {
        let now = self.clock.mono();
        self.skipped.lock().retain(|_, until| now < *until);
        let calls = self.others().into_iter().map(|peer| self.ask(peer, request));
        futures::future::join_all(calls).await
    }

    async fn ask<T: DeserializeOwned>(&self, peer: Arc<Peer>, request: &Request) -> Option<T> {
        if self.skipped.lock().contains_key(&peer.process) {
            return None;
        }
        match self.link.ask(&peer.link, request, TIMEOUT).await {
            Ok(response) => Some(response),
            Err(error) => {
                tracing::debug!(broker = peer.member.id, %error, "no answer to a request about quotas");
                self.skipped.lock().insert(peer.process, self.clock.mono() + SKIP_AFTER_FAILURE);
                None
            }
        }
    }

    /// A tenant's connections to the other brokers. If one does not answer, the result is at least `reported`,
    /// the older figure from the metadata store.
    pub(crate) async fn connections(&self, tenant: &TenantName, reported: u64) -> u64 {
        let counts = self.ask_all::<u64>(&Request::Connections(tenant.to_string())).await;
        let sum: u64 = counts.iter().flatten().sum();
        if counts.contains(&None) { sum.max(reported) } else { sum }
    }
}
