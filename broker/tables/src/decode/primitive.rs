//! Pulsar's primitive schemas, whose numbers are big-endian.

use super::{Checked, Target, check};
use crate::column::Column;
use crate::shape::{Field, Shape};
use iceberg::spec::PrimitiveType;

/// Writes a value into a row.
type Put = fn(&mut Column, usize, &[u8]) -> Option<()>;

const DAY_MICROS: i64 = 86_400_000_000;

pub struct Decoder {
    pub fields: Vec<Field<Put>>,
}

fn long(bytes: &[u8]) -> Option<i64> {
    Some(i64::from_be_bytes(bytes.try_into().ok()?))
}

fn int(bytes: &[u8]) -> Option<i64> {
    Some(i32::from_be_bytes(bytes.try_into().ok()?).into())
}

fn instant(bytes: &[u8]) -> Option<i64> {
    let (seconds, nanos) = bytes.split_at_checked(8)?;
    long(seconds)?.checked_mul(1_000_000)?.checked_add(int(nanos)? / 1000)
}

fn local_date_time(bytes: &[u8]) -> Option<i64> {
    let (day, nanos) = bytes.split_at_checked(8)?;
    long(day)?.checked_mul(DAY_MICROS)?.checked_add(long(nanos)? / 1000)
}

impl Decoder {
    /// The values of an unknown type are bytes.
    pub fn new(type_name: &str) -> Self {
        use PrimitiveType as P;
        let (kind, put): (P, Put) = match type_name {
            "STRING" => (P::String, Column::put_text),
            "BOOLEAN" => {
                (P::Boolean, |to, row, it| to.put_boolean(row, u8::from_be_bytes(it.try_into().ok()?) != 0))
            }
            "INT8" => {
                (P::Int, |to, row, it| to.put_integer(row, i8::from_be_bytes(it.try_into().ok()?).into()))
            }
            "INT16" => {
                (P::Int, |to, row, it| to.put_integer(row, i16::from_be_bytes(it.try_into().ok()?).into()))
            }
            "INT32" => (P::Int, |to, row, it| to.put_integer(row, int(it)?)),
            "INT64" | "TIME" | "LOCAL_TIME" => (P::Long, |to, row, it| to.put_integer(row, long(it)?)),
            "FLOAT" => {
                (P::Float, |to, row, it| to.put_float(row, f32::from_be_bytes(it.try_into().ok()?).into()))
            }
            "DOUBLE" => (P::Double, |to, row, it| to.put_float(row, f64::from_be_bytes(it.try_into().ok()?))),
            "DATE" | "TIMESTAMP" => {
                (P::Timestamptz, |to, row, it| to.put_integer(row, long(it)?.checked_mul(1000)?))
            }
            "INSTANT" => (P::Timestamptz, |to, row, it| to.put_integer(row, instant(it)?)),
            "LOCAL_DATE" => (P::Date, |to, row, it| to.put_integer(row, long(it)?)),
            "LOCAL_DATE_TIME" => (P::Timestamp, |to, row, it| to.put_integer(row, local_date_time(it)?)),
            _ => (P::Binary, Column::put_bytes),
        };
        Self { fields: Shape::primitive(put, kind).into_columns(false) }
    }

    pub(super) fn decode(&self, value: &[u8], target: &mut Target<'_>) -> Checked {
        let field = &self.fields[0];
        check((field.shape.encoding)(&mut target.columns[field.column], target.row, value))
    }
}

/// Splits an inline key and value. A length of −1 stands for null.
pub fn split_key_value(mut bytes: &[u8]) -> Option<[Option<&[u8]>; 2]> {
    let mut part = || match int(bytes.split_off(..4)?)? {
        -1 => Some(None),
        length => bytes.split_off(..usize::try_from(length).ok()?).map(Some),
    };
    let parts = [part()?, part()?];
    bytes.is_empty().then_some(parts)
}
