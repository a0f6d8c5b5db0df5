//! [`Tables`], the broker's entry point.

use crate::commits::Commits;
use crate::context::Context;
use crate::error::{Result, TableError};
use crate::{copy, deletion, maintenance, worker};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_catalog::TableRecord;
use geminga_broker_rpc::Rpc;
use geminga_broker_topic::loading::Topics;
use geminga_common::names::TopicName;
use geminga_proto_tables::Task;
use std::sync::Arc;
use std::time::Duration;

const SECOND_ATTEMPT_DELAY: Duration = Duration::from_secs(1);

/// The Iceberg tables of a cluster, as one broker works on them. Its methods check no permission.
pub struct Tables {
    context: Arc<Context>,
    commits: Arc<Commits>,
}

impl Tables {
    /// Serves the commits of other brokers.
    #[must_use]
    pub fn new(topics: Arc<Topics>, rpc: Arc<Rpc>) -> Arc<Self> {
        let context = Arc::new(Context::new(topics));
        Arc::new(Self { commits: Commits::start(context.clone(), rpc), context })
    }

    /// Starts copying and maintenance. While `is_leader` holds, this broker also deletes dropped tables.
    pub fn start(&self, is_leader: impl Fn() -> bool + Send + Sync + 'static) {
        let context = &self.context;
        context.spawn("copy into tables", copy::serve(context.clone(), self.commits.clone()));
        context.spawn("maintain tables", maintenance::run(context.clone()));
        context.spawn("delete dropped tables", deletion::run(context.clone(), is_leader));
    }

    /// Checks that this broker has an object store and the program.
    pub fn check_ready(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            self.context.tier()?;
            let program = self.context.jobs.config.program.clone();
            self.context
                .topics
                .context
                .background
                .run(async move { worker::check_program(&program).await })
                .await?
        })
    }

    /// Whether this broker is responsible for the bundle of a table's topic.
    #[must_use]
    pub fn is_maintained_here(&self, topic: &TopicName) -> bool {
        let bundles = &self.context.topics.bundles;
        bundles.bundle_of(topic).is_ok_and(|bundle| bundles.assignment.get(&bundle).is_some())
    }

    /// Creates a topic's table unless it exists.
    pub fn create<'a>(&'a self, topic: &'a TopicName) -> BoxFuture<'a, Result<()>> {
        Box::pin(async {
            let _slot = self.context.slot(&self.context.commits, topic).await;
            let attempt = || async {
                self.context
                    .jobs
                    .run(self.context.table_or_new(topic).await?, Task::Create, None)
                    .await
                    .map(drop)
            };
            // The first conversion creates the table too. Some catalogs answer the slower of the two with an error.
            match attempt().await {
                Err(TableError::Catalog(_)) => tokio::time::sleep(SECOND_ATTEMPT_DELAY).await,
                result => return result,
            }
            attempt().await
        })
    }

    /// The current record of a topic's table, without waiting for the watch.
    pub async fn record(&self, topic: &TopicName) -> Result<Option<TableRecord>> {
        Ok(self.context.jobs.records.read(topic).await?)
    }

    /// The URL and the contents of a table's metadata file, if the built-in catalog has the table.
    pub fn metadata<'a>(&'a self, topic: &'a TopicName) -> BoxFuture<'a, Result<Option<(String, Bytes)>>> {
        Box::pin(async {
            let Some(record) = self.record(topic).await? else { return Ok(None) };
            let Some((file, size)) = record.metadata.clone() else { return Ok(None) };
            let table = self.context.table(topic, record)?;
            let contents = self.context.jobs.files(&table).read(&file, Some(size)).await?;
            Ok(Some((format!("{}/{file}", table.record.location), contents)))
        })
    }
}
