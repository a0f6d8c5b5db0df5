//! Publishes this broker's report on broken links, and follows those of the others.
//!
//! A report has a lease of its own, because an isolated broker has no other. A healthy broker writes nothing.

use geminga_broker_catalog::{RecordCache, encode};
use geminga_broker_cluster::reachability::Report;
use geminga_broker_topic::loading::storage::Storage;
use geminga_common::metadata::{LeaseId, MetaError, Op, Txn};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The interval at which a report's lease is renewed, and a failed request is repeated.
const INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct LinkReports {
    storage: Arc<Storage>,
    key: String,
    cache: Arc<RecordCache<Report>>,
    own: watch::Sender<Option<Arc<Report>>>,
}

impl LinkReports {
    pub(super) fn new(storage: Arc<Storage>, broker: &str) -> Self {
        let key = storage.keys.reachability(broker);
        let cache = RecordCache::new(storage.keys.reachability(""));
        Self { storage, key, cache, own: watch::Sender::default() }
    }

    /// The reports in the metadata store.
    pub(super) fn stored(&self) -> Vec<Arc<Report>> {
        self.cache.collect_under("", |_, report| Some(report.clone()))
    }

    /// As [`Self::stored`], with this broker's report even if it cannot be stored.
    pub(super) fn current(&self) -> Vec<Arc<Report>> {
        let mut reports =
            self.cache.collect_under("", |key, report| (key != self.key).then(|| report.clone()));
        reports.extend(self.own());
        reports.sort_by(|a, b| a.broker.cmp(&b.broker));
        reports
    }

    pub(super) fn own(&self) -> Option<Arc<Report>> {
        self.own.borrow().clone()
    }

    /// A number that rises when the stored reports change.
    pub(super) fn version(&self) -> u64 {
        self.cache.version()
    }

    /// Reads the reports without relying on the watch. Returns whether that succeeded.
    pub(super) async fn reload(&self) -> bool {
        self.cache.reload(&*self.storage.metadata, &self.storage.keys.reachability("")).await.is_ok()
    }

    /// Replaces this broker's report. It is stored in the background.
    pub(super) fn publish(&self, report: &Report) {
        let old = self.own();
        let new = Some(report).filter(|it| !it.is_empty());
        if old.as_deref() == new {
            return;
        }
        self.own.send_replace(new.cloned().map(Arc::new));
        let old = old.unwrap_or_default();
        let brokers: Vec<_> =
            report.unreachable_brokers.difference(&old.unreachable_brokers).map(|it| &it.name).collect();
        let bookies: Vec<_> = report.unreachable_bookies.difference(&old.unreachable_bookies).collect();
        if !brokers.is_empty() || !bookies.is_empty() {
            tracing::warn!(?brokers, ?bookies, "nodes have stopped answering this broker's pings");
        }
    }

    /// Whether the metadata store has this broker's latest report.
    pub(super) fn is_published(&self) -> bool {
        self.cache.get(&self.key) == self.own()
    }

    /// Starts the watch, and keeps this broker's stored report current. It never returns.
    pub(super) async fn exchange(&self) {
        while let Err(error) = self.cache.start(&self.storage.metadata, &self.storage.tasks, || ()).await {
            tracing::debug!(%error, "cannot read the reports on broken links; retrying");
            sleep(INTERVAL).await;
        }
        let mut changes = self.own.subscribe();
        let mut lease = None;
        let mut written = None;
        loop {
            let report = changes.borrow_and_update().clone();
            // A write that timed out can arrive later, and replace a newer report.
            let is_new = written != report || !self.is_published();
            match self.store(report.as_deref(), is_new, &mut lease).await {
                Ok(()) => written = report,
                Err(MetaError::LeaseGone(_)) => (lease, written) = (None, None),
                Err(error) => {
                    tracing::debug!(%error, "cannot store the report on broken links; retrying");
                    written = None;
                }
            }
            let _changed_or_due = timeout(INTERVAL, changes.changed()).await;
        }
    }

    async fn store(
        &self,
        report: Option<&Report>,
        is_new: bool,
        lease: &mut Option<LeaseId>,
    ) -> Result<(), MetaError> {
        let store = &self.storage.metadata;
        match (report, *lease) {
            (None, None) => {}
            (None, Some(held)) => *lease = store.lease_revoke(held).await.map(|()| None)?,
            (Some(_), None) => *lease = Some(store.lease_grant(self.storage.lease.ttl()).await?),
            (Some(_), Some(held)) => store.lease_keep_alive(held).await?,
        }
        if let Some(report) = report.filter(|_| is_new) {
            let put = Op::Put { key: self.key.clone(), value: encode(report), lease: *lease };
            store.txn(Txn { compares: Vec::new(), ops: vec![put] }).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCluster;

    #[tokio::test(start_paused = true)]
    async fn a_report_is_written_again_after_a_late_write_has_replaced_it() {
        let cluster = TestCluster::new(1);
        let server = cluster.start(Default::default()).await;
        let reports = LinkReports::new(server.node.topics.storage.clone(), "a:1");
        let mut exchange = Box::pin(reports.exchange());
        reports.publish(&Report { is_isolated: true, ..Report::default() });
        timeout(2 * INTERVAL, &mut exchange).await.unwrap_err();
        let late = Op::put(reports.key.clone(), encode(&Report::default()));
        cluster.metadata.txn(Txn { compares: Vec::new(), ops: vec![late] }).await.unwrap();
        timeout(2 * INTERVAL, &mut exchange).await.unwrap_err();
        assert!(reports.stored()[0].is_isolated);
    }
}
