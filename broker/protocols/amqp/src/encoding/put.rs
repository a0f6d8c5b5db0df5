//! Writes the values of AMQP 1.0.

use super::value::{Items, Value};
use crate::wire::{put_long, put_short};
use bytes::{BufMut as _, BytesMut};

/// The bit that selects the format with a 32-bit size.
const WIDE: u8 = 0x10;
const LIST: u8 = 0xc0;
const MAP: u8 = 0xc1;
const ARRAY: u8 = 0xe0;

fn put_fixed(out: &mut BytesMut, code: u8, bytes: &[u8]) {
    out.put_u8(code);
    out.put_slice(bytes);
}

fn put_sized(out: &mut BytesMut, code: u8, bytes: &[u8]) {
    if bytes.len() <= u8::MAX.into() {
        out.put_u8(code);
        put_short(out, bytes);
    } else {
        out.put_u8(code | WIDE);
        put_long(out, bytes);
    }
}

/// `items` writes the items, and returns their number.
fn put_compound(out: &mut BytesMut, code: u8, items: impl FnOnce(&mut BytesMut) -> u32) {
    put_fixed(out, code | WIDE, &[0; 8]);
    let start = out.len();
    let count = items(out);
    let size = (out.len() - start + 4) as u32;
    out[start - 8..start - 4].copy_from_slice(&size.to_be_bytes());
    out[start - 4..start].copy_from_slice(&count.to_be_bytes());
}

fn put_items(out: &mut BytesMut, code: u8, items: Items<'_>) {
    put_compound(out, code, |out| {
        out.put_slice(items.bytes);
        items.count
    });
}

impl Value<'_> {
    /// This encodes the value, so it is not for the path of a message.
    pub(crate) fn encoded_size(self) -> usize {
        let mut encoded = BytesMut::new();
        self.put(&mut encoded);
        encoded.len()
    }

    pub(crate) fn put(self, out: &mut BytesMut) {
        match self {
            Self::Null => out.put_u8(0x40),
            Self::Bool(value) => out.put_u8(if value { 0x41 } else { 0x42 }),
            Self::UByte(number) => put_fixed(out, 0x50, &[number]),
            Self::UShort(number) => put_fixed(out, 0x60, &number.to_be_bytes()),
            Self::UInt(number @ ..=0xff) => put_fixed(out, 0x52, &[number as u8]),
            Self::UInt(number) => put_fixed(out, 0x70, &number.to_be_bytes()),
            Self::ULong(number @ ..=0xff) => put_fixed(out, 0x53, &[number as u8]),
            Self::ULong(number) => put_fixed(out, 0x80, &number.to_be_bytes()),
            Self::Byte(number) => put_fixed(out, 0x51, &number.to_be_bytes()),
            Self::Short(number) => put_fixed(out, 0x61, &number.to_be_bytes()),
            Self::Int(number) => put_fixed(out, 0x71, &number.to_be_bytes()),
            Self::Long(number) => put_fixed(out, 0x81, &number.to_be_bytes()),
            Self::Float(number) => put_fixed(out, 0x72, &number.to_be_bytes()),
            Self::Double(number) => put_fixed(out, 0x82, &number.to_be_bytes()),
            Self::Timestamp(ms) => put_fixed(out, 0x83, &ms.to_be_bytes()),
            Self::Uuid(bytes) => put_fixed(out, 0x98, bytes),
            Self::Binary(bytes) => put_sized(out, 0xa0, bytes),
            Self::String(text) => put_sized(out, 0xa1, text.as_bytes()),
            Self::Symbol(text) => put_sized(out, 0xa3, text.as_bytes()),
            Self::List(items) if items.count == 0 => out.put_u8(0x45),
            Self::List(items) => put_items(out, LIST, items),
            Self::Map(items) => put_items(out, MAP, items),
            Self::Array(items) => put_items(out, ARRAY, items),
            Self::Described(bytes) => out.put_slice(bytes),
            Self::Other(code, bytes) => put_fixed(out, code, bytes),
        }
    }
}

fn put_descriptor(out: &mut BytesMut, code: u64) {
    out.put_u8(0);
    Value::ULong(code).put(out);
}

pub(crate) fn put_described(out: &mut BytesMut, code: u64, value: Value<'_>) {
    put_descriptor(out, code);
    value.put(out);
}

/// Writes a described list without its trailing nulls.
pub(crate) fn put_composite(out: &mut BytesMut, code: u64, fields: &[Value<'_>]) {
    let Some(last) = fields.iter().rposition(|field| !matches!(field, Value::Null)) else {
        return put_described(out, code, Value::List(Items::default()));
    };
    put_descriptor(out, code);
    put_compound(out, LIST, |out| {
        fields[..=last].iter().for_each(|field| field.put(out));
        last as u32 + 1
    });
}

/// The bytes for a [`Value::Described`].
pub(crate) fn composite(code: u64, fields: &[Value<'_>]) -> BytesMut {
    let mut out = BytesMut::new();
    put_composite(&mut out, code, fields);
    out
}

/// Collects the items of a list, a map or an array.
#[derive(Default)]
pub(crate) struct Compound {
    bytes: BytesMut,
    count: u32,
}

impl Compound {
    /// The items for an array of symbols.
    pub(crate) fn symbols<'a>(symbols: impl IntoIterator<Item = &'a str>) -> Self {
        Self::texts(0xb3, symbols)
    }

    /// The items for an array of strings.
    pub(crate) fn strings<'a>(strings: impl IntoIterator<Item = &'a str>) -> Self {
        Self::texts(0xb1, strings)
    }

    fn texts<'a>(code: u8, texts: impl IntoIterator<Item = &'a str>) -> Self {
        let mut bytes = BytesMut::from(&[code][..]);
        let count = texts.into_iter().map(|text| put_long(&mut bytes, text.as_bytes())).count() as u32;
        Self { bytes, count }
    }

    /// The items for an array of maps.
    pub(crate) fn maps(maps: impl IntoIterator<Item = Self>) -> Self {
        let mut array = Self { bytes: BytesMut::from(&[MAP | WIDE][..]), count: 0 };
        for map in maps {
            array.bytes.put_u32(map.bytes.len() as u32 + 4);
            array.bytes.put_u32(map.count);
            array.bytes.put_slice(&map.bytes);
            array.count += 1;
        }
        array
    }

    /// The items for a map.
    pub(crate) fn of_entries<'a>(entries: impl IntoIterator<Item = (Value<'a>, Value<'a>)>) -> Self {
        let mut map = Self::default();
        entries.into_iter().for_each(|(key, value)| map.insert(key, value));
        map
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.count = 0;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn push(&mut self, item: Value<'_>) {
        item.put(&mut self.bytes);
        self.count += 1;
    }

    pub(crate) fn insert(&mut self, key: Value<'_>, value: Value<'_>) {
        self.push(key);
        self.push(value);
    }

    fn items(&self) -> Items<'_> {
        Items { bytes: &self.bytes, count: self.count }
    }

    pub(crate) fn list(&self) -> Value<'_> {
        Value::List(self.items())
    }

    pub(crate) fn map(&self) -> Value<'_> {
        Value::Map(self.items())
    }

    pub(crate) fn array(&self) -> Value<'_> {
        Value::Array(self.items())
    }
}
