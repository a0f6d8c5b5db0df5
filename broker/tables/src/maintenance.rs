//! Applies the retention, compacts files, merges manifests, and deletes the files that no snapshot refers to.

use crate::broker::now_ms;
use crate::compaction::{self, SmallFile, day_closes_ms};
use crate::data_file::{DAY_MS, day_of, newest_ms};
use crate::snapshot::{self, Deadlines, FULL_MANIFEST, NewSnapshot, file_count};
use crate::table::{self, Attempt, FENCE, NEVER, OLDEST, SWEPT, Table, property};
use anyhow::Result;
use geminga_proto_tables::Request;
use iceberg::spec::{DataFile, ManifestContentType, ManifestEntry, ManifestFile, ManifestStatus, Operation};
use std::collections::{BTreeMap, HashMap, HashSet};

/// One job reads manifests until it has this many files. The next job continues.
const ENTRIES_MAX: usize = 4000;

pub fn run(table: &mut Table<'_>, retention_ms: Option<u64>) -> Result<()> {
    let cutoff_ms = retention_ms.map_or(0, |ms| now_ms().saturating_sub(ms));
    let is_expiring = table::of_snapshot(&table.metadata, OLDEST).is_some_and(|ms| ms < cutoff_ms);
    if is_expiring {
        table.retry(|table| drop_expired(table, cutoff_ms))?;
        table.reload()?;
    }
    // It comes first, so that a compaction that keeps failing does not prevent it.
    let is_sweeping = table::sweep_due_ms(&table.metadata, table.job.snapshot_age_ms) <= now_ms();
    if is_sweeping {
        sweep(table)?;
        table.reload()?;
    }
    if table::compaction_due_ms(&table.metadata) <= now_ms() {
        compact(table, cutoff_ms)
    } else if is_expiring || is_sweeping {
        Ok(())
    } else {
        // The broker's summary is out of date, and a commit replaces it.
        table.retry(|table| table.commit(table.builder()))
    }
}

/// The part of the current snapshot that maintenance may change.
struct Contents {
    entries: Vec<ManifestEntry>,
    /// The manifests that were not read.
    others: Vec<ManifestFile>,
    /// Some of those were left for the next job.
    is_partial: bool,
}

/// The start of a manifest's first day.
fn start_ms(manifest: &ManifestFile) -> Option<u64> {
    let day = manifest.partitions.as_ref()?.first()?.lower_bound.as_ref()?;
    Some(u64::try_from(i32::from_le_bytes(day[..].try_into().ok()?)).ok()? * DAY_MS)
}

impl Contents {
    fn is_ours(table: &Table<'_>, manifest: &ManifestFile) -> bool {
        manifest.content == ManifestContentType::Data
            && manifest.partition_spec_id == table.metadata.default_partition_spec_id()
    }

    /// Reads the manifests that are not full, and those that may have files from before `cutoff_ms`.
    fn read(table: &Table<'_>, cutoff_ms: u64) -> Result<Self> {
        let mut contents = Self { entries: Vec::new(), others: Vec::new(), is_partial: false };
        let mut manifests = snapshot::manifests(table, table.metadata.current_snapshot())?;
        manifests.sort_by_key(start_ms);
        for manifest in manifests {
            let may_expire = start_ms(&manifest).is_some_and(|ms| ms < cutoff_ms);
            let is_wanted =
                Self::is_ours(table, &manifest) && (may_expire || file_count(&manifest) < FULL_MANIFEST);
            if is_wanted && contents.entries.len() < ENTRIES_MAX {
                contents.entries.extend(snapshot::entries(table, &manifest)?);
            } else {
                contents.is_partial |= is_wanted;
                contents.others.push(manifest);
            }
        }
        Ok(contents)
    }

    /// Whether another engine has deleted rows. Its delete files would not apply to a merged file.
    fn has_deletes(&self) -> bool {
        self.others.iter().any(|it| it.content == ManifestContentType::Deletes && file_count(it) > 0)
    }

    /// The files that may be merged, by day and in the order of their rows.
    fn small_files(&self, table: &Table<'_>) -> BTreeMap<i32, Vec<SmallFile>> {
        let mut days = BTreeMap::<_, Vec<_>>::new();
        let may_merge = !self.has_deletes();
        for entry in self.entries.iter().filter(|it| may_merge && it.is_alive()) {
            if let Some((day, file)) = day_of(&entry.data_file).zip(SmallFile::of(table, &entry.data_file)) {
                days.entry(day).or_default().push(file);
            }
        }
        days.values_mut().for_each(|files| files.sort());
        days
    }

    /// Commits the entries in new manifests. Files that no compaction needs go into full ones.
    fn commit(mut self, table: &Table<'_>, operation: Operation) -> Result<Attempt<()>> {
        let now_ms = now_ms();
        let mut days = self.small_files(table);
        days.retain(|day, files| files.len() > 1 || day_closes_ms(*day) > now_ms);
        let due_of = |(day, files): (&i32, &Vec<SmallFile>)| match compaction::choose(files, false).is_empty()
        {
            true if files.len() > 1 => day_closes_ms(*day),
            true => NEVER,
            false => 0,
        };
        let live = self.entries.iter().filter(|it| it.is_alive());
        let unread = self.others.iter().filter(|it| Self::is_ours(table, it)).filter_map(start_ms);
        let deadlines = Deadlines {
            compaction_due_ms: if self.is_partial {
                0
            } else {
                days.iter().map(due_of).min().unwrap_or(NEVER)
            },
            oldest_ms: live
                .map(|it| newest_ms(&table.metadata, &it.data_file))
                .chain(unread)
                .min()
                .unwrap_or(NEVER),
        };
        let pending: HashSet<&str> = days.values().flatten().map(|file| file.url.as_str()).collect();
        let is_open = |entry: &ManifestEntry| !entry.is_alive() || pending.contains(entry.file_path());
        self.entries.sort_by_key(|entry| (is_open(entry), day_of(&entry.data_file)));
        let settled = self.entries.partition_point(|entry| !is_open(entry));
        let (full, open) = self.entries.split_at(settled - settled % FULL_MANIFEST);
        let mut snapshot = NewSnapshot::new(table, self.others);
        for entries in full.chunks(FULL_MANIFEST).chain(open.chunks(FULL_MANIFEST - 1)) {
            snapshot.add_manifest(entries)?;
        }
        snapshot.commit(operation, &deadlines, HashMap::new())
    }
}

/// Removes the files whose newest row is from before `cutoff_ms`.
fn drop_expired(table: &Table<'_>, cutoff_ms: u64) -> Result<Attempt<()>> {
    let mut contents = Contents::read(table, cutoff_ms)?;
    let mut operation = Operation::Replace;
    for entry in
        contents.entries.iter_mut().filter(|it| newest_ms(&table.metadata, &it.data_file) < cutoff_ms)
    {
        entry.status = ManifestStatus::Deleted;
        operation = Operation::Delete;
    }
    contents.commit(table, operation)
}

fn compact(table: &mut Table<'_>, cutoff_ms: u64) -> Result<()> {
    let mut merged: Vec<(Vec<SmallFile>, DataFile)> = Vec::new();
    let mut cost = 0;
    let days = Contents::read(table, cutoff_ms)?.small_files(table);
    for (day, files) in days {
        let inputs = compaction::choose(&files, day_closes_ms(day) <= now_ms());
        if !inputs.is_empty() && cost < compaction::TARGET_BYTES {
            cost += inputs.iter().map(SmallFile::cost).sum::<u64>();
            let output = compaction::merge(table, day, &inputs)?;
            merged.push((inputs, output));
        }
    }
    table.reload()?;
    table.retry(|table| {
        let mut contents = Contents::read(table, cutoff_ms)?;
        let places: HashMap<String, usize> =
            contents.entries.iter().map(|it| it.file_path().to_owned()).zip(0..).collect();
        for (inputs, output) in &merged {
            // Another commit may have replaced or dropped an input.
            let found: Option<Vec<_>> = inputs.iter().map(|file| places.get(&file.url)).collect();
            if let Some(found) =
                found.filter(|_| !contents.has_deletes() && table.may_add(output.file_path()))
            {
                found.into_iter().for_each(|at| contents.entries[*at].status = ManifestStatus::Deleted);
                contents.entries.push(snapshot::added(output.clone()));
            }
        }
        contents.commit(table, Operation::Replace)
    })
}

/// Raises the fence first, so that no later commit adds a file that the sweep deletes.
fn sweep(table: &mut Table<'_>) -> Result<()> {
    let before_ms = now_ms().saturating_sub(table.job.snapshot_age_ms);
    let raise = |table: &Table<'_>, name| {
        let stored = table::number(table.metadata.properties(), name).unwrap_or(0);
        table.commit(table.builder().set_properties([property(name, stored.max(before_ms))].into())?)
    };
    table.retry(|table| raise(table, FENCE))?;
    table.reload()?;
    let earlier =
        table.metadata.metadata_log().iter().filter_map(|it| table.broker.name_of(&it.metadata_file));
    let mut keep: Vec<String> = earlier.map(str::to_owned).chain(table.file.clone()).collect();
    keep.extend(snapshot::files(table, table.metadata.snapshots())?.into_iter().map(|(name, _)| name));
    table.broker.ask(&Request::Sweep { before_ms, keep }, &[])?;
    table.reload()?;
    table.retry(|table| raise(table, SWEPT))
}
