//! Writes one Parquet file, and describes it for a manifest.

use crate::broker::{Upload, new_name};
use crate::own_columns::{OFFSET, PUBLISH_TIME};
use crate::table::{NEVER, Table};
use anyhow::Result;
use arrow_array::RecordBatch;
use geminga_proto_tables::files::Kind;
use iceberg::arrow::schema_to_arrow_schema;
use iceberg::spec::{
    DataContentType, DataFile, DataFileBuilder, DataFileFormat, Datum, Literal, PrimitiveLiteral,
    PrimitiveType, SchemaRef, Struct, TableMetadata,
};
use parquet::arrow::ArrowWriter;
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::metadata::ParquetMetaData;
use parquet::file::properties::WriterProperties;
use parquet::file::statistics::Statistics;
use std::collections::HashMap;
use std::sync::Arc;

pub const DAY_MS: u64 = 86_400_000;
/// A row group ends when it takes this much memory.
const ROW_GROUP_BYTES: usize = 32 << 20;
/// It also ends with this many bytes before encoding, because a merge may decode most of it at once.
const DECODED_BYTES_MAX: usize = 128 << 20;
/// Only the first columns have statistics in the manifest, as in Iceberg's Java library.
const STATISTICS_MAX: usize = 100;
const BOUND_BYTES: usize = 32;

/// The day since 1970 of a file's rows.
pub fn day_of(file: &DataFile) -> Option<i32> {
    match file.partition().fields() {
        [Some(Literal::Primitive(PrimitiveLiteral::Int(day)))] => Some(*day),
        _ => None,
    }
}

/// No row of the file was published after this time.
pub fn newest_ms(metadata: &TableMetadata, file: &DataFile) -> u64 {
    let bound =
        metadata.current_schema().field_id_by_name(PUBLISH_TIME).and_then(|id| file.upper_bounds().get(&id));
    match bound.map(Datum::literal) {
        Some(PrimitiveLiteral::Long(micros)) => (*micros).max(0) as u64 / 1000,
        _ => day_of(file).map_or(NEVER, |day| (day.max(0) as u64 + 1) * DAY_MS),
    }
}

pub struct DataFileWriter<'a> {
    writer: ArrowWriter<Upload<'a>>,
    schema: SchemaRef,
    arrow_schema: arrow_schema::SchemaRef,
    spec_id: i32,
    day: i32,
    /// The size of the open row group before encoding.
    decoded_bytes: usize,
}

impl<'a> DataFileWriter<'a> {
    /// Starts a file with the table's current columns.
    pub fn new(table: &Table<'a>, day: i32) -> Result<Self> {
        let schema = table.metadata.current_schema().clone();
        let arrow_schema = Arc::new(schema_to_arrow_schema(&schema)?);
        let properties = WriterProperties::builder()
            .set_compression(Compression::ZSTD(ZstdLevel::try_new(1)?))
            .set_statistics_truncate_length(Some(BOUND_BYTES))
            .set_dictionary_page_size_limit(256 << 10)
            .set_column_dictionary_enabled(OFFSET.into(), false)
            .build();
        let upload = table.broker.upload(new_name(Kind::Data));
        let writer = ArrowWriter::try_new(upload, arrow_schema.clone(), Some(properties))?;
        Ok(Self {
            writer,
            schema,
            arrow_schema,
            spec_id: table.metadata.default_partition_spec_id(),
            day,
            decoded_bytes: 0,
        })
    }

    pub fn schema(&self) -> arrow_schema::SchemaRef {
        self.arrow_schema.clone()
    }

    pub fn day(&self) -> i32 {
        self.day
    }

    pub fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.writer.write(batch)?;
        self.decoded_bytes += batch.get_array_memory_size();
        if self.decoded_bytes >= DECODED_BYTES_MAX
            || self.writer.in_progress_size() >= ROW_GROUP_BYTES
            || self.writer.memory_size() >= 3 * ROW_GROUP_BYTES
        {
            self.writer.flush()?;
            self.decoded_bytes = 0;
        }
        Ok(())
    }

    pub fn finish(mut self) -> Result<DataFile> {
        let parquet = self.writer.finish()?;
        let (url, size) = self.writer.inner_mut().finish()?;
        let starts = parquet.row_groups().iter().map(|group| group.column(0).byte_range().0 as i64);
        let mut file = DataFileBuilder::default();
        file.content(DataContentType::Data)
            .file_path(url)
            .file_format(DataFileFormat::Parquet)
            .partition(Struct::from_iter([Some(Literal::date(self.day))]))
            .partition_spec_id(self.spec_id)
            .record_count(parquet.file_metadata().num_rows() as u64)
            .file_size_in_bytes(size)
            .split_offsets(Some(starts.collect()));
        add_statistics(&mut file, &self.schema, &parquet);
        Ok(file.build()?)
    }
}

/// The columns in lists and maps get none, because no filter can use them.
fn add_statistics(file: &mut DataFileBuilder, schema: &SchemaRef, parquet: &ParquetMetaData) {
    let mut values = HashMap::new();
    let mut nulls = HashMap::new();
    let mut lower = HashMap::new();
    let mut upper = HashMap::new();
    let columns = parquet.file_metadata().schema_descr().columns().iter().enumerate();
    for (at, column) in columns.filter(|(_, it)| it.max_rep_level() == 0).take(STATISTICS_MAX) {
        let id = column.self_type().get_basic_info().id();
        let kind = schema.field_by_id(id).and_then(|it| it.field_type.as_primitive_type());
        let chunks = || parquet.row_groups().iter().map(|group| group.column(at));
        let null_count = chunks().map(|it| it.statistics()?.null_count_opt()).sum::<Option<u64>>();
        values.insert(id, chunks().map(|it| it.num_values() as u64).sum());
        nulls.extend(null_count.map(|count| (id, count)));
        let with_values = chunks().filter(|it| {
            it.statistics().and_then(Statistics::null_count_opt) != Some(it.num_values() as u64)
        });
        let ranges: Option<Vec<_>> = with_values.map(|it| bounds(it.statistics()?, kind?)).collect();
        let widest = |[low, high]: [Datum; 2], [other_low, other_high]: [Datum; 2]| {
            [if other_low < low { other_low } else { low }, if other_high > high { other_high } else { high }]
        };
        if let Some([low, high]) = ranges.and_then(|ranges| ranges.into_iter().reduce(widest)) {
            lower.insert(id, low);
            upper.insert(id, high);
        }
    }
    file.value_counts(values).null_value_counts(nulls).lower_bounds(lower).upper_bounds(upper);
}

/// Parquet and Iceberg encode the bounds of these types alike. Engines disagree on where NaN sorts, so floats have none.
fn bounds(statistics: &Statistics, kind: &PrimitiveType) -> Option<[Datum; 2]> {
    use PrimitiveType::{Date, Int, Long, String, Timestamp, Timestamptz};
    let datum = |bytes: Option<&[u8]>| match kind {
        Int | Long | Date | Timestamp | Timestamptz | String => {
            Datum::try_from_bytes(bytes.filter(|it| it.len() <= 2 * BOUND_BYTES)?, kind.clone()).ok()
        }
        _ => None,
    };
    Some([datum(statistics.min_bytes_opt())?, datum(statistics.max_bytes_opt())?])
}
