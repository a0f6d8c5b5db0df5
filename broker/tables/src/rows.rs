//! The rows that wait to be written.

use crate::column::{Budget, CELL_BYTES, Column};
use crate::decode::{Decoder, Target};
use crate::own_columns::COLUMNS;
use anyhow::{Context as _, Result};
use arrow_array::RecordBatch;
use geminga_proto_tables::Message;
use iceberg::spec::Schema;

/// Rows are written when they take about this much memory.
const BATCH_BYTES: usize = 2 << 20;
/// The last millisecond of the year 9999.
const TIME_MAX_MS: u64 = 253_402_300_799_999;
const ERROR_BYTES_MAX: usize = 512;

pub struct Rows {
    columns: Vec<Column>,
    /// Where each of [`COLUMNS`] is.
    own: [usize; COLUMNS.len()],
    count: usize,
    row_bytes: usize,
    bytes: usize,
}

impl Rows {
    pub fn new(schema: &Schema) -> Result<Self> {
        let fields = schema.as_struct().fields();
        let mut own = [0; COLUMNS.len()];
        for (at, (name, ..)) in own.iter_mut().zip(COLUMNS) {
            let found = fields.iter().position(|field| field.name == name);
            *at = found.with_context(|| format!("the column {name} was dropped or renamed"))?;
        }
        let columns: Vec<_> = fields.iter().map(|field| Column::new(&field.field_type)).collect();
        let row_bytes = columns.iter().map(Column::width).sum::<usize>() * CELL_BYTES;
        Ok(Self { columns, own, count: 0, row_bytes, bytes: 0 })
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES
    }

    /// `value` is the message's value without a header, with its decoder or the reason why it has none.
    pub fn push(&mut self, message: &Message<'_>, value: Option<(&Result<Decoder, String>, &[u8])>) {
        let row = self.count;
        let mut budget = Budget::default();
        let decoded = match value {
            Some((Ok(decoder), value)) => {
                let decoded = decoder
                    .decode(value, &mut Target { columns: &mut self.columns, row, budget: &mut budget });
                if decoded.is_err() {
                    self.columns.iter_mut().for_each(|column| column.truncate(row));
                }
                decoded
            }
            Some((Err(reason), _)) => Err(format!("the schema cannot be used: {reason}")),
            None => message.error.map_or(Ok(Default::default()), |error| Err(error.to_owned())),
        };
        let [partition, offset, publish_time, event_time, key, headers, tombstone, raw, error] = self.own;
        let columns = &mut self.columns;
        let decoded = decoded.as_ref();
        // In Pulsar, an empty payload is a tombstone whatever the schema.
        let is_empty = decoded.is_err() && message.value.is_some_and(<[u8]>::is_empty);
        let is_tombstone = is_empty || message.value.is_none() || decoded.is_ok_and(|it| it.is_null);
        columns[partition].put_integer(row, message.partition.into());
        columns[offset].put_integer(row, message.offset as i64);
        columns[publish_time].put_integer(row, message.publish_ms as i64 * 1000);
        columns[tombstone].put_boolean(row, is_tombstone);
        if let Some(ms) = message.event_ms.filter(|ms| *ms <= TIME_MAX_MS) {
            columns[event_time].put_integer(row, ms as i64 * 1000);
        }
        let inline_key = decoded.ok().and_then(|it| it.key);
        if let Some(bytes) = inline_key.or(message.key) {
            columns[key].put_bytes(row, bytes);
        }
        columns[headers].open(row);
        for (name, value) in message.headers {
            let (header, at) = columns[headers].next_item();
            if let [name_column, value_column] = header.open(at) {
                name_column.put_bytes(at, name.as_bytes());
                value.inspect(|value| _ = value_column.put_bytes(at, value));
            }
            self.bytes += name.len() + value.map_or(0, <[u8]>::len) + 2 * CELL_BYTES;
        }
        if !is_empty && !decoded.is_ok_and(|it| !it.has_more) {
            columns[raw].put_bytes(row, message.value.unwrap_or_default());
        }
        if let Some(reason) = decoded.err().filter(|_| !is_empty) {
            columns[error].put_bytes(row, &reason.as_bytes()[..reason.floor_char_boundary(ERROR_BYTES_MAX)]);
        }
        self.count += 1;
        self.bytes += self.row_bytes
            + budget.spent()
            + [message.key, message.value].iter().flatten().map(|it| it.len()).sum::<usize>();
    }

    /// Removes all rows.
    pub fn take(&mut self, schema: arrow_schema::SchemaRef) -> Result<RecordBatch> {
        let count = std::mem::take(&mut self.count);
        self.bytes = 0;
        let arrays = self
            .columns
            .iter_mut()
            .zip(schema.fields())
            .map(|(column, field)| column.take(count, field.data_type()));
        Ok(RecordBatch::try_new(schema.clone(), arrays.collect::<Result<_>>()?)?)
    }
}
