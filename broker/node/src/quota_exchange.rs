//! Makes the quotas of tenants and resource groups hold across brokers.
//!
//! A broker that uses more than its share of a rate borrows tokens from the others. Stored bytes pass through the
//! metadata store, and are exchanged early when a tenant nears its quota. Nothing is sent otherwise.

use crate::node::Node;
use crate::usage::UsageTracker;
use bytes::Bytes;
use geminga_broker_rpc::encode_answer;
use geminga_broker_rules::quota::Tokens;
use geminga_broker_topic::loading::Topics;
use geminga_broker_topic::quota::Quotas;
use geminga_broker_topic::quota::peers::{QuotaPeers, Request};
use geminga_common::names::TenantName;
use geminga_common::tasks::OnFailure;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The time between two loans, and between two checks of the stored bytes.
const INTERVAL: Duration = Duration::from_millis(100);

/// This broker's part in the quotas of the cluster.
pub struct QuotaExchange {
    topics: Arc<Topics>,
    usage: Arc<UsageTracker>,
    peers: Arc<QuotaPeers>,
}

impl QuotaExchange {
    /// Starts to share quotas.
    pub fn start(node: &Node) {
        let core = node.core();
        let link = core.rpc().clone();
        let own_id = core.addresses().member().id;
        let quotas = &node.topics.context.quotas;
        let new = || Arc::new(QuotaPeers::new(core.peers().clone(), own_id, link, core.clock().clone()));
        let exchange = Arc::new(Self {
            topics: node.topics.clone(),
            usage: node.usage.clone(),
            peers: quotas.peers.get_or_init(new).clone(),
        });
        let brokers = core.peers().changes();
        let running = exchange.clone();
        let stop = core.tasks().token();
        core.tasks().spawn("quota exchange", OnFailure::StopProcess, async move {
            let work = futures::future::join(running.borrow_tokens(brokers), running.follow_storage());
            stop.run_until_cancelled(work).await;
        });
        core.rpc().serve_calls(&exchange, |it, request, _| std::future::ready(it.answer(request)));
    }

    fn quotas(&self) -> &Quotas {
        &self.topics.context.quotas
    }

    /// Answers another broker. Returns `None` if the request is malformed.
    fn answer(&self, request: Request) -> Option<Bytes> {
        let now = self.topics.context.clock.mono();
        Some(match request {
            Request::Borrow(wanted) => {
                let mut loans = vec![Tokens::default(); wanted.len()];
                for ((id, tokens), loan) in wanted.iter().zip(&mut loans) {
                    self.quotas().visit_limiter(id, |limiter| *loan = limiter.lend(*tokens, now));
                }
                encode_answer(&loans, &[])
            }
            Request::Connections(tenant) => {
                encode_answer(&self.quotas().connections_of(&TenantName::parse(&tenant).ok()?), &[])
            }
            Request::UsageChanged => encode_answer(&(), &[]),
        })
    }

    async fn borrow_tokens(&self, mut brokers: watch::Receiver<()>) {
        loop {
            let others = self.peers.others().len();
            let mut wanted = self.quotas().shortfalls(others);
            if others > 0 && !wanted.is_empty() {
                for (_, tokens) in &mut wanted {
                    *tokens = tokens.map(|all| all / others as f64);
                }
                let responses = self.peers.ask_all::<Vec<Tokens>>(&Request::Borrow(wanted.clone())).await;
                let now = self.topics.context.clock.mono();
                for (index, (id, _)) in wanted.iter().enumerate() {
                    let loans = responses.iter().flatten().filter_map(|loans| loans.get(index));
                    self.quotas()
                        .visit_limiter(id, |limiter| loans.for_each(|loan| limiter.receive(*loan, now)));
                }
            }
            tokio::time::sleep(INTERVAL).await;
            if wanted.is_empty() {
                tokio::select! {
                    biased;
                    () = self.quotas().storage.recent.any() => {}
                    Ok(()) = brokers.changed() => {}
                }
            }
        }
    }

    async fn follow_storage(&self) {
        let mut exchanged = HashMap::new();
        loop {
            self.quotas().storage.recent.any().await;
            tokio::time::sleep(INTERVAL).await;
            let brokers = self.peers.others().len() as u64 + 1;
            if brokers == 1 || !self.has_storage_changed(&exchanged, brokers) {
                continue;
            }
            if let Err(error) = self.usage.exchange().await {
                tracing::debug!(%error, "cannot update the usage of tenants");
            }
            exchanged.extend(self.limited_tenants().map(|(tenant, stored, _)| (tenant, stored)));
        }
    }

    /// Whether the stored bytes of a tenant have changed so much since `exchanged` that other brokers must know.
    fn has_storage_changed(&self, exchanged: &HashMap<TenantName, u64>, brokers: u64) -> bool {
        self.limited_tenants().any(|(tenant, stored, max)| {
            stored.abs_diff(exchanged.get(&tenant).copied().unwrap_or(0))
                > unreported_max(stored, max, brokers)
        })
    }

    /// The recently active tenants that have a storage quota, with their stored bytes and that quota.
    fn limited_tenants(&self) -> impl Iterator<Item = (TenantName, u64, u64)> {
        let storage = &self.quotas().storage;
        storage.recent.list().into_iter().filter_map(|tenant| {
            let max = self.topics.bundles.namespaces.quotas().of_tenant(&tenant).max_storage_bytes?;
            let stored = storage.stored(&tenant);
            Some((tenant, stored, max.get()))
        })
    }
}

/// The bytes that one broker may store without reporting them. All brokers together may hide half of the
/// remaining space, or 2 % of the quota if that is more.
fn unreported_max(stored: u64, quota: u64, brokers: u64) -> u64 {
    (quota.saturating_sub(stored) / 2).max(quota / 50) / brokers
}
