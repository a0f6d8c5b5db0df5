//! Converts values between AMQP 1.0 and the tables of 0-9-1, by RabbitMQ's rules.

use crate::encoding::{Compound, Value};
use crate::wire::{self, Arguments, Table, put_short};
use geminga_common::names::percent_encode;
use std::collections::BTreeMap;

/// A longer text of 0-9-1 becomes a binary, so that it need not be scanned.
const STRING_MAX: usize = 4096;
const NESTING_MAX: usize = 30;

pub(crate) fn queue_address(name: &str) -> String {
    format!("/queues/{}", percent_encode(name))
}

/// Appends a value to an array of 0-9-1. Returns `None` and appends nothing if no type matches.
fn put_item(out: &mut Vec<u8>, value: Value<'_>) -> Option<()> {
    let mut put = |tag, bytes: &[u8]| wire::Value { tag, bytes }.put(out);
    match value {
        Value::Null => put(b'V', &[]),
        Value::Bool(value) => put(b't', &[value.into()]),
        Value::UByte(number) => put(b'B', &[number]),
        Value::UShort(number) => put(b'u', &number.to_be_bytes()),
        Value::UInt(number) => put(b'i', &number.to_be_bytes()),
        Value::ULong(number) => put(b'l', &number.to_be_bytes()),
        Value::Byte(number) => put(b'b', &number.to_be_bytes()),
        Value::Short(number) => put(b's', &number.to_be_bytes()),
        Value::Int(number) => put(b'I', &number.to_be_bytes()),
        Value::Long(number) => put(b'l', &number.to_be_bytes()),
        Value::Float(number) => put(b'f', &number.to_be_bytes()),
        Value::Double(number) => put(b'd', &number.to_be_bytes()),
        Value::Timestamp(ms) => put(b'T', &(ms / 1000).to_be_bytes()),
        Value::Binary(_) | Value::String(_) | Value::Symbol(_) => put(b'S', value.bytes()?),
        Value::List(_) | Value::Array(_) => {
            let mut array = Vec::new();
            value.elements().for_each(|item| put_item(&mut array, item).unwrap_or_default());
            put(b'A', &array);
        }
        Value::Map(_) => {
            let mut table = Vec::new();
            for (key, item) in value.entries() {
                key.bytes().into_iter().for_each(|name| put_field(&mut table, name, item));
            }
            put(b'F', &table);
        }
        Value::Uuid(_) | Value::Described(_) | Value::Other(..) => return None,
    }
    Some(())
}

/// Appends a value to a table, unless 0-9-1 cannot express it or its name.
pub(super) fn put_field(table: &mut Vec<u8>, name: &[u8], value: Value<'_>) {
    let start = table.len();
    put_short(table, name);
    if name.len() > u8::MAX.into() || put_item(table, value).is_none() {
        table.truncate(start);
    }
}

/// The arguments of a declaration. `None` unless the value is null or a map that 0-9-1 can express.
pub(crate) fn arguments_of(map: Value<'_>) -> Option<Arguments> {
    matches!(map, Value::Map(_) | Value::Null).then_some(())?;
    let sorted: Option<BTreeMap<_, _>> =
        map.entries().map(|(key, value)| Some((key.text()?, value))).collect();
    let sorted = sorted?;
    let mut table = Vec::new();
    sorted.iter().for_each(|(name, value)| put_field(&mut table, name.as_bytes(), *value));
    (Table(&table).iter().count() == sorted.len()).then_some(Arguments(table))
}

/// A string if the bytes can be one, and otherwise a binary.
pub(super) fn string_or_binary(bytes: &[u8]) -> Value<'_> {
    let text = (bytes.len() <= STRING_MAX && !bytes.contains(&0)).then(|| str::from_utf8(bytes).ok());
    text.flatten().map_or(Value::Binary(bytes), Value::String)
}

/// `None` for an array, a table and a decimal.
pub(super) fn simple(value: wire::Value<'_>) -> Option<Value<'_>> {
    let integer = || value.integer();
    Some(match value.tag {
        b'V' => Value::Null,
        b't' => Value::Bool(value.boolean()?),
        b'b' => Value::Byte(integer()? as i8),
        b'B' => Value::UByte(integer()? as u8),
        b's' | b'U' => Value::Short(integer()? as i16),
        b'u' => Value::UShort(integer()? as u16),
        b'I' => Value::Int(integer()? as i32),
        b'i' => Value::UInt(integer()? as u32),
        b'l' | b'L' => Value::Long(integer()?),
        b'f' => Value::Float(f32::from_be_bytes(value.bytes.try_into().ok()?)),
        b'd' => Value::Double(f64::from_be_bytes(value.bytes.try_into().ok()?)),
        b'T' => Value::Timestamp(integer()?.saturating_mul(1000)),
        b'S' => string_or_binary(value.bytes),
        b'x' => Value::Binary(value.bytes),
        _ => return None,
    })
}

/// Passes on the conversion of any value that has one.
pub(super) fn convert(value: wire::Value<'_>, depth: usize, visit: &mut dyn FnMut(Value<'_>)) {
    let mut items = Compound::default();
    match value.tag {
        b'A' | b'F' if depth >= NESTING_MAX => {}
        b'A' => {
            value.items().for_each(|item| convert(item, depth + 1, &mut |item| items.push(item)));
            visit(items.list());
        }
        b'F' => {
            for (name, item) in value.table().iter() {
                let Ok(name) = str::from_utf8(name) else { continue };
                convert(item, depth + 1, &mut |item| items.insert(Value::Symbol(name), item));
            }
            visit(items.map());
        }
        _ => simple(value).into_iter().for_each(visit),
    }
}

/// The arguments of a declaration, as a map with strings as its keys.
pub(crate) fn map_of(table: Table<'_>) -> Compound {
    let mut map = Compound::default();
    for (name, value) in table.iter() {
        let name = String::from_utf8_lossy(name);
        convert(value, 0, &mut |value| map.insert(Value::String(&name), value));
    }
    map
}
