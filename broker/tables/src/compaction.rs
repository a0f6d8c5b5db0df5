//! Chooses the small files of a day that are worth merging, and merges them.

use crate::data_file::{DAY_MS, DataFileWriter, newest_ms};
use crate::table::Table;
use anyhow::{Result, ensure};
use arrow_array::cast::AsArray as _;
use arrow_array::{Array as _, ArrayRef, ListArray, MapArray, RecordBatch, StructArray, new_null_array};
use arrow_schema::{DataType, Field, Fields};
use geminga_proto_tables::files;
use iceberg::spec::DataFile;
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use std::collections::HashMap;
use std::sync::Arc;

/// The fewest files or manifests that are merged while more arrive.
pub const FAN_IN: usize = 8;
pub const TARGET_BYTES: u64 = 256 << 20;
const SMALL_BYTES: u64 = 32 << 20;
/// What reading any file costs, in bytes. It limits the files of one job.
const FILE_COST: u64 = 256 << 10;
/// A day's last messages are committed within this time.
const GRACE_MS: u64 = 600_000;
/// About how many uncompressed bytes are decoded at a time.
const BATCH_BYTES: u64 = 4 << 20;

/// The time from which all small files of a day are merged.
pub fn day_closes_ms(day: i32) -> u64 {
    (day.max(0) as u64 + 1) * DAY_MS + GRACE_MS
}

/// Files sort in the order of their rows.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SmallFile {
    newest_ms: u64,
    pub url: String,
    bytes: u64,
    rows: u64,
}

impl SmallFile {
    /// `None` if the file is large, or was written by another engine.
    pub fn of(table: &Table<'_>, file: &DataFile) -> Option<Self> {
        table.broker.name_of(file.file_path()).and_then(files::created_ms)?;
        (file.file_size_in_bytes() < SMALL_BYTES).then(|| Self {
            newest_ms: newest_ms(&table.metadata, file),
            url: file.file_path().to_owned(),
            bytes: file.file_size_in_bytes(),
            rows: file.record_count(),
        })
    }

    pub fn cost(&self) -> u64 {
        self.bytes.max(FILE_COST)
    }
}

/// The files to merge now. Until the day is closed, each must at least double, so that a row is rewritten only a few times.
pub fn choose(files: &[SmallFile], is_closed: bool) -> Vec<SmallFile> {
    let mut by_size = files.to_vec();
    by_size.sort_by_key(|file| file.bytes);
    let mut total = 0;
    let mut cost = 0;
    let mut count = 0;
    for (taken, file) in (1..).zip(&by_size) {
        total += file.bytes;
        cost += file.cost();
        if cost > TARGET_BYTES {
            break;
        }
        if if is_closed { taken > 1 } else { taken >= FAN_IN && 2 * file.bytes <= total } {
            count = taken;
        }
    }
    by_size.truncate(count);
    by_size.sort();
    by_size
}

pub fn merge(table: &Table<'_>, day: i32, inputs: &[SmallFile]) -> Result<DataFile> {
    let mut writer = DataFileWriter::new(table, day)?;
    let schema = writer.schema();
    for input in inputs {
        let bytes = bytes::Bytes::from(table.broker.read(&input.url, Some(input.bytes))?);
        let reader = ParquetRecordBatchReaderBuilder::try_new(bytes)?;
        let rows = reader.metadata().row_groups().iter().map(rows_per_batch).min().unwrap_or(1);
        for batch in reader.with_batch_size(rows).build()? {
            let columns = adapt_fields(&StructArray::from(batch?), schema.fields())?;
            writer.write(&RecordBatch::try_new(schema.clone(), columns)?)?;
        }
    }
    let merged = writer.finish()?;
    let rows: u64 = inputs.iter().map(|it| it.rows).sum();
    ensure!(
        merged.record_count() == rows,
        "the merged file has {} rows instead of {rows}",
        merged.record_count()
    );
    Ok(merged)
}

/// A dictionary can make large values look small, so their decoded size counts.
fn rows_per_batch(group: &parquet::file::metadata::RowGroupMetaData) -> usize {
    let columns = group.columns().iter();
    let bytes: i64 =
        columns.map(|it| it.unencoded_byte_array_data_bytes().unwrap_or(0) + 16 * it.num_values()).sum();
    (BATCH_BYTES * group.num_rows() as u64 / bytes.max(1) as u64).clamp(1, 8192) as usize
}

fn id_of(field: &Field) -> Option<&String> {
    field.metadata().get(PARQUET_FIELD_ID_META_KEY)
}

/// The columns of an older file as the current schema has them. They are matched by id.
fn adapt_fields(old: &StructArray, fields: &Fields) -> Result<Vec<ArrayRef>> {
    let by_id: HashMap<_, _> = old.fields().iter().map(|it| id_of(it)).zip(old.columns()).collect();
    let adapt_field = |field: &Arc<Field>| match by_id.get(&id_of(field)) {
        Some(column) => adapt(column, field.data_type()),
        None => Ok(new_null_array(field.data_type(), old.len())),
    };
    fields.iter().map(adapt_field).collect()
}

fn adapt(old: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    let nulls = old.nulls().cloned();
    Ok(match to {
        _ if old.data_type() == to => old.clone(),
        DataType::Struct(fields) => {
            Arc::new(StructArray::try_new(fields.clone(), adapt_fields(old.as_struct(), fields)?, nulls)?)
        }
        DataType::List(item) => {
            let list = old.as_list();
            let items = adapt(list.values(), item.data_type())?;
            Arc::new(ListArray::try_new(item.clone(), list.offsets().clone(), items, nulls)?)
        }
        DataType::Map(pair, _) => {
            let map = old.as_map();
            let pairs = adapt(&(Arc::new(map.entries().clone()) as ArrayRef), pair.data_type())?;
            Arc::new(MapArray::try_new(
                pair.clone(),
                map.offsets().clone(),
                pairs.as_struct().clone(),
                nulls,
                false,
            )?)
        }
        _ => arrow_cast::cast(old, to)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(nth: u64, bytes: u64) -> SmallFile {
        SmallFile { newest_ms: nth, url: nth.to_string(), bytes, rows: 1 }
    }

    #[test]
    fn a_day_of_commits_leaves_few_files_and_rewrites_each_byte_a_few_times() {
        const COMMIT_BYTES: u64 = 10_000;
        let mut files = Vec::new();
        let mut written = 0;
        for minute in 0..1440 {
            files.push(file(minute, COMMIT_BYTES));
            let chosen = choose(&files, false);
            if !chosen.is_empty() {
                files.retain(|it| !chosen.contains(it));
                let bytes = chosen.iter().map(|it| it.bytes).sum();
                files.push(file(minute, bytes));
                written += bytes;
            }
            assert!(files.len() < 20, "{} files after {minute} minutes", files.len());
        }
        assert!(written < 8 * 1440 * COMMIT_BYTES, "{written}");
        assert_eq!(choose(&files, true).len(), files.len());
    }

    #[test]
    fn a_merge_stays_within_the_target_size() {
        let files: Vec<_> = (0..20).map(|nth| file(nth, 30 << 20)).collect();
        assert_eq!(choose(&files, true), files[..8]);
        assert_eq!(choose(&files[..1], true), []);
    }
}
