//! Decodes Avro's binary encoding.

use super::avro_shape::{self, Encoding, Optional, Wire};
use super::{Checked, Target, check};
use crate::column::{Budget, Column};
use crate::shape::{Field, Kind, PRECISION_MAX, Shape};
use geminga_proto_avro::{AvroTypes, Input, next_as_json};
use num_bigint::BigInt;

/// Enough for the longest decimal that becomes text.
const DECIMAL_BYTES_MAX: usize = 512;

pub struct Decoder {
    types: AvroTypes,
    pub fields: Vec<Field<Encoding>>,
}

impl Decoder {
    pub fn new(text: &str) -> Result<Self, String> {
        let (types, shape) = avro_shape::parse(text)?;
        let is_record = matches!(shape.encoding, Encoding { optional: None, wire: Wire::Nested });
        Ok(Self { types, fields: shape.into_columns(is_record) })
    }

    pub(super) fn decode(&self, value: &[u8], target: &mut Target<'_>) -> Checked {
        let mut reader = Reader { types: &self.types, input: Input(value), budget: target.budget };
        reader.record(&self.fields, target.columns, target.row)?;
        check(reader.input.0.is_empty().then_some(()))
    }
}

struct Reader<'a> {
    types: &'a AvroTypes,
    input: Input<'a>,
    budget: &'a mut Budget,
}

/// A number in big-endian two's complement.
fn unscaled(bytes: &[u8]) -> Option<i128> {
    let sign = if *bytes.first()? >= 0x80 { -1 } else { 0 };
    bytes.iter().try_fold(sign, |number: i128, byte| number.checked_mul(256)?.checked_add((*byte).into()))
}

fn decimal_text(bytes: &[u8], scale: usize) -> Option<String> {
    let number =
        BigInt::from_signed_bytes_be(Some(bytes).filter(|it| (1..=DECIMAL_BYTES_MAX).contains(&it.len()))?);
    let digits = format!("{:0>width$}", number.magnitude().to_string(), width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let sign = if number < BigInt::ZERO { "-" } else { "" };
    Some(format!("{sign}{whole}{}{fraction}", if scale == 0 { "" } else { "." }))
}

impl<'a> Reader<'a> {
    fn record(&mut self, fields: &[Field<Encoding>], columns: &mut [Column], row: usize) -> Checked {
        for field in fields {
            self.value(&field.shape, &mut columns[field.column], row).map_err(|it| it.within(&field.name))?;
        }
        Ok(())
    }

    fn value(&mut self, shape: &Shape<Encoding>, column: &mut Column, row: usize) -> Checked {
        if let Some(Optional { null, value }) = shape.encoding.optional {
            let branch = check(self.input.index())?;
            if branch != value {
                return check((Some(branch) == null).then_some(()));
            }
        }
        match (&shape.kind, &shape.encoding.wire) {
            (Kind::Primitive(_), wire) => check(self.primitive(wire, column, row)),
            (Kind::Struct(branches), Wire::Union(null)) => {
                let branch = check(self.input.index())?;
                if Some(branch) == *null {
                    return Ok(());
                }
                let nth = branch - usize::from(null.is_some_and(|null| null < branch));
                self.record(check(branches.get(nth..=nth))?, column.open(row), row)
            }
            (Kind::Struct(fields), _) => self.record(fields, column.open(row), row),
            (Kind::List(item), _) => {
                self.blocks(column, row, |reader, items, at| reader.value(item, items, at))
            }
            (Kind::Map(pair), _) => {
                self.blocks(column, row, |reader, pairs, at| {
                    pair.iter()
                        .zip(pairs.open(at))
                        .try_for_each(|(shape, column)| reader.value(shape, column, at))
                })?;
                check(column.has_distinct_keys().then_some(()))
            }
        }
    }

    fn blocks(
        &mut self,
        column: &mut Column,
        row: usize,
        item: impl Fn(&mut Self, &mut Column, usize) -> Checked,
    ) -> Checked {
        column.open(row);
        loop {
            let count = check(self.input.block())?;
            if count == 0 {
                return Ok(());
            }
            for _ in 0..count {
                let (items, at) = check(column.next_item_within(self.budget))?;
                item(self, items, at)?;
            }
        }
    }

    fn bytes(&mut self, size: Option<usize>) -> Option<&'a [u8]> {
        match size {
            Some(size) => self.input.take(size),
            None => self.input.sized(),
        }
    }

    /// For text that can be much longer than its encoding.
    fn put_expanded(&mut self, text: &str, column: &mut Column, row: usize) -> Option<()> {
        self.budget.spend(text.len())?;
        column.put_bytes(row, text.as_bytes())
    }

    fn primitive(&mut self, wire: &Wire, column: &mut Column, row: usize) -> Option<()> {
        match wire {
            Wire::Null => Some(()),
            Wire::Boolean => column.put_boolean(row, self.input.boolean()?),
            Wire::Integer(factor) => column.put_integer(row, self.input.long()?.checked_mul(*factor)?),
            Wire::Float => column.put_float(row, self.input.float()?.into()),
            Wire::Double => column.put_float(row, self.input.double()?),
            Wire::String => column.put_text(row, self.input.sized()?),
            Wire::Bytes(size) => column.put_bytes(row, self.bytes(*size)?),
            Wire::Decimal { size, precision, scale } if *precision > PRECISION_MAX => {
                let text = decimal_text(self.bytes(*size)?, *scale as usize)?;
                self.put_expanded(&text, column, row)
            }
            Wire::Decimal { size, precision, .. } => {
                column.put_decimal(row, unscaled(self.bytes(*size)?)?, *precision)
            }
            Wire::Enum(symbols) => {
                let symbol = symbols.get(self.input.index()?)?;
                self.put_expanded(symbol, column, row)
            }
            Wire::Json(kind) => {
                let json = next_as_json(self.types, kind, &mut self.input, self.budget.left())?;
                self.put_expanded(&json, column, row)
            }
            Wire::Nested | Wire::Union(_) => None,
        }
    }
}
