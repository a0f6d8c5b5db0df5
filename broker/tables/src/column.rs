//! The values of one column, before they become an Arrow array.
//!
//! Unlike Arrow's builders, a column can drop the values of a row that turns out to be malformed. Rows that get no value
//! become null later, so a message costs nothing for the columns of other schemas.

use anyhow::{Result, bail};
use arrow_array::cast::AsArray as _;
use arrow_array::{
    Array, ArrayRef, BooleanArray, Decimal128Array, Float32Array, Float64Array, Int32Array, Int64Array,
    LargeBinaryArray, ListArray, MapArray, StringArray, StructArray, make_array, new_null_array,
};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_schema::DataType;
use iceberg::spec::{PrimitiveType, Type};
use std::collections::HashSet;
use std::sync::Arc;

/// About how much memory one value takes, here and in the Parquet writer.
pub const CELL_BYTES: usize = 16;
const VALUE_BYTES_MAX: usize = 64 << 20;

/// Limits how much larger a decoded value is than its bytes. An item of a list can have no bytes at all.
#[derive(Default)]
pub struct Budget(usize);

impl Budget {
    pub fn spent(&self) -> usize {
        self.0
    }

    pub fn left(&self) -> usize {
        VALUE_BYTES_MAX.saturating_sub(self.0)
    }

    pub fn is_exceeded(&self) -> bool {
        self.0 > VALUE_BYTES_MAX
    }

    pub fn spend(&mut self, bytes: usize) -> Option<()> {
        self.0 += bytes;
        (!self.is_exceeded()).then_some(())
    }
}

enum Values {
    Boolean(Vec<bool>),
    Int(Vec<i32>),
    Long(Vec<i64>),
    Float(Vec<f32>),
    Double(Vec<f64>),
    Decimal(Vec<i128>),
    /// The end of each value, and their bytes.
    Bytes(Vec<i32>, Vec<u8>),
    Struct(Vec<Column>),
    /// The end of each list, and their items. Those of a map are structs of a key and a value.
    List(Vec<i32>, Box<Column>),
    /// Another engine has added a column of a type that no field gets.
    Other,
}

/// Each `put` method returns `None` if the column cannot hold the value. A second value for a row replaces the first.
pub struct Column {
    is_present: Vec<bool>,
    values: Values,
    width: usize,
}

fn last_end(ends: &[i32]) -> i32 {
    ends.last().copied().unwrap_or(0)
}

impl Column {
    pub fn new(kind: &Type) -> Self {
        use PrimitiveType as P;
        Self::of(match kind {
            Type::Primitive(P::Boolean) => Values::Boolean(Vec::new()),
            Type::Primitive(P::Int | P::Date) => Values::Int(Vec::new()),
            Type::Primitive(P::Long | P::Timestamp | P::Timestamptz) => Values::Long(Vec::new()),
            Type::Primitive(P::Float) => Values::Float(Vec::new()),
            Type::Primitive(P::Double) => Values::Double(Vec::new()),
            Type::Primitive(P::Decimal { .. }) => Values::Decimal(Vec::new()),
            Type::Primitive(P::String | P::Binary) => Values::Bytes(Vec::new(), Vec::new()),
            Type::Struct(record) => {
                Values::Struct(record.fields().iter().map(|it| Self::new(&it.field_type)).collect())
            }
            Type::List(list) => Values::List(Vec::new(), Box::new(Self::new(&list.element_field.field_type))),
            Type::Map(map) => {
                let pair = [&map.key_field, &map.value_field].map(|it| Self::new(&it.field_type));
                Values::List(Vec::new(), Box::new(Self::of(Values::Struct(pair.into()))))
            }
            _ => Values::Other,
        })
    }

    fn of(values: Values) -> Self {
        let width = match &values {
            Values::Struct(fields) => fields.iter().map(Self::width).sum(),
            Values::List(_, item) => item.width,
            _ => 1,
        };
        Self { is_present: Vec::new(), values, width }
    }

    /// The number of its columns in Parquet.
    pub fn width(&self) -> usize {
        self.width
    }

    pub fn has_value(&self, row: usize) -> bool {
        self.is_present.get(row) == Some(&true)
    }

    /// Drops the rows from this one on.
    pub fn truncate(&mut self, rows: usize) {
        if self.is_present.len() > rows {
            self.resize(rows);
            match &mut self.values {
                Values::Bytes(ends, bytes) => bytes.truncate(last_end(ends) as usize),
                Values::Struct(fields) => fields.iter_mut().for_each(|field| field.truncate(rows)),
                Values::List(ends, item) => item.truncate(last_end(ends) as usize),
                _ => {}
            }
        }
    }

    /// New rows are null.
    fn resize(&mut self, rows: usize) {
        self.is_present.resize(rows, false);
        match &mut self.values {
            Values::Boolean(values) => values.resize(rows, false),
            Values::Int(values) => values.resize(rows, 0),
            Values::Long(values) => values.resize(rows, 0),
            Values::Float(values) => values.resize(rows, 0.0),
            Values::Double(values) => values.resize(rows, 0.0),
            Values::Decimal(values) => values.resize(rows, 0),
            Values::Bytes(ends, _) | Values::List(ends, _) => ends.resize(rows, last_end(ends)),
            Values::Struct(_) | Values::Other => {}
        }
    }

    /// Makes `row` the next one, and marks it as present.
    #[inline]
    fn start(&mut self, row: usize) -> &mut Values {
        if self.is_present.len() != row {
            self.truncate(row);
            self.resize(row);
        }
        self.is_present.push(true);
        &mut self.values
    }

    pub fn put_boolean(&mut self, row: usize, value: bool) -> Option<()> {
        let Values::Boolean(values) = self.start(row) else { return None };
        values.push(value);
        Some(())
    }

    /// Also for dates in days, and timestamps in microseconds.
    #[inline]
    pub fn put_integer(&mut self, row: usize, value: i64) -> Option<()> {
        match self.start(row) {
            Values::Int(values) => values.push(value.try_into().ok()?),
            Values::Long(values) => values.push(value),
            _ => return None,
        }
        Some(())
    }

    pub fn put_float(&mut self, row: usize, value: f64) -> Option<()> {
        match self.start(row) {
            Values::Float(values) => values.push(value as f32),
            Values::Double(values) => values.push(value),
            _ => return None,
        }
        Some(())
    }

    /// Refuses more digits than `precision`, which Parquet would cut off.
    pub fn put_decimal(&mut self, row: usize, unscaled: i128, precision: u32) -> Option<()> {
        let Values::Decimal(values) = self.start(row) else { return None };
        values.push(unscaled);
        (unscaled.unsigned_abs() < 10_u128.pow(precision)).then_some(())
    }

    #[inline]
    pub fn put_bytes(&mut self, row: usize, value: &[u8]) -> Option<()> {
        let Values::Bytes(ends, bytes) = self.start(row) else { return None };
        bytes.extend_from_slice(value);
        ends.push(bytes.len() as i32);
        Some(())
    }

    /// Refuses bytes that are not UTF-8.
    #[inline]
    pub fn put_text(&mut self, row: usize, value: &[u8]) -> Option<()> {
        self.put_bytes(row, str::from_utf8(value).ok()?.as_bytes())
    }

    /// Gives a row a struct or a list, unless it has one. Returns the fields of a struct.
    pub fn open(&mut self, row: usize) -> &mut [Column] {
        if !self.has_value(row)
            && let Values::List(ends, _) = self.start(row)
        {
            ends.push(last_end(ends));
        }
        match &mut self.values {
            Values::Struct(fields) => fields,
            _ => &mut [],
        }
    }

    /// Adds a null item to the last list. Returns the column of the items, and the row of this one.
    pub fn next_item(&mut self) -> (&mut Column, usize) {
        let Values::List(ends, item) = &mut self.values else { panic!("only lists are bound to lists") };
        let end = ends.last_mut().expect("the list was opened");
        *end += 1;
        (item, *end as usize - 1)
    }

    /// Like [`Self::next_item`], within a budget.
    pub fn next_item_within(&mut self, budget: &mut Budget) -> Option<(&mut Column, usize)> {
        budget.spend(self.width * CELL_BYTES).map(|()| self.next_item())
    }

    /// Whether the keys of the last map differ. Engines fail on one that repeats.
    pub fn has_distinct_keys(&self) -> bool {
        let Values::List(ends, pairs) = &self.values else { return true };
        let rows = last_end(&ends[..ends.len().saturating_sub(1)]) as usize..last_end(ends) as usize;
        let Values::Struct(pair) = &pairs.values else { return true };
        match &pair[0].values {
            _ if rows.len() < 2 => true,
            Values::Boolean(keys) => are_distinct(keys[rows].iter()),
            Values::Int(keys) => are_distinct(keys[rows].iter()),
            Values::Long(keys) => are_distinct(keys[rows].iter()),
            Values::Decimal(keys) => are_distinct(keys[rows].iter()),
            Values::Bytes(ends, bytes) => {
                are_distinct(rows.map(|row| &bytes[last_end(&ends[..row]) as usize..ends[row] as usize]))
            }
            _ => true,
        }
    }

    /// Removes all values, and returns them with nulls up to `rows`.
    pub fn take(&mut self, rows: usize, to: &DataType) -> Result<ArrayRef> {
        if self.is_present.is_empty() {
            return Ok(new_null_array(to, rows));
        }
        self.resize(rows);
        let nulls = Some(NullBuffer::from(&self.is_present[..])).filter(|it| it.null_count() > 0);
        self.is_present.clear();
        let retyped =
            |array: &dyn Array| Ok(make_array(array.to_data().into_builder().data_type(to.clone()).build()?));
        Ok(match (&mut self.values, to) {
            (Values::Boolean(values), _) => Arc::new(BooleanArray::new(taken(values).into(), nulls)),
            (Values::Int(values), _) => return retyped(&Int32Array::new(taken(values).into(), nulls)),
            (Values::Long(values), _) => return retyped(&Int64Array::new(taken(values).into(), nulls)),
            (Values::Float(values), _) => Arc::new(Float32Array::new(taken(values).into(), nulls)),
            (Values::Double(values), _) => Arc::new(Float64Array::new(taken(values).into(), nulls)),
            (Values::Decimal(values), _) => {
                return retyped(&Decimal128Array::new(taken(values).into(), nulls));
            }
            (Values::Bytes(ends, bytes), DataType::Utf8) => {
                Arc::new(StringArray::try_new(offsets(ends), taken(bytes).into(), nulls)?)
            }
            (Values::Bytes(ends, bytes), _) => {
                Arc::new(LargeBinaryArray::try_new(offsets(ends), taken(bytes).into(), nulls)?)
            }
            (Values::Struct(columns), DataType::Struct(fields)) => {
                let arrays = columns
                    .iter_mut()
                    .zip(fields)
                    .map(|(column, field)| column.take(rows, field.data_type()));
                Arc::new(StructArray::try_new(fields.clone(), arrays.collect::<Result<_>>()?, nulls)?)
            }
            (Values::List(ends, item), DataType::List(field)) => {
                let items = item.take(last_end(ends) as usize, field.data_type())?;
                Arc::new(ListArray::try_new(field.clone(), offsets(ends), items, nulls)?)
            }
            (Values::List(ends, item), DataType::Map(field, _)) => {
                let pairs = item.take(last_end(ends) as usize, field.data_type())?;
                Arc::new(MapArray::try_new(
                    field.clone(),
                    offsets(ends),
                    pairs.as_struct().clone(),
                    nulls,
                    false,
                )?)
            }
            _ => bail!("a column does not have the type {to}"),
        })
    }
}

fn are_distinct<T: Eq + std::hash::Hash>(keys: impl ExactSizeIterator<Item = T> + Clone) -> bool {
    const COMPARED_MAX: usize = 8;
    if keys.len() <= COMPARED_MAX {
        return keys
            .clone()
            .enumerate()
            .all(|(nth, key)| keys.clone().take(nth).all(|earlier| earlier != key));
    }
    keys.len() == keys.collect::<HashSet<_>>().len()
}

/// The next batch probably needs as much room.
fn taken<T>(values: &mut Vec<T>) -> Vec<T> {
    std::mem::replace(values, Vec::with_capacity(values.len()))
}

fn offsets<T: From<i32> + arrow_buffer::ArrowNativeType>(ends: &mut Vec<i32>) -> OffsetBuffer<T> {
    OffsetBuffer::new(std::iter::once(0).chain(ends.drain(..)).map(T::from).collect())
}
