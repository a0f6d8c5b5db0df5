//! A table's metadata, and the commits that change it.
//!
//! The crate's `Transaction` is not used, because after a conflict it repeats an append without checking the progress again.

use crate::broker::{Broker, new_name, now_ms};
use crate::own_columns::{self, PUBLISH_TIME};
use anyhow::{Context as _, Result, bail, ensure};
use geminga_proto_tables::files::{self, Kind};
use geminga_proto_tables::{Answer, Job, Request, Summary};
use iceberg::TableRequirement;
use iceberg::spec::{
    FormatVersion, MAIN_BRANCH, PartitionSpec, SnapshotRef, SortOrder, TableMetadata, TableMetadataBuilder,
    Transform,
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap, HashSet};

/// With a partition's number, the property that holds its progress.
pub const PROGRESS: &str = "geminga.partition.";
/// The property that counts the messages which were removed before they were copied.
pub const MISSED: &str = "geminga.missed-messages";
/// No commit may add a file that was begun before the time in this property, because a sweep may delete it.
pub const FENCE: &str = "geminga.fence-ms";
/// The fence of the last complete sweep.
pub const SWEPT: &str = "geminga.swept-ms";
/// In a snapshot's summary: when its files or manifests are to be merged.
pub const COMPACTION_DUE: &str = "geminga.compaction-due-ms";
/// In a snapshot's summary: [`Summary::oldest_ms`].
pub const OLDEST: &str = "geminga.oldest-ms";
pub const NEVER: u64 = u64::MAX;

const ATTEMPTS: usize = 32;
/// These two bound the size of the metadata, which each commit writes and each query reads.
const SNAPSHOTS_MAX: usize = 500;
const SCHEMAS_MAX: usize = 16;
/// A table is swept this often within the snapshot age, unless it is large.
const SWEEPS_PER_AGE: u64 = 6;
/// A table with this many files is swept once within the snapshot age, so that the cost per hour does not grow.
const FILES_PER_AGE: u64 = 20_000;

pub struct Table<'a> {
    pub broker: &'a Broker,
    pub job: &'a Job,
    pub metadata: TableMetadata,
    /// The current metadata file, in the built-in catalog.
    pub file: Option<String>,
    /// The snapshots that branches and tags name.
    named: HashSet<i64>,
}

/// The result of one attempt to change a table.
pub enum Attempt<T> {
    Done(T),
    Conflict,
}

pub fn number(properties: &HashMap<String, String>, name: &str) -> Option<u64> {
    properties.get(name)?.parse().ok()
}

pub fn property(name: &str, value: impl ToString) -> (String, String) {
    (name.to_owned(), value.to_string())
}

impl<'a> Table<'a> {
    /// Loads the table, and creates it if necessary.
    pub fn open(broker: &'a Broker, job: &'a Job) -> Result<Self> {
        if let Some(table) = Self::load(broker, job)? {
            return Ok(table);
        }
        create(broker, job)?;
        Self::load(broker, job)?.context("the catalog has not created the table")
    }

    fn load(broker: &'a Broker, job: &'a Job) -> Result<Option<Self>> {
        let (Answer::Table { file }, body) = broker.ask(&Request::Load, &[])? else {
            bail!("unexpected answer")
        };
        if body.is_empty() {
            return Ok(None);
        }
        let metadata: TableMetadata =
            serde_json::from_slice(&body).context("the table's metadata is invalid")?;
        let mut named = HashSet::from_iter(metadata.current_snapshot_id());
        if job.is_external {
            let json: Value = serde_json::from_slice(&body)?;
            let refs = json["refs"].as_object().into_iter().flatten();
            named.extend(refs.filter_map(|(_, it)| it["snapshot-id"].as_i64()));
        }
        ensure!(
            metadata.location().trim_end_matches('/') == job.location,
            "the catalog has another table of this name, at {}. Drop or rename it there",
            metadata.location()
        );
        let publish_time = metadata.current_schema().field_id_by_name(PUBLISH_TIME);
        let is_by_day = matches!(
            metadata.default_partition_spec().fields(),
            [field] if field.transform == Transform::Day && Some(field.source_id) == publish_time
        );
        ensure!(
            is_by_day && metadata.format_version() == FormatVersion::V2,
            "the table must stay in format 2, and partitioned by the day of {PUBLISH_TIME}"
        );
        Ok(Some(Self { broker, job, metadata, file, named }))
    }

    pub fn reload(&mut self) -> Result<()> {
        let uuid = self.metadata.uuid();
        let loaded = Self::load(self.broker, self.job)?.filter(|it| it.metadata.uuid() == uuid);
        *self = loaded.context("the table was dropped")?;
        Ok(())
    }

    pub fn progress(&self) -> BTreeMap<u32, String> {
        let parse = |name: &str| name.strip_prefix(PROGRESS)?.parse().ok();
        self.metadata
            .properties()
            .iter()
            .filter_map(|(name, text)| Some((parse(name)?, text.clone())))
            .collect()
    }

    /// Runs `attempt` on the current table until it has no conflict. Afterwards the table must be loaded again.
    pub fn retry<T>(&mut self, mut attempt: impl FnMut(&Self) -> Result<Attempt<T>>) -> Result<T> {
        for _ in 0..ATTEMPTS {
            if let Attempt::Done(result) = attempt(self)? {
                return Ok(result);
            }
            self.reload()?;
        }
        bail!("the table changed during each of {ATTEMPTS} attempts to commit")
    }

    pub fn builder(&self) -> TableMetadataBuilder {
        self.metadata.clone().into_builder(self.file.as_ref().map(|name| self.broker.url_of(name)))
    }

    /// Whether no sweep can delete a new file before this commit. An external catalog cannot compare the fence, so there a
    /// margin of time replaces that.
    pub fn may_add(&self, url: &str) -> bool {
        let margin =
            if self.job.is_external { now_ms().saturating_sub(self.job.snapshot_age_ms / 2) } else { 0 };
        let fence = number(self.metadata.properties(), FENCE).unwrap_or(0).max(margin);
        self.broker.name_of(url).and_then(files::created_ms).is_some_and(|created| created >= fence)
    }

    /// Commits the changes unless the table has changed since it was loaded. Old snapshots expire with them.
    pub fn commit(&self, changes: TableMetadataBuilder) -> Result<Attempt<()>> {
        let built = self.expire(changes)?.build()?;
        let summary = summary(&built.metadata, self.job.snapshot_age_ms);
        if self.job.is_external {
            let requirements = [
                TableRequirement::UuidMatch { uuid: self.metadata.uuid() },
                TableRequirement::RefSnapshotIdMatch {
                    r#ref: MAIN_BRANCH.to_owned(),
                    snapshot_id: self.metadata.current_snapshot_id(),
                },
                TableRequirement::CurrentSchemaIdMatch {
                    current_schema_id: self.metadata.current_schema_id(),
                },
                TableRequirement::LastAssignedFieldIdMatch {
                    last_assigned_field_id: self.metadata.last_column_id(),
                },
            ];
            let body = json!({ "requirements": requirements, "updates": built.changes });
            return commit_external(self.broker, &body, summary);
        }
        let version =
            self.file.as_deref().and_then(files::version).context("the metadata file has no version")?;
        let attempt = commit_built_in(self.broker, &built.metadata, version + 1, summary)?;
        if matches!(attempt, Attempt::Done(())) {
            self.delete(built.expired_metadata_logs.iter().map(|it| &it.metadata_file))?;
        }
        Ok(attempt)
    }

    /// Tries to delete files that no snapshot has ever referred to. Sweeps delete what remains.
    pub fn delete<'u>(&self, urls: impl IntoIterator<Item = &'u String>) -> Result<()> {
        let names = urls.into_iter().filter_map(|url| self.broker.name_of(url)).map(str::to_owned);
        self.broker.ask(&Request::Delete(names.collect()), &[])?;
        Ok(())
    }

    /// A snapshot's age counts from its successor, because queries start with it until then.
    fn expire(&self, changes: TableMetadataBuilder) -> Result<TableMetadataBuilder> {
        let mut snapshots: Vec<&SnapshotRef> = self.metadata.snapshots().collect();
        snapshots.sort_by_key(|it| std::cmp::Reverse(it.sequence_number()));
        let oldest_ms = now_ms().saturating_sub(self.job.snapshot_age_ms);
        let mut replaced_ms = NEVER;
        let mut schemas = HashSet::from([self.metadata.current_schema_id()]);
        let mut expired = Vec::new();
        for (nth, snapshot) in snapshots.into_iter().enumerate() {
            let has_room = nth < SNAPSHOTS_MAX && schemas.len() < SCHEMAS_MAX;
            if self.named.contains(&snapshot.snapshot_id()) || (has_room && replaced_ms >= oldest_ms) {
                schemas.extend(snapshot.schema_id());
            } else {
                expired.push(snapshot.snapshot_id());
            }
            replaced_ms = snapshot.timestamp_ms() as u64;
        }
        let changes = changes.remove_snapshots(&expired);
        // Not every catalog can remove schemas.
        if self.job.is_external {
            return Ok(changes);
        }
        let unused = self.metadata.schemas_iter().map(|it| it.schema_id()).filter(|id| !schemas.contains(id));
        Ok(changes.remove_schemas(&unused.collect::<Vec<_>>())?)
    }
}

/// Another worker may be faster, which is as good.
fn create(broker: &Broker, job: &Job) -> Result<()> {
    let schema = own_columns::first_schema()?;
    let spec = PartitionSpec::builder(schema.clone())
        .add_partition_field(PUBLISH_TIME, "_publish_day", Transform::Day)?
        .build()?;
    let mut properties = HashMap::from([
        property(SWEPT, now_ms()),
        property("write.metadata.previous-versions-max", 10),
        property("write.metadata.delete-after-commit.enabled", true),
    ]);
    if job.is_external {
        properties.extend([property("format-version", 2)]);
        let body = json!({ "location": job.location, "schema": schema, "partition-spec": spec, "properties": properties });
        return commit_external(broker, &body, Summary::default()).map(drop);
    }
    let order = SortOrder::unsorted_order();
    let built =
        TableMetadataBuilder::new(schema, spec, order, job.location.clone(), FormatVersion::V2, properties)?;
    commit_built_in(broker, &built.build()?.metadata, 0, Summary::default()).map(drop)
}

fn commit_external(broker: &Broker, body: &Value, summary: Summary) -> Result<Attempt<()>> {
    let (answer, _) =
        broker.ask(&Request::Commit { metadata: None, summary }, body.to_string().as_bytes())?;
    Ok(if matches!(answer, Answer::Done) { Attempt::Done(()) } else { Attempt::Conflict })
}

fn commit_built_in(
    broker: &Broker,
    metadata: &TableMetadata,
    version: u64,
    summary: Summary,
) -> Result<Attempt<()>> {
    let name = new_name(Kind::Metadata(version));
    let fence = number(metadata.properties(), FENCE);
    ensure!(files::created_ms(&name) >= fence, "this broker's clock is behind the table's last sweep");
    let json = serde_json::to_vec(metadata)?;
    broker.write(&name, &json)?;
    let commit = Request::Commit { metadata: Some((name.clone(), json.len() as u64)), summary };
    if matches!(broker.ask(&commit, &[])?.0, Answer::Done) {
        return Ok(Attempt::Done(()));
    }
    broker.ask(&Request::Delete(vec![name]), &[])?;
    Ok(Attempt::Conflict)
}

/// A number from the summary of the current snapshot.
pub fn of_snapshot(metadata: &TableMetadata, name: &str) -> Option<u64> {
    number(&metadata.current_snapshot()?.summary().additional_properties, name)
}

/// When the files or manifests are to be merged. Another engine's snapshot is examined at once.
pub fn compaction_due_ms(metadata: &TableMetadata) -> u64 {
    metadata.current_snapshot().map_or(NEVER, |_| of_snapshot(metadata, COMPACTION_DUE).unwrap_or(0))
}

/// When the next sweep is due. A quiet table needs none once a sweep has passed its last snapshot.
pub fn sweep_due_ms(metadata: &TableMetadata, age_ms: u64) -> u64 {
    let swept_ms = number(metadata.properties(), SWEPT).unwrap_or(0);
    if metadata.current_snapshot().is_none_or(|it| (it.timestamp_ms() as u64) < swept_ms) {
        return NEVER;
    }
    let files = of_snapshot(metadata, "total-data-files").unwrap_or(0);
    swept_ms + age_ms + (age_ms / SWEEPS_PER_AGE).max(files.saturating_mul(age_ms) / FILES_PER_AGE)
}

fn summary(metadata: &TableMetadata, age_ms: u64) -> Summary {
    let total = |name| of_snapshot(metadata, name).unwrap_or(0);
    let due_ms = compaction_due_ms(metadata).min(sweep_due_ms(metadata, age_ms));
    Summary {
        rows: total("total-records"),
        files: total("total-data-files"),
        bytes: total("total-files-size"),
        missed: number(metadata.properties(), MISSED).unwrap_or(0),
        committed_ms: metadata.current_snapshot().map(|it| it.timestamp_ms() as u64),
        updated_ms: metadata.last_updated_ms() as u64,
        oldest_ms: of_snapshot(metadata, OLDEST).filter(|ms| *ms != NEVER),
        due_ms: Some(due_ms).filter(|ms| *ms != NEVER),
    }
}
