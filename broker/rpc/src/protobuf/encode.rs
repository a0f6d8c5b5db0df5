//! The serializer.

use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use serde::de::value::Error;
use serde::ser::{self, Serialize};

type Result<T = ()> = std::result::Result<T, Error>;
type Name = &'static str;

/// Appends `value` as exactly one field.
pub(crate) fn encode(tag: u32, value: &impl Serialize, out: &mut Vec<u8>) {
    value.serialize(Field::new(out, tag, true)).expect("messages have only supported types");
}

pub(crate) fn put_bytes(tag: u32, bytes: &[u8], out: &mut Vec<u8>) {
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// Starts a nested message, and returns the offset of its contents.
fn begin(tag: u32, out: &mut Vec<u8>) -> usize {
    put_bytes(tag, &[], out);
    out.len()
}

/// Fills in the length of a nested message.
fn end(start: usize, out: &mut Vec<u8>) {
    let length = out.len() - start;
    let extra = encoded_len_varint(length as u64) - 1;
    if extra > 0 {
        out.resize(out.len() + extra, 0);
        out.copy_within(start..start + length, start + extra);
    }
    encode_varint(length as u64, &mut &mut out[start - 1..]);
}

struct Field<'a> {
    out: &'a mut Vec<u8>,
    tag: u32,
    /// The field must occur exactly once.
    is_single: bool,
    /// The offsets of the unfinished messages around the field, innermost first.
    open: [Option<usize>; 2],
}

impl<'a> Field<'a> {
    fn new(out: &'a mut Vec<u8>, tag: u32, is_single: bool) -> Self {
        Self { out, tag, is_single, open: [None; 2] }
    }

    /// Makes this field a message, and continues with its field `tag`.
    fn enter(self, tag: u32) -> Self {
        Self { open: [Some(begin(self.tag, self.out)), self.open[0]], tag, ..self }
    }

    fn repeatable(self) -> Self {
        if self.is_single { self.enter(1) } else { self }
    }

    fn element(&mut self, value: &(impl Serialize + ?Sized)) -> Result {
        value.serialize(Field::new(self.out, self.tag, true))
    }

    fn member(&mut self, value: &(impl Serialize + ?Sized)) -> Result {
        self.tag += 1;
        value.serialize(Field::new(self.out, self.tag - 1, false))
    }

    fn finish_with(mut self, value: &(impl Serialize + ?Sized)) -> Result {
        self.element(value).and_then(|()| self.finish())
    }

    fn finish(self) -> Result {
        self.open.into_iter().flatten().for_each(|start| end(start, self.out));
        Ok(())
    }
}

/// Defines the methods of `Serializer` that are one expression.
macro_rules! methods {
    ($it:ident: $($name:ident $(<$any:ident>)? ($($argument:tt)*) -> $ok:ty = $body:expr;)*) => {$(
        fn $name $(<$any: Serialize + ?Sized>)? ($it, $($argument)*) -> Result<$ok> { $body }
    )*};
}

impl ser::Serializer for Field<'_> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    methods! { self:
        serialize_bool(value: bool) -> () = self.serialize_u64(value.into());
        serialize_char(value: char) -> () = self.collect_str(&value);
        serialize_u8(value: u8) -> () = self.serialize_u64(value.into());
        serialize_u16(value: u16) -> () = self.serialize_u64(value.into());
        serialize_u32(value: u32) -> () = self.serialize_u64(value.into());
        serialize_u64(value: u64) -> () = { prost::encoding::uint64::encode(self.tag, &value, self.out); Ok(()) };
        serialize_i8(value: i8) -> () = self.serialize_i64(value.into());
        serialize_i16(value: i16) -> () = self.serialize_i64(value.into());
        serialize_i32(value: i32) -> () = self.serialize_i64(value.into());
        serialize_i64(value: i64) -> () = self.serialize_u64(((value << 1) ^ (value >> 63)) as u64);
        serialize_f32(value: f32) -> () = self.serialize_f64(value.into());
        serialize_f64(value: f64) -> () = { prost::encoding::double::encode(self.tag, &value, self.out); Ok(()) };
        serialize_str(value: &str) -> () = self.serialize_bytes(value.as_bytes());
        serialize_bytes(value: &[u8]) -> () = { put_bytes(self.tag, value, self.out); Ok(()) };
        serialize_none() -> () = self.repeatable().finish();
        serialize_some<T>(value: &T) -> () = self.repeatable().finish_with(value);
        serialize_unit() -> () = self.serialize_bytes(&[]);
        serialize_unit_struct(_: Name) -> () = self.serialize_unit();
        serialize_unit_variant(_: Name, nth: u32, _: Name) -> () = self.enter(nth + 1).finish_with(&());
        serialize_newtype_struct<T>(_: Name, value: &T) -> () = value.serialize(self);
        serialize_newtype_variant<T>(_: Name, nth: u32, _: Name, it: &T) -> () = self.enter(nth + 1).finish_with(it);
        serialize_seq(_: Option<usize>) -> Self = Ok(self.repeatable());
        serialize_map(_: Option<usize>) -> Self = Ok(self.repeatable());
        serialize_tuple(_: usize) -> Self = Ok(self.enter(1));
        serialize_tuple_struct(_: Name, _: usize) -> Self = Ok(self.enter(1));
        serialize_struct(_: Name, _: usize) -> Self = Ok(self.enter(1));
        serialize_tuple_variant(_: Name, nth: u32, _: Name, _: usize) -> Self = Ok(self.enter(nth + 1).enter(1));
        serialize_struct_variant(_: Name, nth: u32, _: Name, _: usize) -> Self = Ok(self.enter(nth + 1).enter(1));
    }
}

macro_rules! compounds {
    ($($kind:ident::$method:ident($($name:ty)?) = $write:ident;)*) => {$(
        impl ser::$kind for Field<'_> {
            type Ok = ();
            type Error = Error;
            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Result { self.$write(value) }
            $(fn skip_field(&mut self, _: $name) -> Result { self.member(&None::<()>) })?
            fn end(self) -> Result { self.finish() }
        }
    )*};
}

compounds! {
    SerializeSeq::serialize_element() = element;
    SerializeTuple::serialize_element() = member;
    SerializeTupleStruct::serialize_field() = member;
    SerializeTupleVariant::serialize_field() = member;
    SerializeStruct::serialize_field(Name) = member;
    SerializeStructVariant::serialize_field(Name) = member;
}

impl ser::SerializeMap for Field<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result {
        self.open[1] = Some(begin(self.tag, self.out));
        key.serialize(Field::new(self.out, 1, true))
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result {
        Field { open: [self.open[1].take(), None], ..Field::new(self.out, 2, true) }.finish_with(value)
    }

    fn end(self) -> Result {
        self.finish()
    }
}
