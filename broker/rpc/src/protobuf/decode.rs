//! The deserializer.

use bytes::Buf as _;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde::de::value::{Error, U32Deserializer};
use serde::de::{self, Deserialize, DeserializeSeed, Deserializer, Error as _, Visitor};

type Result<T> = std::result::Result<T, Error>;
type Name = &'static str;
type Names = &'static [Name];

/// Reads the field `tag`, and advances `input` past it. `None` if it is missing or malformed.
pub(crate) fn decode<'de, T: Deserialize<'de>>(tag: u32, input: &mut &'de [u8]) -> Option<T> {
    let mut field = Field::new(input, tag);
    let value = field.next_single(std::marker::PhantomData).ok()?;
    *input = field.input;
    value
}

/// A position in a message, at or before the field `tag`.
struct Field<'de> {
    input: &'de [u8],
    tag: u32,
    /// The field occurs exactly once.
    is_single: bool,
    /// In a map, the entry whose key has been read.
    entry: &'de [u8],
}

impl<'de> Field<'de> {
    fn new(input: &'de [u8], tag: u32) -> Self {
        Self { input, tag, is_single: true, entry: &[] }
    }

    fn next_tag(&self) -> Result<u32> {
        Ok(decode_key(&mut { self.input }).map_err(Error::custom)?.0)
    }

    /// Takes any field, which has a number or bytes.
    fn advance(&mut self) -> Option<(WireType, u64, &'de [u8])> {
        let kind = decode_key(&mut self.input).ok()?.1;
        let input = &mut self.input;
        let number = match kind {
            WireType::Varint | WireType::LengthDelimited => decode_varint(input).ok()?,
            WireType::SixtyFourBit => input.try_get_u64_le().ok()?,
            _ => return None,
        };
        let length = if kind == WireType::LengthDelimited { number.try_into().ok()? } else { 0 };
        Some((kind, number, input.split_off(..length)?))
    }

    fn is_present(&mut self) -> Result<bool> {
        while !self.input.is_empty() {
            match self.next_tag()? {
                tag if tag >= self.tag => return Ok(tag == self.tag),
                _ => self.advance().ok_or_else(|| Error::custom("malformed field"))?,
            };
        }
        Ok(false)
    }

    fn take(&mut self, kind: WireType) -> Result<(u64, &'de [u8])> {
        if !self.is_present()? {
            return Ok((0, &[]));
        }
        let field = self.advance().filter(|it| it.0 == kind);
        field.map(|it| (it.1, it.2)).ok_or_else(|| Error::custom("malformed field"))
    }

    fn varint(&mut self) -> Result<u64> {
        Ok(self.take(WireType::Varint)?.0)
    }

    fn bytes(&mut self) -> Result<&'de [u8]> {
        Ok(self.take(WireType::LengthDelimited)?.1)
    }

    fn repeatable<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let was_single = std::mem::replace(&mut self.is_single, true);
        if was_single { read(&mut Self::new(self.bytes()?, 1)) } else { read(self) }
    }

    fn next_single<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.is_present()?.then(|| seed.deserialize(self)).transpose()
    }
}

/// Defines methods that take a visitor and are one expression.
macro_rules! visitor_methods {
    ($it:ident, $visitor:ident: $($($name:ident($($unused:ty),*))|+ = $body:expr;)*) => {$($(
        fn $name<V: Visitor<'de>>($it, $(_: $unused,)* $visitor: V) -> Result<V::Value> { $body }
    )+)*};
}

impl<'de> Deserializer<'de> for &mut Field<'de> {
    type Error = Error;

    visitor_methods! { self, visitor:
        deserialize_any() | deserialize_identifier() | deserialize_ignored_any() =
            Err(Error::invalid_type(de::Unexpected::Other("a field without a type"), &visitor));
        deserialize_bool() = visitor.visit_bool(self.varint()? != 0);
        deserialize_u8() | deserialize_u16() | deserialize_u32() | deserialize_u64() =
            visitor.visit_u64(self.varint()?);
        deserialize_i8() | deserialize_i16() | deserialize_i32() | deserialize_i64() =
            visitor.visit_i64(self.varint().map(|it| (it >> 1) as i64 ^ -((it & 1) as i64))?);
        deserialize_f32() | deserialize_f64() = visitor.visit_f64(f64::from_bits(self.take(WireType::SixtyFourBit)?.0));
        deserialize_char() | deserialize_str() | deserialize_string() =
            visitor.visit_borrowed_str(str::from_utf8(self.bytes()?).map_err(Error::custom)?);
        deserialize_bytes() | deserialize_byte_buf() = visitor.visit_borrowed_bytes(self.bytes()?);
        deserialize_unit() | deserialize_unit_struct(Name) = self.bytes().and_then(|_| visitor.visit_unit());
        deserialize_newtype_struct(Name) = visitor.visit_newtype_struct(self);
        deserialize_option() =
            self.repeatable(|it| if it.is_present()? { visitor.visit_some(it) } else { visitor.visit_none() });
        deserialize_seq() = self.repeatable(|it| visitor.visit_seq(it));
        deserialize_map() = self.repeatable(|it| visitor.visit_map(it));
        deserialize_tuple(usize) | deserialize_tuple_struct(Name, usize) | deserialize_struct(Name, Names) =
            visitor.visit_seq(Members(Field::new(self.bytes()?, 0)));
        deserialize_enum(Name, Names) = visitor.visit_enum(&mut Field::new(self.bytes()?, 0));
    }
}

struct Members<'de>(Field<'de>);

impl<'de> de::SeqAccess<'de> for Members<'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.0.tag += 1;
        self.0.is_single = false;
        seed.deserialize(&mut self.0).map(Some)
    }
}

impl<'de> de::SeqAccess<'de> for Field<'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.next_single(seed)
    }
}

impl<'de> de::MapAccess<'de> for Field<'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if !self.is_present()? {
            return Ok(None);
        }
        self.entry = self.bytes()?;
        seed.deserialize(&mut Self::new(self.entry, 1)).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(&mut Self::new(self.entry, 2))
    }
}

impl<'de> de::EnumAccess<'de> for &mut Field<'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        self.tag = if self.input.is_empty() { 1 } else { self.next_tag()? };
        Ok((seed.deserialize(U32Deserializer::<Error>::new(self.tag - 1))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for &mut Field<'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        self.bytes().map(|_| ())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self)
    }

    visitor_methods! { self, visitor: tuple_variant(usize) | struct_variant(Names) = self.deserialize_tuple(0, visitor); }
}
