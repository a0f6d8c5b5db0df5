//! Reads the values of AMQP 1.0. Compound values stay encoded until they are iterated.

use super::descriptor;
use crate::wire::Fields;

const NESTING_MAX: usize = 32;
/// The most elements of an array beyond its bytes. Elements such as `true` have no bytes, so a short array could
/// otherwise take seconds to iterate.
const EMPTY_ELEMENTS_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) enum Value<'a> {
    #[default]
    Null,
    Bool(bool),
    UByte(u8),
    UShort(u16),
    UInt(u32),
    ULong(u64),
    Byte(i8),
    Short(i16),
    Int(i32),
    Long(i64),
    Float(f32),
    Double(f64),
    /// Milliseconds since 1970.
    Timestamp(i64),
    Uuid(&'a [u8]),
    Binary(&'a [u8]),
    String(&'a str),
    Symbol(&'a str),
    List(Items<'a>),
    /// Keys and values in turn.
    Map(Items<'a>),
    /// Its bytes start with the constructor of its elements.
    Array(Items<'a>),
    /// All its bytes, from the marker before the descriptor on.
    Described(&'a [u8]),
    /// A character or a decimal, with its format code.
    Other(u8, &'a [u8]),
}

/// The encoded items of a compound value. Iteration stops at a malformed one.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) struct Items<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) count: u32,
}

/// Reads descriptors up to the format code, and returns that. `code` is the first byte.
fn skip_descriptors(mut code: u8, fields: &mut Fields<'_>) -> Option<u8> {
    for _ in 0..NESTING_MAX {
        if code != 0 {
            return Some(code);
        }
        let descriptor = Value::read_primitive(fields.u8()?, fields)?;
        matches!(descriptor, Value::ULong(_) | Value::Symbol(_) | Value::String(_)).then_some(())?;
        code = fields.u8()?;
    }
    None
}

impl<'a> Value<'a> {
    /// Does not look inside compound values.
    pub(crate) fn read(fields: &mut Fields<'a>) -> Option<Self> {
        let start = fields.0;
        match fields.u8()? {
            0 => {
                Self::read_primitive(skip_descriptors(0, fields)?, fields)?;
                Some(Self::Described(&start[..start.len() - fields.0.len()]))
            }
            code => Self::read_primitive(code, fields),
        }
    }

    fn read_primitive(code: u8, fields: &mut Fields<'a>) -> Option<Self> {
        let is_wide = code & 0x10 != 0;
        let sized = |fields: &mut Fields<'a>| if is_wide { fields.long() } else { fields.short() };
        let items = |fields: &mut Fields<'a>| {
            let mut inner = Fields(sized(fields)?);
            let count = if is_wide { inner.u32()? } else { inner.u8()?.into() };
            Some(Items { bytes: inner.0, count })
        };
        Some(match code {
            0x40 => Self::Null,
            0x41 | 0x42 => Self::Bool(code == 0x41),
            0x43 => Self::UInt(0),
            0x44 => Self::ULong(0),
            0x45 => Self::List(Items::default()),
            0x50 => Self::UByte(fields.u8()?),
            0x51 => Self::Byte(fields.u8()?.cast_signed()),
            0x52 => Self::UInt(fields.u8()?.into()),
            0x53 => Self::ULong(fields.u8()?.into()),
            0x54 => Self::Int(fields.u8()?.cast_signed().into()),
            0x55 => Self::Long(fields.u8()?.cast_signed().into()),
            0x56 => Self::Bool(fields.u8()? != 0),
            0x60 => Self::UShort(fields.u16()?),
            0x61 => Self::Short(fields.u16()?.cast_signed()),
            0x70 => Self::UInt(fields.u32()?),
            0x71 => Self::Int(fields.u32()?.cast_signed()),
            0x72 => Self::Float(f32::from_bits(fields.u32()?)),
            0x73 | 0x74 => Self::Other(code, fields.take(4)?),
            0x80 => Self::ULong(fields.u64()?),
            0x81 => Self::Long(fields.u64()?.cast_signed()),
            0x82 => Self::Double(f64::from_bits(fields.u64()?)),
            0x83 => Self::Timestamp(fields.u64()?.cast_signed()),
            0x84 => Self::Other(code, fields.take(8)?),
            0x94 => Self::Other(code, fields.take(16)?),
            0x98 => Self::Uuid(fields.take(16)?),
            0xa0 | 0xb0 => Self::Binary(sized(fields)?),
            0xa1 | 0xb1 => Self::String(str::from_utf8(sized(fields)?).ok()?),
            0xa3 | 0xb3 => Self::Symbol(str::from_utf8(sized(fields)?).ok()?),
            0xc0 | 0xd0 => Self::List(items(fields)?),
            0xc1 | 0xd1 => Self::Map(items(fields).filter(|it| it.count % 2 == 0)?),
            0xe0 | 0xf0 => Self::Array(
                items(fields).filter(|it| it.count as usize <= it.bytes.len() + EMPTY_ELEMENTS_MAX)?,
            ),
            _ => return None,
        })
    }

    /// Reads a value, and checks all that it contains.
    pub(crate) fn read_valid(fields: &mut Fields<'a>) -> Option<Self> {
        Self::read(fields).filter(|value| value.is_valid(0))
    }

    fn is_valid(self, depth: usize) -> bool {
        match self {
            Self::Described(_) => {
                depth < NESTING_MAX && self.parts().is_some_and(|(_, value)| value.is_valid(depth + 1))
            }
            Self::List(items) | Self::Map(items) | Self::Array(items) => {
                let mut elements = self.elements();
                let valid = elements.by_ref().take_while(|it| depth < NESTING_MAX && it.is_valid(depth + 1));
                valid.count() == items.count as usize && elements.fields.0.is_empty()
            }
            _ => true,
        }
    }

    /// The items of a list, a map or an array. Any other value has none.
    pub(crate) fn elements(self) -> Elements<'a> {
        match self {
            Self::List(items) | Self::Map(items) => {
                Elements { fields: Fields(items.bytes), left: items.count, code: None }
            }
            Self::Array(items) => {
                let mut fields = Fields(items.bytes);
                let code = fields.u8().and_then(|first| skip_descriptors(first, &mut fields));
                Elements { fields, left: code.map_or(0, |_| items.count), code }
            }
            _ => Elements { fields: Fields(&[]), left: 0, code: None },
        }
    }

    /// The keys and values of a map.
    pub(crate) fn entries(self) -> impl Iterator<Item = (Self, Self)> {
        let mut elements = if matches!(self, Self::Map(_)) { self } else { Self::Null }.elements();
        std::iter::from_fn(move || elements.next().zip(elements.next()))
    }

    /// The value of a map for a string or a symbol, or null.
    pub(crate) fn get(self, key: &str) -> Self {
        self.entries().find(|(other, _)| other.text() == Some(key)).map_or(Self::Null, |(_, value)| value)
    }

    /// The first fields of a list. Missing ones are null.
    pub(crate) fn fields<const N: usize>(self) -> [Self; N] {
        let mut elements = self.elements();
        std::array::from_fn(|_| elements.next().unwrap_or_default())
    }

    /// Whether a field that may have one symbol or several has this one.
    pub(crate) fn has_symbol(self, symbol: &str) -> bool {
        self.elements().chain([self]).any(|it| it == Value::Symbol(symbol))
    }

    /// The descriptor and the value of a described one.
    pub(crate) fn parts(self) -> Option<(Self, Self)> {
        let Self::Described([_, bytes @ ..]) = self else { return None };
        let mut fields = Fields(bytes);
        Self::read(&mut fields).zip(Self::read(&mut fields))
    }

    /// Like [`Self::parts`], with the descriptor's code.
    pub(crate) fn described(self) -> Option<(u64, Self)> {
        match self.parts()? {
            (Self::ULong(code), value) => Some((code, value)),
            (name, value) => Some((descriptor::of_name(name.text()?)?, value)),
        }
    }

    pub(crate) fn is_true(self) -> bool {
        matches!(self, Self::Bool(true))
    }

    /// A string or a symbol.
    pub(crate) fn text(self) -> Option<&'a str> {
        if let Self::String(text) | Self::Symbol(text) = self { Some(text) } else { None }
    }

    /// A binary, a string or a symbol.
    pub(crate) fn bytes(self) -> Option<&'a [u8]> {
        if let Self::Binary(bytes) = self { Some(bytes) } else { self.text().map(str::as_bytes) }
    }

    /// An integer of any width that fits into `T`.
    pub(crate) fn integer<T: TryFrom<i128>>(self) -> Option<T> {
        let wide: i128 = match self {
            Self::UByte(number) => number.into(),
            Self::UShort(number) => number.into(),
            Self::UInt(number) => number.into(),
            Self::ULong(number) => number.into(),
            Self::Byte(number) => number.into(),
            Self::Short(number) => number.into(),
            Self::Int(number) => number.into(),
            Self::Long(number) => number.into(),
            _ => return None,
        };
        wide.try_into().ok()
    }
}

pub(crate) struct Elements<'a> {
    fields: Fields<'a>,
    left: u32,
    /// The format code of all elements of an array.
    code: Option<u8>,
}

impl<'a> Iterator for Elements<'a> {
    type Item = Value<'a>;

    fn next(&mut self) -> Option<Value<'a>> {
        self.left = self.left.checked_sub(1)?;
        match self.code {
            Some(code) => Value::read_primitive(code, &mut self.fields),
            None => Value::read(&mut self.fields),
        }
    }
}
