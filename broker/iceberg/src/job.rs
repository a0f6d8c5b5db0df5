//! Runs one job in a worker, and answers its requests.

use crate::error::{Result, dropped, failed};
use crate::external::{ExternalCatalog, location_of};
use crate::files::TableFiles;
use crate::worker::Worker;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_catalog::{TableRecord, TableStore};
use geminga_broker_rules::TablesConfig;
use geminga_common::clock::Clock;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use geminga_common::names::TopicName;
use geminga_offload::blob::BlobStore;
use geminga_offload::key;
use geminga_proto_tables::{Answer, Job, Outcome, Request, Summary, Task, VERSION, files};
use std::collections::HashSet;
use std::sync::Arc;

/// Answers the requests about messages and their schemas.
pub(crate) trait Messages: Send {
    fn answer(&mut self, request: Request) -> BoxFuture<'_, Result<(Answer, Bytes)>>;
}

/// Runs jobs on the tables of a cluster. It needs no running broker.
pub struct Jobs {
    pub(crate) config: TablesConfig,
    pub(crate) records: TableStore,
    pub(crate) external: ExternalCatalog,
    cluster: String,
    clock: Arc<dyn Clock>,
    pool: LowPriorityPool,
}

/// The table of a job.
pub(crate) struct Table<'a> {
    pub(crate) topic: &'a TopicName,
    pub(crate) record: TableRecord,
    pub(crate) blobs: &'a dyn BlobStore,
}

impl Jobs {
    /// Workers are started and read on `pool`.
    #[must_use]
    pub fn new(
        config: &TablesConfig,
        metadata: Arc<dyn MetadataStore>,
        cluster: &str,
        clock: Arc<dyn Clock>,
        pool: LowPriorityPool,
    ) -> Self {
        Self {
            config: config.clone(),
            records: TableStore { metadata, keys: Keys::new(cluster) },
            external: ExternalCatalog::new(config),
            cluster: cluster.to_owned(),
            clock,
            pool,
        }
    }

    /// The files that the current snapshot of a table refers to, relative to its location and with their known sizes.
    pub async fn list_files(
        &self,
        topic: &TopicName,
        record: TableRecord,
        blobs: &dyn BlobStore,
    ) -> Result<Vec<(String, Option<u64>)>> {
        if !record.is_created {
            return Ok(Vec::new());
        }
        let Outcome::Files(files) = self.run(Table { topic, record, blobs }, Task::ListFiles, None).await?
        else {
            return Err(failed("the worker has listed no files"));
        };
        Ok(files)
    }

    pub(crate) fn files<'a>(&'a self, table: &Table<'a>) -> TableFiles<'a> {
        let prefix = key::table(&self.cluster, table.topic.tenant().as_str(), table.record.id);
        TableFiles::new(table.blobs, &*self.clock, prefix)
    }

    pub(crate) fn run<'a>(
        &'a self,
        table: Table<'a>,
        task: Task,
        messages: Option<&'a mut dyn Messages>,
    ) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(async move {
            let mut running =
                Running { jobs: self, files: self.files(&table), table, messages, data_files: Vec::new() };
            let is_conversion = matches!(task, Task::Convert);
            let outcome = running.serve(task).await;
            running.files.abandon_upload().await;
            // Nothing can commit these, and each retry would add more.
            if is_conversion && outcome.is_err() {
                running.files.discard(&running.data_files).await;
            }
            outcome
        })
    }
}

struct Running<'a> {
    jobs: &'a Jobs,
    /// Its record is that of the last load.
    table: Table<'a>,
    files: TableFiles<'a>,
    messages: Option<&'a mut dyn Messages>,
    /// Those that the job has written.
    data_files: Vec<String>,
}

impl Running<'_> {
    async fn serve(&mut self, task: Task) -> Result<Outcome> {
        let job = Job {
            version: VERSION.to_owned(),
            location: self.table.record.location.clone(),
            is_external: self.table.record.is_external,
            snapshot_age_ms: self.jobs.config.snapshot_age_s * 1000,
            task,
        };
        let worker = Worker::start(&self.jobs.config.program, &self.jobs.pool).await?;
        let mut exchanged = worker.exchange(job, Bytes::new()).await?;
        loop {
            let (worker, request, body) = exchanged;
            if let Request::Done(outcome) = request {
                return outcome.map_err(failed);
            }
            let (answer, body) = self.answer(request, body).await?;
            exchanged = worker.exchange(answer, body).await?;
        }
    }

    async fn answer(&mut self, request: Request, body: Bytes) -> Result<(Answer, Bytes)> {
        match request {
            Request::Load => return self.load().await,
            Request::Read(name, size) => return Ok((Answer::Done, self.files.read(&name, size).await?)),
            Request::Commit { metadata, summary } => {
                if !self.commit(metadata, summary, body).await? {
                    return Ok((Answer::Conflict, Bytes::new()));
                }
            }
            Request::Write { name, is_last } => {
                if is_last && files::is_data(&name) {
                    self.data_files.push(name.clone());
                }
                self.files.write(&name, body, is_last).await?;
            }
            Request::Delete(names) => self.files.discard(&names).await,
            Request::Sweep { before_ms, keep } => {
                let keep: HashSet<String> = keep.into_iter().collect();
                let is_old = |name: &str| files::created_ms(name).is_some_and(|ms| ms < before_ms);
                self.files.sweep(&|name| is_old(name) && !keep.contains(name)).await?;
            }
            other => {
                return self
                    .messages
                    .as_mut()
                    .ok_or_else(|| failed("the job has no messages"))?
                    .answer(other)
                    .await;
            }
        }
        Ok((Answer::Done, Bytes::new()))
    }

    async fn load(&mut self) -> Result<(Answer, Bytes)> {
        let Table { topic, record, .. } = &mut self.table;
        *record = self.jobs.records.read(topic).await?.filter(|it| it.id == record.id).ok_or_else(dropped)?;
        let (file, metadata) = match &record.metadata {
            Some((file, size)) => (Some(file.clone()), Some(self.files.read(file, Some(*size)).await?)),
            None if record.is_external => (None, self.jobs.external.load(topic).await?),
            None => (None, None),
        };
        match &metadata {
            None if record.is_created => {
                return Err(failed(
                    "the catalog no longer has the table. Register it there again, or drop it here",
                ));
            }
            // The broker that created it has failed before it could record that.
            Some(metadata) if !record.is_created && location_of(metadata)? == record.location => {
                self.jobs.records.update(topic, record.id, &mark_created).await?;
                record.is_created = true;
            }
            _ => {}
        }
        Ok((Answer::Table { file }, metadata.unwrap_or_default()))
    }

    /// Returns false if the table has changed since it was loaded.
    async fn commit(
        &mut self,
        metadata: Option<(String, u64)>,
        summary: Summary,
        request: Bytes,
    ) -> Result<bool> {
        let Table { topic, record: loaded, blobs } = &self.table;
        // The files must not have gone to another store, such as an empty mount point.
        blobs.check_identity().await?;
        if loaded.is_external {
            let external = &self.jobs.external;
            let is_done = if loaded.is_created {
                external.commit(topic, request).await?
            } else {
                external.create(topic, &request).await?
            };
            if !is_done {
                return Ok(false);
            }
        }
        let change = |record: &mut TableRecord| {
            // This commit may be stored already, by a write with an unknown outcome.
            let is_current = record.metadata == loaded.metadata || record.metadata == metadata;
            record.metadata.clone_from(&metadata);
            // An external catalog orders the commits, so their summaries can arrive in another order.
            if !record.is_external || record.summary.updated_ms <= summary.updated_ms {
                record.summary = summary.clone();
            }
            is_current && mark_created(record)
        };
        Ok(self.jobs.records.update(topic, loaded.id, &change).await?)
    }
}

fn mark_created(record: &mut TableRecord) -> bool {
    record.is_created = true;
    true
}
