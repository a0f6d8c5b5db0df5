//! Decodes Protobuf's wire format straight into columns. A `DynamicMessage` can take a hundred times the size of its bytes.

use super::protobuf_shape::{self, Encoding, UNSIGNED_PRECISION, Wire};
use super::{Checked, Target, check};
use crate::column::{Budget, Column};
use crate::shape::{Field, Kind, Shape};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{DynamicMessage, Kind as Proto, MessageDescriptor, SerializeOptions};
use std::io;

/// What each byte of a message costs of the budget, if the message becomes JSON text.
const JSON_COST: usize = 64;
/// The deepest nesting of that text. Protobuf's own limit starts again in each `Any`.
const JSON_DEPTH_MAX: usize = 200;

pub struct Decoder {
    pub fields: Vec<Field<Encoding>>,
}

impl Decoder {
    pub fn new(message: &MessageDescriptor) -> Result<Self, String> {
        Ok(Self { fields: protobuf_shape::fields(message)? })
    }

    /// Returns whether the value has fields that the schema lacks.
    pub(super) fn decode(&self, value: &[u8], target: &mut Target<'_>) -> Checked<bool> {
        let mut reader = Reader { budget: target.budget, has_more: false };
        reader.message(&self.fields, value, target.columns, target.row)?;
        Ok(reader.has_more)
    }
}

/// One value on the wire.
#[derive(Clone, Copy)]
enum Item<'a> {
    Varint(u64),
    Fixed32(u32),
    Fixed64(u64),
    Bytes(&'a [u8]),
    Group,
}

fn item<'a>(wire_type: WireType, number: u32, input: &mut &'a [u8]) -> Option<Item<'a>> {
    Some(match wire_type {
        WireType::Varint => Item::Varint(decode_varint(input).ok()?),
        WireType::ThirtyTwoBit => Item::Fixed32(u32::from_le_bytes(input.split_off(..4)?.try_into().ok()?)),
        WireType::SixtyFourBit => Item::Fixed64(u64::from_le_bytes(input.split_off(..8)?.try_into().ok()?)),
        WireType::LengthDelimited => {
            let length = decode_varint(input).ok()?.try_into().ok()?;
            Item::Bytes(input.split_off(..length)?)
        }
        _ => skip_field(wire_type, number, input, DecodeContext::default()).ok().map(|()| Item::Group)?,
    })
}

fn for_each_field<'a>(mut input: &'a [u8], mut visit: impl FnMut(u32, Item<'a>) -> Checked) -> Checked {
    while !input.is_empty() {
        let (number, wire_type) = check(decode_key(&mut input).ok())?;
        visit(number, check(item(wire_type, number, &mut input))?)?;
    }
    Ok(())
}

/// The default value of a type.
fn zero(wire: &Wire) -> Item<'static> {
    let Wire::Scalar(kind) = wire else { return Item::Bytes(&[]) };
    match kind.wire_type() {
        WireType::Varint => Item::Varint(0),
        WireType::ThirtyTwoBit => Item::Fixed32(0),
        WireType::SixtyFourBit => Item::Fixed64(0),
        _ => Item::Bytes(&[]),
    }
}

/// The fields 1 and 2 of a message, which start as `pair`.
fn first_two<'a>(input: &'a [u8], mut pair: [Item<'a>; 2]) -> Checked<[Item<'a>; 2]> {
    for_each_field(input, |number, item| {
        pair.get_mut(number as usize - 1).into_iter().for_each(|place| *place = item);
        Ok(())
    })?;
    Ok(pair)
}

fn timestamp(input: &[u8]) -> Option<i64> {
    let [Item::Varint(seconds), Item::Varint(nanos)] = first_two(input, [Item::Varint(0); 2]).ok()? else {
        return None;
    };
    (seconds as i64).checked_mul(1_000_000)?.checked_add(i64::from(nanos as i32) / 1000)
}

struct Reader<'a> {
    budget: &'a mut Budget,
    has_more: bool,
}

impl Reader<'_> {
    fn message(
        &mut self,
        fields: &[Field<Encoding>],
        input: &[u8],
        columns: &mut [Column],
        row: usize,
    ) -> Checked {
        let find = |number: u32| {
            let at = fields
                .binary_search_by_key(&Some(number), |it| it.number.as_ref().map(|(number, _)| *number));
            at.ok().map(|at| &fields[at])
        };
        for_each_field(input, |number, item| {
            let Some(field) = find(number) else {
                self.has_more = true;
                return Ok(());
            };
            let alternatives = &field.shape.encoding.alternatives;
            check(self.budget.spend(alternatives.len()))?;
            alternatives
                .iter()
                .filter_map(|it| find(*it))
                .for_each(|other| columns[other.column].truncate(row));
            self.value(&field.shape, item, &mut columns[field.column], row)
                .map_err(|it| it.within(&field.name))
        })?;
        check(self.budget.spend(fields.len()))?;
        for Field { shape, column, .. } in fields {
            let column = &mut columns[*column];
            match &shape.kind {
                Kind::List(_) => _ = column.open(row),
                Kind::Map(_) => {
                    column.open(row);
                    check(column.has_distinct_keys().then_some(()))?;
                }
                _ if shape.encoding.has_default && !column.has_value(row) => {
                    self.value(shape, zero(&shape.encoding.wire), column, row)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn value(
        &mut self,
        shape: &Shape<Encoding>,
        value: Item<'_>,
        column: &mut Column,
        row: usize,
    ) -> Checked {
        match (&shape.kind, value) {
            (Kind::Primitive(_), _) => check(self.primitive(&shape.encoding.wire, value, column, row)),
            (Kind::Struct(fields), Item::Bytes(input)) => self.message(fields, input, column.open(row), row),
            (Kind::List(each), _) => {
                column.open(row);
                let mut push = |value| {
                    let (items, at) = check(column.next_item_within(self.budget))?;
                    self.value(each, value, items, at)
                };
                match (&each.encoding.wire, value) {
                    (Wire::Scalar(kind), Item::Bytes(mut packed))
                        if kind.wire_type() != WireType::LengthDelimited =>
                    {
                        while !packed.is_empty() {
                            push(check(item(kind.wire_type(), 0, &mut packed))?)?;
                        }
                        Ok(())
                    }
                    _ => push(value),
                }
            }
            (Kind::Map(pair), Item::Bytes(input)) => {
                let values = first_two(input, pair.each_ref().map(|it| zero(&it.encoding.wire)))?;
                column.open(row);
                let (pairs, at) = check(column.next_item_within(self.budget))?;
                let mut parts = pair.iter().zip(values).zip(pairs.open(at));
                parts.try_for_each(|((shape, value), column)| self.value(shape, value, column, at))
            }
            _ => check(None),
        }
    }

    fn primitive(&mut self, wire: &Wire, value: Item<'_>, column: &mut Column, row: usize) -> Option<()> {
        match (wire, value) {
            (Wire::Scalar(Proto::Enum(symbols)), Item::Varint(number)) => {
                let symbol = symbols.get_value(number as i32);
                let text = symbol.as_ref().map_or_else(
                    || (number as i32).to_string().into(),
                    |it| std::borrow::Cow::from(it.name()),
                );
                self.budget.spend(text.len())?;
                column.put_bytes(row, text.as_bytes())
            }
            (Wire::Scalar(kind), _) => scalar(kind, value, column, row),
            (Wire::Timestamp, Item::Bytes(input)) => column.put_integer(row, timestamp(input)?),
            (Wire::Json(descriptor), Item::Bytes(input)) => {
                self.budget.spend(input.len() * JSON_COST)?;
                let message = DynamicMessage::decode(descriptor.clone(), input).ok()?;
                let limited = LimitedJson { depth: 0, budget: self.budget };
                let mut json = serde_json::Serializer::with_formatter(Vec::new(), limited);
                message
                    .serialize_with_options(&mut json, &SerializeOptions::new().use_proto_field_name(true))
                    .ok()?;
                column.put_bytes(row, &json.into_inner())
            }
            _ => None,
        }
    }
}

fn scalar(kind: &Proto, value: Item<'_>, column: &mut Column, row: usize) -> Option<()> {
    match (kind, value) {
        (Proto::Bool, Item::Varint(it)) => column.put_boolean(row, it != 0),
        (Proto::Int32, Item::Varint(it)) => column.put_integer(row, (it as i32).into()),
        (Proto::Uint32, Item::Varint(it)) => column.put_integer(row, (it as u32).into()),
        (Proto::Int64, Item::Varint(it)) | (Proto::Sfixed64, Item::Fixed64(it)) => {
            column.put_integer(row, it as i64)
        }
        (Proto::Sint32 | Proto::Sint64, Item::Varint(it)) => {
            column.put_integer(row, (it >> 1) as i64 ^ -((it & 1) as i64))
        }
        (Proto::Uint64, Item::Varint(it)) | (Proto::Fixed64, Item::Fixed64(it)) => {
            column.put_decimal(row, it.into(), UNSIGNED_PRECISION)
        }
        (Proto::Fixed32, Item::Fixed32(it)) => column.put_integer(row, it.into()),
        (Proto::Sfixed32, Item::Fixed32(it)) => column.put_integer(row, (it as i32).into()),
        (Proto::Float, Item::Fixed32(it)) => column.put_float(row, f32::from_bits(it).into()),
        (Proto::Double, Item::Fixed64(it)) => column.put_float(row, f64::from_bits(it)),
        (Proto::String, Item::Bytes(it)) => column.put_text(row, it),
        (Proto::Bytes, Item::Bytes(it)) => column.put_bytes(row, it),
        _ => None,
    }
}

/// Ends JSON text that is too deep, or exceeds the budget.
struct LimitedJson<'a> {
    depth: usize,
    budget: &'a mut Budget,
}

impl serde_json::ser::Formatter for LimitedJson<'_> {
    fn begin_object<W: ?Sized + io::Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.depth += 1;
        (self.depth <= JSON_DEPTH_MAX).then(|| out.write_all(b"{")).ok_or(io::ErrorKind::InvalidData)?
    }

    fn end_object<W: ?Sized + io::Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.depth -= 1;
        out.write_all(b"}")
    }

    fn write_string_fragment<W: ?Sized + io::Write>(&mut self, out: &mut W, text: &str) -> io::Result<()> {
        self.budget.spend(text.len()).ok_or(io::ErrorKind::InvalidData)?;
        out.write_all(text.as_bytes())
    }
}
