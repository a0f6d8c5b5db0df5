//! Field tables in their encoded form, with RabbitMQ's type tags.

use super::fields::{Fields, put_long, put_short};
use amq_protocol::types::FieldTable;
use amq_protocol::types::generation::gen_field_table;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use std::borrow::Cow;
use std::collections::BTreeMap;

const NESTING_MAX: usize = 32;

/// A value of a table or an array.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Value<'a> {
    pub(crate) tag: u8,
    /// Without a length prefix.
    pub(crate) bytes: &'a [u8],
}

impl<'a> Value<'a> {
    pub(crate) const VOID: Self = Self { tag: b'V', bytes: &[] };

    pub(crate) fn string(text: &'a str) -> Self {
        Self { tag: b'S', bytes: text.as_bytes() }
    }

    fn read(fields: &mut Fields<'a>) -> Option<Self> {
        let tag = fields.u8()?;
        let length = match tag {
            b'V' => 0,
            b't' | b'b' | b'B' => 1,
            b's' | b'u' | b'U' => 2,
            b'I' | b'i' | b'f' => 4,
            b'D' => 5,
            b'l' | b'L' | b'd' | b'T' => 8,
            b'S' | b'x' | b'A' | b'F' => fields.u32()? as usize,
            _ => return None,
        };
        Some(Self { tag, bytes: fields.take(length)? })
    }

    /// Appends the value to an array.
    pub(crate) fn put(self, array: &mut Vec<u8>) {
        array.push(self.tag);
        match self.tag {
            b'S' | b'x' | b'A' | b'F' => put_long(array, self.bytes),
            _ => array.extend_from_slice(self.bytes),
        }
    }

    /// Appends the value to a table.
    pub(crate) fn put_named(self, table: &mut Vec<u8>, name: impl AsRef<[u8]>) {
        put_short(table, name.as_ref());
        self.put(table);
    }

    fn is_valid(self, depth: usize) -> bool {
        let mut fields = Fields(self.bytes);
        while matches!(self.tag, b'A' | b'F') && !fields.0.is_empty() {
            let is_valid = depth < NESTING_MAX
                && (self.tag == b'A' || fields.short().is_some())
                && Self::read(&mut fields).is_some_and(|value| value.is_valid(depth + 1));
            if !is_valid {
                return false;
            }
        }
        true
    }

    pub(crate) fn integer(self) -> Option<i64> {
        let sign = match self.tag {
            b'b' | b's' | b'U' | b'I' | b'l' | b'L' => -i64::from(self.bytes.first()? >> 7),
            b'B' | b'u' | b'i' | b'T' => 0,
            _ => return None,
        };
        Some(self.bytes.iter().fold(sign, |number, byte| number << 8 | i64::from(*byte)))
    }

    pub(crate) fn boolean(self) -> Option<bool> {
        (self.tag == b't').then(|| self.bytes != [0])
    }

    pub(crate) fn text(self) -> Option<&'a str> {
        matches!(self.tag, b'S' | b'x').then(|| str::from_utf8(self.bytes).ok())?
    }

    /// Empty unless the value is a table.
    pub(crate) fn table(self) -> Table<'a> {
        Table(if self.tag == b'F' { self.bytes } else { &[] })
    }

    /// Empty unless the value is an array.
    pub(crate) fn items(self) -> impl Iterator<Item = Self> {
        let mut fields = Fields(if self.tag == b'A' { self.bytes } else { &[] });
        std::iter::from_fn(move || Self::read(&mut fields))
    }

    /// Equality that disregards the width of integers, and the difference between strings and byte arrays.
    pub(crate) fn is_equivalent(self, other: Value<'_>) -> bool {
        match (self.tag, other.tag) {
            (b'S' | b'x', b'S' | b'x') => self.bytes == other.bytes,
            _ => self == other || self.integer().is_some_and(|number| other.integer() == Some(number)),
        }
    }

    /// The form for other protocols: the bytes of a string, nothing for void, and JSON for the rest.
    pub(crate) fn untyped(self) -> Option<Cow<'a, [u8]>> {
        match self.tag {
            b'V' => None,
            b'S' | b'x' => Some(self.bytes.into()),
            _ => Some(self.json(0).unwrap_or_default().to_string().into_bytes().into()),
        }
    }

    /// Appends a JSON value to an array. `None` if a name exceeds 255 bytes.
    fn put_json(json: &Json, out: &mut Vec<u8>) -> Option<()> {
        let (tag, bytes) = match json {
            Json::Null => (b'V', Vec::new()),
            Json::Bool(value) => (b't', vec![u8::from(*value)]),
            Json::Number(number) => match number.as_i64() {
                Some(integer) => (b'l', integer.to_be_bytes().into()),
                None => (b'd', number.as_f64()?.to_be_bytes().into()),
            },
            Json::String(text) => (b'S', text.as_bytes().into()),
            Json::Array(items) => {
                let mut array = Vec::new();
                items.iter().try_for_each(|item| Self::put_json(item, &mut array))?;
                (b'A', array)
            }
            Json::Object(_) => (b'F', Arguments::from_json(json)?.0),
        };
        Value { tag, bytes: &bytes }.put(out);
        Some(())
    }

    fn json(self, depth: usize) -> Option<Json> {
        let mut fields = Fields(self.bytes);
        let nested = |value: Self| value.json(depth + 1);
        Some(match self.tag {
            _ if depth > NESTING_MAX => return None,
            b't' => self.boolean().into(),
            b'f' => f32::from_bits(fields.u32()?).into(),
            b'd' => f64::from_bits(fields.u64()?).into(),
            b'D' => {
                let divisor = 10_f64.powi(fields.u8()?.into());
                (f64::from(fields.u32()?.cast_signed()) / divisor).into()
            }
            b'S' | b'x' => String::from_utf8_lossy(self.bytes).into(),
            b'A' => self.items().map(nested).collect(),
            b'F' => {
                self.table().iter().map(|(name, it)| (String::from_utf8_lossy(name), nested(it))).collect()
            }
            _ => self.integer().into(),
        })
    }
}

/// The fields of a table, without its length prefix. Iteration stops at a malformed field.
#[derive(Clone, Copy, Default)]
pub(crate) struct Table<'a>(pub(crate) &'a [u8]);

impl<'a> Table<'a> {
    pub(crate) fn is_valid(self) -> bool {
        Value { tag: b'F', bytes: self.0 }.is_valid(0)
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = (&'a [u8], Value<'a>)> {
        let mut fields = Fields(self.0);
        std::iter::from_fn(move || Some((fields.short()?, Value::read(&mut fields)?)))
    }

    pub(crate) fn get(self, name: impl AsRef<[u8]>) -> Option<Value<'a>> {
        self.iter().find_map(|(other, value)| (other == name.as_ref()).then_some(value))
    }

    pub(crate) fn text(self, name: &str) -> Option<&'a str> {
        self.get(name)?.text()
    }

    pub(crate) fn to_json(self) -> Json {
        Value { tag: b'F', bytes: self.0 }.json(0).unwrap_or_default()
    }

    /// A copy that lacks the named fields.
    pub(crate) fn without(self, names: &[&str]) -> Vec<u8> {
        let mut copy = Vec::with_capacity(self.0.len());
        let kept = self.iter().filter(|(name, _)| !names.iter().any(|other| other.as_bytes() == *name));
        kept.for_each(|(name, value)| value.put_named(&mut copy, name));
        copy
    }
}

/// The arguments of a method, sorted by name. In JSON they are the encoded table in base64.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct Arguments(pub(crate) Vec<u8>);

impl Arguments {
    pub(crate) fn new(table: &FieldTable) -> Option<Self> {
        let encoded: Vec<u8> = gen_field_table(table)(Vec::new().into()).ok()?.write;
        Fields(&encoded).long().map(|fields| Self(fields.to_vec()))
    }

    /// Takes an object. RabbitMQ writes an empty one as `[]`.
    pub(crate) fn from_json(json: &Json) -> Option<Self> {
        if json.is_null() || json.as_array().is_some_and(Vec::is_empty) {
            return Some(Self::default());
        }
        let mut table = Vec::new();
        for (name, value) in json.as_object()?.iter().collect::<BTreeMap<_, _>>() {
            put_short(&mut table, Some(name.as_bytes()).filter(|it| it.len() <= u8::MAX.into())?);
            Value::put_json(value, &mut table)?;
        }
        Table(&table).is_valid().then_some(Self(table))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn table(&self) -> Table<'_> {
        Table(&self.0)
    }

    pub(crate) fn to_text(&self) -> BTreeMap<String, String> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        self.table()
            .iter()
            .map(|(name, value)| (text(name), text(&value.untyped().unwrap_or_default())))
            .collect()
    }
}

impl From<Arguments> for String {
    fn from(arguments: Arguments) -> Self {
        BASE64_STANDARD.encode(arguments.0)
    }
}

impl TryFrom<String> for Arguments {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        BASE64_STANDARD.decode(text).map(Self)
    }
}
