//! Connects the write-ahead log on object storage to the broker: its settings, and the calls between brokers.

use crate::config::Config;
use crate::deps::Deps;
use futures::future::BoxFuture;
use geminga_bookie_client::registry::rollback_detection;
use geminga_broker_cluster::{Directory, Peer};
use geminga_broker_rpc::{Call, Kind, Rpc};
use geminga_broker_wal::{self as wal, Host, Peers, Router};
use geminga_common::ids::{LedgerId, WalId};
use geminga_common::metadata::MetaError;
use geminga_common::metadata::keys::Keys;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// A writer that has not flushed by then is fenced.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks the writer of a log to end and flush these ledgers. The answer says whether it has.
#[derive(Serialize, Deserialize)]
struct Drain {
    wal: u64,
    ledgers: Vec<u64>,
}

impl Call for Drain {
    const KIND: Kind = Kind::WalDrain;
}

fn writer_name(broker: &str, process: u64) -> String {
    format!("{broker} {process:016x}")
}

struct Brokers(Directory, Arc<Rpc>);

impl Brokers {
    fn find(&self, writer: &str) -> Option<Arc<Peer>> {
        self.0
            .get(writer.rsplit_once(' ')?.0)
            .filter(|peer| writer_name(&peer.member.id, peer.process) == writer)
    }
}

impl Peers for Brokers {
    fn is_alive(&self, writer: &str) -> bool {
        self.find(writer).is_some()
    }

    fn drain<'a>(&'a self, writer: &'a str, wal: WalId, ledgers: Vec<LedgerId>) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Some(peer) = self.find(writer) else { return false };
            let request = Drain { wal: wal.0, ledgers: ledgers.iter().map(|it| it.0).collect() };
            self.1.ask(&peer.link, &request, DRAIN_TIMEOUT).await == Ok(true)
        })
    }
}

/// Returns the ledgers of both storage classes, and answers other brokers' requests about them.
pub(crate) async fn start(
    config: &Config,
    deps: &Deps,
    keys: &Arc<Keys>,
    (peers, rpc): (&Directory, &Arc<Rpc>),
) -> Result<Arc<Router>, MetaError> {
    let mut settings = wal::Config {
        log_interval: Duration::from_millis(config.object_write_interval_ms),
        flush_bytes: config.object_publish_budget.0 as usize / 2,
        ..wal::Config::default()
    };
    let mut rolled_back = None;
    if let Some(tier) = &deps.tier {
        settings.request_lifetime = tier.config.small_timeout();
        settings.settle = settings.request_lifetime + Duration::from_secs(tier.config.settle_s);
        rolled_back = rollback_detection::accepted(&*deps.metadata, keys).await?;
    }
    let router = Arc::new(Router::new(Host {
        name: writer_name(&deps.addresses.member().id, deps.boot),
        bookies: deps.ledgers.clone(),
        tier: deps.tier.clone(),
        // Not gated by the lease: only the log's own fencing keeps it safe.
        meta: deps.metadata.clone(),
        keys: keys.clone(),
        clock: deps.clock.clone(),
        tasks: deps.tasks.clone(),
        peers: Box::new(Brokers(peers.clone(), rpc.clone())),
        default_class: config.default_class(),
        rolled_back,
        config: settings,
    }));
    rpc.serve_calls(&router, |router, Drain { wal, ledgers }, call| async move {
        let ledgers: Vec<_> = ledgers.into_iter().map(LedgerId).collect();
        Some(call.format.encode(&router.drain(WalId(wal), &ledgers).await, &[]))
    });
    Ok(router)
}
