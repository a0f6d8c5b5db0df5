//! Connects the write-ahead log on object storage to the broker: its settings, and the calls between brokers.

use super::deps::Deps;
use crate::slow_store::EXTENDED_MAX;
use crate::wal_calls::{Drain, NO_LOG, ask_is_slow};
use futures::future::BoxFuture;
use geminga_bookie_client::registry::rollback_detection;
use geminga_broker_cluster::{Directory, Peer};
use geminga_broker_rpc::{Rpc, encode_answer};
use geminga_broker_rules::Config;
use geminga_broker_wal::{self as wal, Host, Peers, Router};
use geminga_common::ids::{LedgerId, WalId};
use geminga_common::metadata::MetaError;
use geminga_common::metadata::keys::Keys;
use std::sync::Arc;
use std::time::Duration;

/// A writer that does not answer for this long during a drain is fenced. The flush itself may take much longer.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const QUESTION_INTERVAL: Duration = Duration::from_secs(1);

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
            let silence = async {
                tokio::time::sleep(QUESTION_INTERVAL).await;
                while ask_is_slow(&self.1, &peer.link, SILENCE_MAX).await.is_ok() {
                    tokio::time::sleep(QUESTION_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                answer = self.1.ask(&peer.link, &request, EXTENDED_MAX) => answer == Ok(true),
                () = silence => false,
            }
        })
    }
}

/// Returns the ledgers of both storage classes, and answers other brokers' requests about them.
pub(crate) async fn start(
    config: &Config,
    deps: &Deps,
    keys: &Arc<Keys>,
    peers: &Directory,
    rpc: &Arc<Rpc>,
) -> Result<Arc<Router>, MetaError> {
    let mut settings = wal::Config {
        log_interval: Duration::from_millis(config.object_write_interval_ms),
        flush_bytes: config.object_publish_budget.0 as usize / 2,
        ..wal::Config::default()
    };
    if let Some(tier) = &deps.tier {
        settings = settings.with_times_of(&tier.config);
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
        rolled_back: rollback_detection::accepted(&*deps.metadata, keys).await?,
        config: settings,
    }));
    rpc.serve_calls(&router, |router, Drain { wal, ledgers }, _| async move {
        let ledgers: Vec<_> = ledgers.into_iter().map(LedgerId).collect();
        let answer = if wal == NO_LOG { router.is_slow() } else { router.drain(WalId(wal), &ledgers).await };
        Some(encode_answer(&answer, &[]))
    });
    Ok(router)
}
