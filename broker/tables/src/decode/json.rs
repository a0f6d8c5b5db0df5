//! Decodes JSON values without building a tree, so that numbers keep their digits and memory stays bounded.

use super::avro_shape::{self, Wire};
use super::{Checked, Mismatch, Target, check};
use crate::column::{Budget, Column};
use crate::shape::{Field, Kind, Shape};
use chrono::{DateTime, NaiveDate, NaiveDateTime};
use iceberg::spec::PrimitiveType;
use serde::Deserializer as _;
use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;

#[derive(Clone, Copy)]
pub enum Encoding {
    /// The usual notation of the column's type.
    Typed,
    /// A timestamp that may also be an integer, in units of this many microseconds.
    Time(i64),
    /// Any value, as JSON text.
    Any,
}

pub struct Decoder {
    pub fields: Vec<Field<Encoding>>,
    is_object: bool,
}

pub fn any() -> Shape<Encoding> {
    Shape::primitive(Encoding::Any, PrimitiveType::String)
}

/// Clients write the branches of unions, and bytes, in different ways. So the former stay JSON, and the latter strings.
fn of_avro(shape: Shape<avro_shape::Encoding>) -> Shape<Encoding> {
    let field =
        |field: Field<_>| Field { aliases: field.aliases, ..Field::new(&field.name, of_avro(field.shape)) };
    let mut encoding = Encoding::Typed;
    let kind = match (shape.kind, shape.encoding.wire) {
        (_, Wire::Union(_) | Wire::Json(_))
        | (Kind::Primitive(PrimitiveType::String), Wire::Decimal { .. }) => return any(),
        (_, Wire::Bytes(_)) => Kind::Primitive(PrimitiveType::String),
        (Kind::Primitive(kind), Wire::Integer(factor)) => {
            encoding = Encoding::Time(factor);
            Kind::Primitive(kind)
        }
        (Kind::Primitive(kind), _) => Kind::Primitive(kind),
        (Kind::Struct(fields), _) => Kind::Struct(fields.into_iter().map(field).collect()),
        (Kind::List(item), _) => Kind::List(Box::new(of_avro(*item))),
        (Kind::Map(pair), _) => Kind::Map(Box::new(pair.map(of_avro))),
    };
    Shape { encoding, kind }
}

impl Decoder {
    pub fn new(shape: Shape<Encoding>) -> Self {
        Self { is_object: matches!(shape.kind, Kind::Struct(_)), fields: shape.into_columns(true) }
    }

    pub fn of_avro(text: &str) -> Result<Self, String> {
        Ok(Self::new(of_avro(avro_shape::parse(text)?.1)))
    }

    /// Returns whether the value has members that the schema lacks.
    pub(super) fn decode(&self, value: &[u8], target: &mut Target<'_>) -> Checked<bool> {
        let json = check(serde_json::from_slice::<&RawValue>(value).ok())?.get();
        let mut reader = Reader { budget: target.budget, has_more: false };
        if self.is_object {
            reader.object(&self.fields, json, target.columns, target.row)?;
        } else {
            reader.value(
                &self.fields[0].shape,
                json,
                &mut target.columns[self.fields[0].column],
                target.row,
            )?;
        }
        Ok(reader.has_more)
    }
}

struct Reader<'a> {
    budget: &'a mut Budget,
    has_more: bool,
}

impl Reader<'_> {
    fn object(
        &mut self,
        fields: &[Field<Encoding>],
        json: &str,
        columns: &mut [Column],
        row: usize,
    ) -> Checked {
        // Members mostly come in the order of the fields, so each search starts after the last hit.
        let mut next = 0;
        for_each_child(json, b'{', &mut |name, member| {
            let name = check(text(name))?;
            let Some(at) = (next..fields.len()).chain(0..next).find(|at| fields[*at].name == name) else {
                self.has_more = true;
                return check(self.budget.spend(fields.len()));
            };
            next = at + 1;
            let column = &mut columns[fields[at].column];
            column.truncate(row);
            self.value(&fields[at].shape, member, column, row).map_err(|it| it.within(&name))
        })
    }

    fn value(&mut self, shape: &Shape<Encoding>, json: &str, column: &mut Column, row: usize) -> Checked {
        match &shape.kind {
            _ if json == "null" => Ok(()),
            Kind::Primitive(kind) => check(primitive(shape.encoding, kind, json, column, row)),
            Kind::Struct(fields) => self.object(fields, json, column.open(row), row),
            Kind::List(item) => {
                column.open(row);
                for_each_child(json, b'[', &mut |_, child| {
                    let (items, at) = check(column.next_item_within(self.budget))?;
                    self.value(item, child, items, at)
                })
            }
            Kind::Map(pair) => {
                column.open(row);
                for_each_child(json, b'{', &mut |name, member| {
                    let (pairs, at) = check(column.next_item_within(self.budget))?;
                    let mut parts = pair.iter().zip([name, member]).zip(pairs.open(at));
                    parts.try_for_each(|((shape, json), column)| self.value(shape, json, column, at))
                })?;
                check(column.has_distinct_keys().then_some(()))
            }
        }
    }
}

/// The contents of a JSON string.
fn text(json: &str) -> Option<Cow<'_, str>> {
    let inner = json.strip_prefix('"')?.strip_suffix('"')?;
    if inner.contains('\\') {
        serde_json::from_str::<String>(json).ok().map(Cow::Owned)
    } else {
        Some(inner.into())
    }
}

/// A number times ten to the power of `scale`, if that is an integer.
fn scaled(number: &str, scale: u32) -> Option<i128> {
    let (digits, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let fraction = fraction.trim_end_matches('0');
    let digits: i128 = [whole, fraction].concat().parse().ok()?;
    let shift = i64::from(exponent.parse::<i32>().ok()?) + i64::from(scale) - fraction.len() as i64;
    let factor = 10_i128.checked_pow(shift.unsigned_abs().try_into().ok()?)?;
    if shift >= 0 { digits.checked_mul(factor) } else { (digits % factor == 0).then(|| digits / factor) }
}

fn integer(json: &str) -> Option<i64> {
    json.parse().ok().or_else(|| scaled(json, 0)?.try_into().ok())
}

/// Jackson writes a date as `[year, month, day]`.
fn date(json: &str) -> Option<i64> {
    let date = match text(json) {
        Some(text) => text.parse().ok()?,
        None if json.starts_with('[') => {
            let (year, month, day) = serde_json::from_str(json).ok()?;
            NaiveDate::from_ymd_opt(year, month, day)?
        }
        None => return integer(json),
    };
    Some(date.signed_duration_since(DateTime::UNIX_EPOCH.date_naive()).num_days())
}

/// Jackson writes an instant as seconds with nine decimals.
fn timestamp(encoding: Encoding, has_zone: bool, json: &str) -> Option<i64> {
    match (text(json), encoding) {
        (Some(text), _) if has_zone => Some(DateTime::parse_from_rfc3339(&text).ok()?.timestamp_micros()),
        (Some(text), _) => Some(text.parse::<NaiveDateTime>().ok()?.and_utc().timestamp_micros()),
        (None, Encoding::Time(factor)) => match json.split_once('.') {
            Some((_, nanos)) if nanos.len() == 9 => scaled(json, 9)?.div_euclid(1000).try_into().ok(),
            _ => integer(json)?.checked_mul(factor),
        },
        (None, _) => None,
    }
}

fn primitive(
    encoding: Encoding,
    kind: &PrimitiveType,
    json: &str,
    column: &mut Column,
    row: usize,
) -> Option<()> {
    use PrimitiveType as P;
    match kind {
        _ if matches!(encoding, Encoding::Any) => column.put_bytes(row, json.as_bytes()),
        P::Boolean => column.put_boolean(row, json.parse().ok()?),
        P::Int | P::Long => column.put_integer(row, integer(json)?),
        // NaN and the infinities can only be strings.
        P::Float | P::Double => {
            let special = || text(json)?.parse().ok().filter(|it: &f64| !it.is_finite());
            column.put_float(row, json.parse().ok().or_else(special)?)
        }
        P::Decimal { precision, scale } => {
            column.put_decimal(row, scaled(json.trim_matches('"'), *scale)?, *precision)
        }
        P::Date => column.put_integer(row, date(json)?),
        P::Timestamp | P::Timestamptz => {
            column.put_integer(row, timestamp(encoding, *kind == P::Timestamptz, json)?)
        }
        _ => column.put_bytes(row, text(json)?.as_bytes()),
    }
}

/// Passes the JSON text of each name and child to `visit`. `bracket` says whether an object or an array is expected.
fn for_each_child(json: &str, bracket: u8, visit: &mut dyn FnMut(&str, &str) -> Checked) -> Checked {
    check(json.as_bytes().first().filter(|first| **first == bracket))?;
    let mut mismatch = Mismatch::default();
    let mut keep_mismatch =
        |name: &str, child: &str| visit(name, child).map_err(|found| mismatch = found).is_ok();
    let result = serde_json::Deserializer::from_str(json).deserialize_any(Children(&mut keep_mismatch));
    result.map_err(|_| mismatch)
}

struct Children<'v>(&'v mut dyn FnMut(&str, &str) -> bool);

impl<'de> Visitor<'de> for Children<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an object or an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element::<&RawValue>()? {
            (self.0)("", item.get()).then_some(()).ok_or_else(|| A::Error::custom("mismatch"))?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some((name, member)) = members.next_entry::<&RawValue, &RawValue>()? {
            (self.0)(name.get(), member.get()).then_some(()).ok_or_else(|| A::Error::custom("mismatch"))?;
        }
        Ok(())
    }
}
