//! What the tasks of this crate share.

use crate::error::{Result, TableError, dropped, failed};
use crate::job::{Jobs, Table};
use crate::slots::{Slot, Slots};
use geminga_broker_catalog::{TableRecord, TableRecords};
use geminga_broker_topic::loading::Topics;
use geminga_common::names::TopicName;
use geminga_common::retry::Backoff;
use geminga_common::rng::Rng;
use geminga_common::tasks::OnFailure;
use geminga_offload::blob::BlobStore;
use geminga_offload::blob::store::engine_url;
use geminga_offload::{Config, StoreName, Tier, key};
use std::sync::Arc;
use std::time::Duration;

/// The pauses after a failed job.
pub(crate) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(20));

pub(crate) struct Context {
    pub(crate) topics: Arc<Topics>,
    pub(crate) jobs: Jobs,
    pub(crate) conversions: Slots,
    pub(crate) commits: Slots,
    pub(crate) compactions: Slots,
}

impl Context {
    pub(crate) fn new(topics: Arc<Topics>) -> Self {
        let context = &topics.context;
        let config = &context.config.tables;
        let metadata = topics.storage.metadata.clone();
        let jobs_max = config.jobs_max as usize;
        Self {
            jobs: Jobs::new(
                config,
                metadata,
                &context.config.cluster,
                context.clock.clone(),
                context.background.clone(),
            ),
            conversions: Slots::new(jobs_max),
            commits: Slots::new(jobs_max),
            compactions: Slots::new(jobs_max / 2),
            topics,
        }
    }

    pub(crate) fn records(&self) -> TableRecords<'_> {
        TableRecords(&self.topics.bundles.namespaces)
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.topics.context.clock.wall_ms()
    }

    pub(crate) fn tier(&self) -> Result<&Tier> {
        self.topics.context.tier.as_deref().ok_or(TableError::NoStore)
    }

    /// Waits until a job on a topic's table may start.
    pub(crate) async fn slot<'a>(&self, slots: &'a Slots, topic: &TopicName) -> Slot<'a> {
        let of_tenant = || Some(self.tier().ok()?.store_of(topic.tenant().as_str()).to_string());
        let store = self.records().get(topic).map(|it| it.store.clone()).or_else(of_tenant);
        slots.take(topic.tenant(), &store.unwrap_or_default()).await
    }

    /// Runs a task until the broker starts to shut down.
    pub(crate) fn spawn(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let draining = self.topics.context.draining.clone();
        self.topics.context.tasks.spawn(name, OnFailure::StopProcess, async move {
            draining.run_until_cancelled(work).await;
        });
    }

    fn location(&self, store: &Config, topic: &TopicName, id: u64) -> String {
        let prefix = key::table(&self.topics.context.config.cluster, topic.tenant().as_str(), id);
        format!("{}/{prefix}", engine_url(store))
    }

    pub(crate) fn store_of(&self, record: &TableRecord) -> Result<(&dyn BlobStore, &Config)> {
        let name =
            StoreName::parse(&record.store).ok_or_else(|| failed("the name of its store is invalid"))?;
        let (blobs, config) = self.tier()?.store(name)?;
        Ok((&**blobs, config))
    }

    /// Fails if engines would look for the table's files in another place than this broker.
    pub(crate) fn table<'a>(&'a self, topic: &'a TopicName, record: TableRecord) -> Result<Table<'a>> {
        let (blobs, config) = self.store_of(&record)?;
        if self.location(config, topic, record.id) != record.location {
            let location = &record.location;
            return Err(failed(format!(
                "the table is at {location}, but its store has another URL now. Restore that URL, or drop the table"
            )));
        }
        Ok(Table { topic, record, blobs })
    }

    /// The table `id`, without waiting for the watch.
    pub(crate) async fn table_with_id<'a>(&'a self, topic: &'a TopicName, id: u64) -> Result<Table<'a>> {
        let record = match self.records().get(topic).filter(|it| it.id == id) {
            Some(record) => (*record).clone(),
            None => self.jobs.records.read(topic).await?.filter(|it| it.id == id).ok_or_else(dropped)?,
        };
        self.table(topic, record)
    }

    /// A topic's table, which gets a record in its tenant's store if it has none.
    pub(crate) async fn table_or_new<'a>(&'a self, topic: &'a TopicName) -> Result<Table<'a>> {
        if self.records().get(topic).is_none() {
            let tier = self.tier()?;
            let store = tier.store_of(topic.tenant().as_str());
            let id = Rng::from_system().next_u64();
            let record = TableRecord {
                id,
                store: store.to_string(),
                location: self.location(tier.store(store)?.1, topic, id),
                is_external: !self.jobs.config.catalog_url.is_empty(),
                ..TableRecord::default()
            };
            self.records().create(topic, &record).await?;
        }
        self.table(topic, (*self.records().get(topic).ok_or_else(dropped)?).clone())
    }
}
