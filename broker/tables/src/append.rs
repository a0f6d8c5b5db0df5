//! Commits converted files. A range counts only if it starts at the stored progress, so no message is added twice.

use crate::compaction::{FAN_IN, day_closes_ms};
use crate::data_file::{day_of, newest_ms};
use crate::snapshot::{self, Deadlines, FULL_MANIFEST, NewSnapshot, file_count};
use crate::table::{self, Attempt, MISSED, NEVER, OLDEST, PROGRESS, Table, property};
use anyhow::Result;
use geminga_proto_tables::Submission;
use iceberg::spec::{DataFile, Operation, deserialize_data_file_from_json};
use std::collections::HashMap;

/// Returns whether each submission is committed.
pub fn run(table: &mut Table<'_>, submissions: &[Submission]) -> Result<Vec<bool>> {
    table.retry(|table| attempt(table, submissions))
}

fn attempt(table: &Table<'_>, submissions: &[Submission]) -> Result<Attempt<Vec<bool>>> {
    let metadata = &table.metadata;
    let parse = |json: &String| {
        let spec = metadata.default_partition_spec_id();
        deserialize_data_file_from_json(
            json,
            spec,
            metadata.default_partition_type(),
            metadata.current_schema(),
        )
    };
    let mut progress = table.progress();
    let mut missed = table::number(metadata.properties(), MISSED).unwrap_or(0);
    let mut properties = HashMap::new();
    let mut files = Vec::new();
    let mut accepted = Vec::new();
    for submission in submissions {
        let own = submission.files.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        let is_next =
            submission.ranges.iter().all(|range| progress.get(&range.partition) == range.from.as_ref());
        let is_accepted = is_next && own.iter().all(|file| table.may_add(file.file_path()));
        accepted.push(is_accepted);
        if is_accepted {
            files.extend(own);
            for range in &submission.ranges {
                progress.insert(range.partition, range.to.clone());
                missed += range.missed;
                properties.extend([
                    (format!("{PROGRESS}{}", range.partition), range.to.clone()),
                    property(MISSED, missed),
                ]);
            }
        }
    }
    if accepted.contains(&true) && matches!(commit(table, files, properties)?, Attempt::Conflict) {
        return Ok(Attempt::Conflict);
    }
    Ok(Attempt::Done(accepted))
}

/// Adds a snapshot even without files, because an external catalog detects a conflict only by that.
fn commit(
    table: &Table<'_>,
    files: Vec<DataFile>,
    properties: HashMap<String, String>,
) -> Result<Attempt<()>> {
    let metadata = &table.metadata;
    let manifests = snapshot::manifests(table, metadata.current_snapshot())?;
    let open_manifests = manifests.iter().filter(|it| file_count(it) < FULL_MANIFEST).count();
    let closing_ms = files.iter().filter_map(day_of).map(day_closes_ms).min().unwrap_or(NEVER);
    let due_ms = if open_manifests + 1 >= FAN_IN { 0 } else { closing_ms };
    let oldest_ms = files.iter().map(|file| newest_ms(metadata, file)).min().unwrap_or(NEVER);
    let deadlines = Deadlines {
        compaction_due_ms: table::compaction_due_ms(metadata).min(due_ms),
        oldest_ms: table::of_snapshot(metadata, OLDEST).unwrap_or(NEVER).min(oldest_ms),
    };
    let mut snapshot = NewSnapshot::new(table, manifests);
    let entries: Vec<_> = files.into_iter().map(snapshot::added).collect();
    for chunk in entries.chunks(FULL_MANIFEST - 1) {
        snapshot.add_manifest(chunk)?;
    }
    snapshot.commit(Operation::Append, &deadlines, properties)
}
