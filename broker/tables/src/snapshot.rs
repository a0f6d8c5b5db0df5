//! Reads the manifests of snapshots, and writes new snapshots.

use crate::broker::{new_name, now_ms, random};
use crate::table::{Attempt, COMPACTION_DUE, OLDEST, Table, of_snapshot, property};
use anyhow::{Context as _, Result};
use futures::executor::block_on;
use geminga_proto_tables::files::Kind;
use iceberg::io::FileIO;
use iceberg::spec::{
    DataFile, FormatVersion, MAIN_BRANCH, Manifest, ManifestEntry, ManifestFile, ManifestList,
    ManifestListWriter, ManifestStatus, ManifestWriterBuilder, Operation, Snapshot, SnapshotRef,
    SnapshotSummaryCollector, Summary, UNASSIGNED_SEQUENCE_NUMBER,
};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// A manifest with this many files is *full*: maintenance reads it again only for the retention.
pub const FULL_MANIFEST: usize = 500;

/// Each total of a snapshot's summary, with what raises and what lowers it.
const TOTALS: [[&str; 3]; 6] = [
    ["total-records", "added-records", "deleted-records"],
    ["total-data-files", "added-data-files", "deleted-data-files"],
    ["total-files-size", "added-files-size", "removed-files-size"],
    ["total-delete-files", "added-delete-files", "removed-delete-files"],
    ["total-position-deletes", "added-position-deletes", "removed-position-deletes"],
    ["total-equality-deletes", "added-equality-deletes", "removed-equality-deletes"],
];

pub fn manifests(table: &Table<'_>, snapshot: Option<&SnapshotRef>) -> Result<Vec<ManifestFile>> {
    let Some(snapshot) = snapshot else { return Ok(Vec::new()) };
    let bytes = table.broker.read(snapshot.manifest_list(), None)?;
    Ok(ManifestList::parse_with_version(&bytes, FormatVersion::V2)?.consume_entries().into_iter().collect())
}

pub fn file_count(manifest: &ManifestFile) -> usize {
    [manifest.added_files_count, manifest.existing_files_count].into_iter().flatten().sum::<u32>() as usize
}

/// The files that a manifest has not deleted, each as an existing one with its inherited numbers.
pub fn entries(table: &Table<'_>, manifest: &ManifestFile) -> Result<Vec<ManifestEntry>> {
    let bytes = table.broker.read(&manifest.manifest_path, Some(manifest.manifest_length as u64))?;
    let (entries, _) = Manifest::parse_avro(&bytes)?.into_parts();
    let inherit = |entry: ManifestEntry| ManifestEntry {
        status: ManifestStatus::Existing,
        snapshot_id: entry.snapshot_id.or(Some(manifest.added_snapshot_id)),
        sequence_number: entry.sequence_number.or(Some(manifest.sequence_number)),
        file_sequence_number: entry.file_sequence_number.or(Some(manifest.sequence_number)),
        data_file: entry.data_file,
    };
    Ok(entries.into_iter().filter(|it| it.is_alive()).map(Arc::unwrap_or_clone).map(inherit).collect())
}

/// The files below the table's location that some snapshots refer to, with their sizes if those are known.
pub fn files<'s>(
    table: &Table<'_>,
    snapshots: impl IntoIterator<Item = &'s SnapshotRef>,
) -> Result<Vec<(String, Option<u64>)>> {
    let mut found = BTreeMap::new();
    for snapshot in snapshots {
        found.insert(snapshot.manifest_list().to_owned(), None);
        for manifest in manifests(table, Some(snapshot))? {
            if found.insert(manifest.manifest_path.clone(), Some(manifest.manifest_length as u64)).is_none() {
                let files = entries(table, &manifest)?;
                found.extend(
                    files.iter().map(|it| (it.file_path().to_owned(), Some(it.file_size_in_bytes()))),
                );
            }
        }
    }
    Ok(found.iter().filter_map(|(url, size)| Some((table.broker.name_of(url)?.to_owned(), *size))).collect())
}

pub fn added(data_file: DataFile) -> ManifestEntry {
    ManifestEntry {
        status: ManifestStatus::Added,
        snapshot_id: None,
        sequence_number: None,
        file_sequence_number: None,
        data_file,
    }
}

/// The next snapshot of a table.
pub struct NewSnapshot<'t> {
    table: &'t Table<'t>,
    id: i64,
    manifests: Vec<ManifestFile>,
    changes: SnapshotSummaryCollector,
    /// The crate's writers fill this memory, from which the files are sent to the broker.
    memory: FileIO,
    written: Vec<String>,
}

/// What a snapshot tells the maintenance. See [`COMPACTION_DUE`] and [`OLDEST`].
pub struct Deadlines {
    pub compaction_due_ms: u64,
    pub oldest_ms: u64,
}

impl<'t> NewSnapshot<'t> {
    /// Starts a snapshot that keeps these manifests of its parent.
    pub fn new(table: &'t Table<'t>, mut manifests: Vec<ManifestFile>) -> Self {
        manifests.retain(|it| it.has_added_files() || it.has_existing_files());
        Self {
            table,
            id: (random() >> 1) as i64,
            manifests,
            changes: SnapshotSummaryCollector::default(),
            memory: FileIO::new_with_memory(),
            written: Vec::new(),
        }
    }

    fn upload(&mut self, name: &str, url: String) -> Result<()> {
        self.table.broker.write(name, &block_on(self.memory.new_input(&url)?.read())?)?;
        block_on(self.memory.delete(&url))?;
        self.written.push(url);
        Ok(())
    }

    pub fn add_manifest(&mut self, entries: &[ManifestEntry]) -> Result<()> {
        let name = new_name(Kind::Manifest);
        let url = self.table.broker.url_of(&name);
        let schema = self.table.metadata.current_schema();
        let spec = self.table.metadata.default_partition_spec();
        let output = self.memory.new_output(&url)?;
        let mut writer = ManifestWriterBuilder::new(output, Some(self.id), schema.clone(), (**spec).clone())
            .build_v2_data();
        for entry in entries {
            let file = entry.data_file.clone();
            let sequence = entry.sequence_number.unwrap_or(UNASSIGNED_SEQUENCE_NUMBER);
            match entry.status {
                ManifestStatus::Added => {
                    self.changes.add_file(&file, schema.clone(), spec.clone());
                    writer.add_file(file, sequence)?;
                }
                ManifestStatus::Deleted => {
                    self.changes.remove_file(&file, schema.clone(), spec.clone());
                    writer.add_delete_file(file, sequence, entry.file_sequence_number)?;
                }
                ManifestStatus::Existing => {
                    let snapshot = entry.snapshot_id.context("an existing file has no snapshot")?;
                    writer.add_existing_file(file, snapshot, sequence, entry.file_sequence_number)?;
                }
            }
        }
        self.manifests.push(block_on(writer.write_manifest_file())?);
        self.upload(&name, url)
    }

    fn summary(&self, operation: Operation, deadlines: &Deadlines) -> Summary {
        let mut properties = self.changes.build();
        for [total, added, removed] in TOTALS {
            let change = |name| crate::table::number(&properties, name).unwrap_or(0);
            let before = of_snapshot(&self.table.metadata, total).unwrap_or(0);
            let after = (before + change(added)).saturating_sub(change(removed));
            properties.extend([property(total, after)]);
        }
        properties.extend([
            property(COMPACTION_DUE, deadlines.compaction_due_ms),
            property(OLDEST, deadlines.oldest_ms),
        ]);
        Summary { operation, additional_properties: properties }
    }

    /// Commits the snapshot together with table properties.
    pub fn commit(
        mut self,
        operation: Operation,
        deadlines: &Deadlines,
        properties: HashMap<String, String>,
    ) -> Result<Attempt<()>> {
        let table = self.table;
        let parent = table.metadata.current_snapshot_id();
        let sequence = table.metadata.next_sequence_number();
        let name = new_name(Kind::Manifest);
        let url = table.broker.url_of(&name);
        let output = block_on(self.memory.new_output(&url)?.writer())?;
        let mut list = ManifestListWriter::v2(output, self.id, parent, sequence);
        list.add_manifests(self.manifests.drain(..))?;
        block_on(list.close())?;
        self.upload(&name, url.clone())?;
        let snapshot = Snapshot::builder()
            .with_snapshot_id(self.id)
            .with_parent_snapshot_id(parent)
            .with_sequence_number(sequence)
            .with_timestamp_ms(table.metadata.last_updated_ms().max(now_ms() as i64))
            .with_manifest_list(url)
            .with_summary(self.summary(operation, deadlines))
            .with_schema_id(table.metadata.current_schema_id())
            .build();
        if !self.written.iter().all(|url| table.may_add(url)) {
            return Ok(Attempt::Conflict);
        }
        table.commit(table.builder().set_branch_snapshot(snapshot, MAIN_BRANCH)?.set_properties(properties)?)
    }
}
