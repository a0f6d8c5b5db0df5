//! Runs a replicator: connects, sends, and starts again after each failure.

use super::pool::Pool;
use super::sender::Sender;
use super::topics;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_broker_catalog::clusters::Endpoint;
use geminga_broker_rules::replication::{Stall, StallCause};
use geminga_broker_topic::replicator::{Replicator, Transport};
use geminga_common::clock::Clock;
use geminga_common::error::Code;
use geminga_common::names::TenantName;
use geminga_common::retry::{Backoff, Retries};
use geminga_common::tasks::TaskGroup;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// Replicates topics by publishing to the other cluster as a Pulsar client.
#[derive(Clone)]
pub struct PulsarTransport {
    clock: Arc<dyn Clock>,
    tasks: TaskGroup,
    pools: Arc<Mutex<HashMap<(String, TenantName), Weak<Pool>>>>,
}

impl Transport for PulsarTransport {
    fn replicate(&self, replicator: Replicator) -> BoxFuture<'static, ()> {
        self.clone().run(replicator).boxed()
    }
}

impl PulsarTransport {
    /// Its connections run in `tasks`.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>, tasks: TaskGroup) -> Self {
        Self { clock, tasks, pools: Arc::default() }
    }

    async fn run(self, replicator: Replicator) {
        loop {
            let endpoint = replicator.endpoint();
            let changed = replicator.endpoint_changed(&endpoint);
            match &endpoint {
                Ok(endpoint) => tokio::select! {
                    () = changed => replicator.stalled(StallCause::Connecting.with("the cluster's record has changed")),
                    () = self.retry(&replicator, self.pool(&replicator, endpoint)) => {}
                },
                Err(stall) => {
                    warn(&replicator, stall, 0);
                    replicator.stalled(stall.clone());
                    changed.await;
                }
            }
        }
    }

    fn pool(&self, replicator: &Replicator, endpoint: &Endpoint) -> Arc<Pool> {
        let mut pools = self.pools.lock();
        let key = (replicator.target().to_owned(), replicator.topic().tenant().clone());
        if let Some(pool) = pools.get(&key).and_then(Weak::upgrade).filter(|pool| pool.endpoint == *endpoint)
        {
            return pool;
        }
        let pool = Arc::new(Pool::new(endpoint.clone(), self.tasks.clone()));
        pools.retain(|_, pool| pool.strong_count() > 0);
        pools.insert(key, Arc::downgrade(&pool));
        pool
    }

    async fn retry(&self, replicator: &Replicator, pool: Arc<Pool>) {
        let mut retries = BACKOFF.start();
        loop {
            let Err(stall) = self.attempt(replicator, &pool, &mut retries).await;
            if stall.cause != StallCause::Connecting
                && let Some(suppressed) = pool.warnings.admit(self.clock.mono())
            {
                warn(replicator, &stall, suppressed);
            }
            replicator.stalled(stall);
            tokio::time::sleep(retries.next_delay()).await;
        }
    }

    async fn attempt(
        &self,
        replicator: &Replicator,
        pool: &Pool,
        retries: &mut Retries,
    ) -> Result<Infallible, Stall> {
        // The futures of the set-up are large, so they are boxed instead of staying part of this one.
        let service = pool.service().boxed().await?;
        topics::ensure(pool, &service, replicator.topic(), replicator.partitions()).boxed().await?;
        let connection = pool.owner(&service, replicator.topic()).boxed().await?;
        let address = connection.address().to_owned();
        let mut sender = Sender::open(replicator, &*self.clock, connection).boxed().await?;
        let attachment = replicator.attach(address, pool.budget.clone()).await;
        let stall = sender.run(&attachment.map_err(|error| StallCause::Connecting.with(error))?).await;
        if sender.has_progressed || stall.cause == StallCause::Connecting {
            retries.reset();
        }
        Err(stall)
    }
}

fn warn(replicator: &Replicator, stall: &Stall, suppressed: u64) {
    tracing::warn!(
        code = %Code::REPLICATION_STALLED, topic = %replicator.topic(), cluster = replicator.target(),
        cause = stall.cause.name(), why = stall.detail, suppressed, "replication is stalled; messages wait in its backlog"
    );
}
