//! A metadata store that records the latency and the failures of another store's calls, and traces them.

use super::{LeaseId, ListedKey, MetaError, MetaFuture, MetadataStore, Record, Txn, TxnOutcome, WatchStream};
use crate::clock::Clock;
use crate::metrics::{self, CallMetrics, CallNames, Labels, Registration};
use crate::trace;
use futures::FutureExt as _;
use std::sync::Arc;
use std::time::Duration;

const NAMES: CallNames = CallNames {
    latency: ("geminga_metadata_latency_seconds", "Duration of a metadata call, including its retries."),
    errors: ("geminga_metadata_errors_total", "Metadata calls that failed."),
};

#[derive(Clone, Copy)]
enum Operation {
    Get,
    List,
    Txn,
    Watch,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
}

/// The label values, in the order of [`Operation`].
const OPERATIONS: [&str; 7] =
    ["get", "list", "txn", "watch", "lease_grant", "lease_keep_alive", "lease_revoke"];

/// Measures a store's calls. Its metrics are [registered](metrics::register) until it is dropped.
pub struct MeasuredStore {
    inner: Arc<dyn MetadataStore>,
    clock: Arc<dyn Clock>,
    calls: Arc<[CallMetrics; OPERATIONS.len()]>,
    _registration: Registration,
}

impl MeasuredStore {
    /// Wraps the store of a cluster.
    #[must_use]
    pub fn wrap(
        inner: Arc<dyn MetadataStore>,
        cluster: &str,
        clock: Arc<dyn Clock>,
    ) -> Arc<dyn MetadataStore> {
        let calls = Arc::<[CallMetrics; OPERATIONS.len()]>::default();
        let labels = Labels::cluster(cluster);
        let scraped = calls.clone();
        let registration = metrics::register(move |page| {
            scraped.iter().zip(OPERATIONS).for_each(|(calls, name)| calls.add_to(page, NAMES, &labels, name));
        });
        Arc::new(Self { inner, clock, calls, _registration: registration })
    }

    fn measure<'a, T: 'a>(
        &'a self,
        operation: Operation,
        key: Option<&str>,
        call: MetaFuture<'a, T>,
    ) -> MetaFuture<'a, T> {
        let calls = &self.calls[operation as usize];
        let name = OPERATIONS[operation as usize];
        let span = crate::span!(
            if trace::has_parent();
            "metadata", otel.name = format!("metadata.{name}"), otel.kind = "client", key
        );
        let started = self.clock.mono();
        let record = move |result: &Result<T, MetaError>| {
            calls.observe(self.clock.mono().saturating_sub(started));
            if result.is_err() {
                calls.count_error();
            }
        };
        trace::traced(span, call).inspect(record).boxed()
    }
}

impl MetadataStore for MeasuredStore {
    crate::delegate_store!(inner: pace);

    fn get<'a>(&'a self, key: &'a str) -> MetaFuture<'a, Option<Record>> {
        self.measure(Operation::Get, Some(key), self.inner.get(key))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> MetaFuture<'a, Vec<Record>> {
        self.measure(Operation::List, Some(prefix), self.inner.list(prefix, after, limit))
    }

    fn list_keys<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> MetaFuture<'a, Vec<ListedKey>> {
        self.measure(Operation::List, Some(prefix), self.inner.list_keys(prefix, after, limit))
    }

    fn txn(&self, txn: Txn) -> MetaFuture<'_, TxnOutcome> {
        self.measure(Operation::Txn, None, self.inner.txn(txn))
    }

    fn watch<'a>(&'a self, prefix: &'a str) -> MetaFuture<'a, WatchStream> {
        self.measure(Operation::Watch, Some(prefix), self.inner.watch(prefix))
    }

    fn lease_grant(&self, ttl: Duration) -> MetaFuture<'_, LeaseId> {
        self.measure(Operation::LeaseGrant, None, self.inner.lease_grant(ttl))
    }

    fn lease_keep_alive(&self, lease: LeaseId) -> MetaFuture<'_, ()> {
        self.measure(Operation::LeaseKeepAlive, None, self.inner.lease_keep_alive(lease))
    }

    fn lease_revoke(&self, lease: LeaseId) -> MetaFuture<'_, ()> {
        self.measure(Operation::LeaseRevoke, None, self.inner.lease_revoke(lease))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;
    use crate::metadata::memory::MemoryStore;

    #[tokio::test]
    async fn calls_and_errors_are_counted_by_operation() {
        let clock = Arc::new(ManualClock::default());
        let store = MeasuredStore::wrap(Arc::new(MemoryStore::new(clock.clone())), "measured", clock);
        assert_eq!(store.get("a").await, Ok(None));
        assert!(store.lease_keep_alive(LeaseId(7)).await.is_err());
        let mut page = metrics::Page::default();
        metrics::add_registered(&mut page);
        let text = page.encode();
        for line in [
            r#"geminga_metadata_latency_seconds_count{cluster="measured",operation="get"} 1"#,
            r#"geminga_metadata_errors_total{cluster="measured",operation="get"} 0.0"#,
            r#"geminga_metadata_errors_total{cluster="measured",operation="lease_keep_alive"} 1.0"#,
        ] {
            assert!(text.contains(line), "no {line} in {text}");
        }
    }
}
