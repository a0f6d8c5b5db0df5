//! The frames of Remoting. Numbers are big-endian.
//!
//! | Bytes | Contents |
//! |---|---|
//! | 4 | the length of the rest |
//! | 1 | the header's form: 0 for JSON, 1 for binary |
//! | 3 | the header's length |
//! | | the header, then the body |
//!
//! A binary header has the code (2 bytes), language (1), version (2), request id (4) and flags (4). The remark and the
//! fields follow, each after its length (4). A field is a name and a value, after their lengths (2 and 4).

use super::error::{Refusal, ResponseCode, Result};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, Visitor};
use serde::{Deserialize, Serialize};
use std::fmt::{self, Display, Write as _};
use std::str::FromStr;

/// Has room for 32 KiB of properties, even if JSON escapes every byte.
pub(crate) const HEADER_BYTES_MAX: usize = 256 << 10;
const FIELDS_MAX: usize = 256;
/// The number of RocketMQ 5.5.0. Clients choose their requests by it.
pub(crate) const VERSION: i16 = 513;
const RESPONSE: i32 = 1;
const ONE_WAY: i32 = 2;

/// Why a connection must be closed.
#[derive(PartialEq, Debug)]
pub(crate) struct Malformed(pub(crate) &'static str);

/// The named values of a header, in one buffer.
#[derive(Clone, Default, PartialEq, Debug)]
pub(crate) struct Fields {
    text: String,
    /// The start of each name, the start of its value, the end of that, and the name's [`tag`].
    bounds: Vec<[u32; 4]>,
}

/// Tells most names apart in one comparison.
fn tag(name: &[u8]) -> u32 {
    (name.len() as u32) << 8 | u32::from(name.first().copied().unwrap_or(0))
}

impl Fields {
    /// Adds the field that ends with the text.
    fn end_field(&mut self, name: usize, value: usize) {
        let tag = tag(&self.text.as_bytes()[name..value]);
        self.bounds.push([name as u32, value as u32, self.text.len() as u32, tag]);
    }

    fn field(&self, &[name, value, end, _]: &[u32; 4]) -> (&str, &str) {
        (&self.text[name as usize..value as usize], &self.text[value as usize..end as usize])
    }

    fn with_capacity(bytes: usize) -> Self {
        Self { text: String::with_capacity(bytes), bounds: Vec::with_capacity(16) }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.bounds.iter().map(|it| self.field(it))
    }

    /// Empty if the field is missing.
    pub(crate) fn get(&self, name: &str) -> &str {
        let tag = tag(name.as_bytes());
        let is_named = |it: &&[u32; 4]| it[3] == tag && (name.len() == 1 || self.field(it).0 == name);
        self.bounds.iter().find(is_named).map_or("", |it| &self.text[it[1] as usize..it[2] as usize])
    }

    pub(super) fn optional<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        let invalid =
            |_| ResponseCode::InvalidParameter.with(format!("the field {name} has an invalid value"));
        Some(self.get(name)).filter(|it| !it.is_empty()).map(|it| it.parse().map_err(invalid)).transpose()
    }

    pub(super) fn required<T: FromStr>(&self, name: &str) -> Result<T> {
        self.optional(name)?
            .ok_or_else(|| ResponseCode::InvalidParameter.with(format!("the field {name} is missing")))
    }

    pub(crate) fn put(&mut self, name: &str, value: impl Display) {
        let start = self.text.len();
        self.text.push_str(name);
        let _never_fails = write!(self.text, "{value}");
        self.end_field(start, start + name.len());
    }
}

/// Appends a JSON value as text, and returns whether it is not null. Some clients send numbers and booleans.
struct Append<'a>(&'a mut String);

impl<'de> DeserializeSeed<'de> for Append<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> std::result::Result<bool, D::Error> {
        input.deserialize_any(self)
    }
}

impl Visitor<'_> for Append<'_> {
    type Value = bool;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a string, an integer or a boolean")
    }

    fn visit_str<E>(self, value: &str) -> std::result::Result<bool, E> {
        self.0.push_str(value);
        Ok(true)
    }

    fn visit_i64<E>(self, value: i64) -> std::result::Result<bool, E> {
        Ok(write!(self.0, "{value}").is_ok())
    }

    fn visit_u64<E>(self, value: u64) -> std::result::Result<bool, E> {
        Ok(write!(self.0, "{value}").is_ok())
    }

    fn visit_bool<E>(self, value: bool) -> std::result::Result<bool, E> {
        Ok(write!(self.0, "{value}").is_ok())
    }

    fn visit_unit<E>(self) -> std::result::Result<bool, E> {
        Ok(false)
    }
}

impl<'de> Visitor<'de> for Fields {
    type Value = Self;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> std::result::Result<Self, A::Error> {
        while self.bounds.len() <= FIELDS_MAX {
            let name = self.text.len();
            if map.next_key_seed(Append(&mut self.text))?.is_none() {
                return Ok(self);
            }
            let value = self.text.len();
            if map.next_value_seed(Append(&mut self.text))? {
                self.end_field(name, value);
            } else {
                self.text.truncate(name);
            }
        }
        Err(de::Error::custom("too many fields"))
    }
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(input: D) -> std::result::Result<Self, D::Error> {
        input.deserialize_map(Self::with_capacity(384))
    }
}

impl Serialize for Fields {
    fn serialize<S: serde::Serializer>(&self, out: S) -> std::result::Result<S::Ok, S::Error> {
        out.collect_map(self.iter())
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct JsonHeader {
    code: Option<i16>,
    opaque: i32,
    flag: i32,
    version: i32,
    remark: Option<String>,
    ext_fields: Option<Fields>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SentHeader<'a> {
    code: i32,
    ext_fields: &'a Fields,
    flag: i32,
    language: &'static str,
    opaque: i32,
    #[serde(skip_serializing_if = "str::is_empty")]
    remark: &'a str,
    version: i16,
}

/// A request or a response.
#[derive(Clone, Default, PartialEq, Debug)]
pub(crate) struct Command {
    pub(crate) code: i32,
    pub(crate) fields: Fields,
    pub(crate) remark: String,
    pub(crate) body: Bytes,
    /// The release of the client that has sent it.
    pub(crate) version: i32,
    id: i32,
    flags: i32,
    is_binary: bool,
}

/// The size of the first frame, once its start has arrived.
pub(crate) fn frame_size(input: &[u8], bytes_max: usize) -> std::result::Result<Option<usize>, Malformed> {
    let mut start = input;
    let Ok(length) = start.try_get_u32().map(|it| it as usize) else { return Ok(None) };
    if !(4..=bytes_max).contains(&length) {
        return Err(Malformed("the length of a frame is out of range"));
    }
    let Ok((form, header)) = start.try_get_u32().map(|it| (it >> 24, it as usize & 0xFF_FFFF)) else {
        return Ok(None);
    };
    if form > 1 || header > HEADER_BYTES_MAX.min(length - 4) {
        return Err(Malformed("the form or the length of a header is invalid"));
    }
    Ok(Some(4 + length))
}

/// Takes bytes that follow their length.
pub(super) fn take_sized<'a>(input: &mut &'a [u8], length_bytes: usize) -> Option<&'a [u8]> {
    let length = input.try_get_uint(length_bytes).ok()?;
    input.split_off(..length as usize)
}

fn binary_header(mut input: &[u8]) -> Option<Command> {
    let code = input.try_get_i16().ok()?.into();
    let _language = input.try_get_u8().ok()?;
    let version = input.try_get_i16().ok()?.into();
    let id = input.try_get_i32().ok()?;
    let flags = input.try_get_i32().ok()?;
    let remark = String::from_utf8_lossy(take_sized(&mut input, 4)?).into_owned();
    let mut rest = take_sized(&mut input, 4)?;
    let mut fields = Fields::with_capacity(rest.len());
    while !rest.is_empty() && fields.bounds.len() < FIELDS_MAX {
        fields.put(
            str::from_utf8(take_sized(&mut rest, 2)?).ok()?,
            str::from_utf8(take_sized(&mut rest, 4)?).ok()?,
        );
    }
    rest.is_empty().then_some(Command {
        code,
        fields,
        remark,
        id,
        flags,
        version,
        is_binary: true,
        body: Bytes::new(),
    })
}

fn json_header(input: &[u8]) -> Option<Command> {
    let JsonHeader { code, opaque: id, flag: flags, version, remark, ext_fields } =
        serde_json::from_str(str::from_utf8(input).ok()?).ok()?;
    let code = code?.into();
    let fields = ext_fields.unwrap_or_default();
    let remark = remark.unwrap_or_default();
    Some(Command { code, fields, remark, id, flags, version, ..Command::default() })
}

impl Command {
    /// Parses a frame whose size [`frame_size`] has returned.
    pub(crate) fn decode(mut frame: Bytes) -> std::result::Result<Self, Malformed> {
        let _length = frame.get_u32();
        let form = frame.get_u8();
        let header_bytes = frame.get_uint(3) as usize;
        let header = if form == 0 {
            json_header(&frame[..header_bytes])
        } else {
            binary_header(&frame[..header_bytes])
        };
        frame.advance(header_bytes);
        Ok(Self { body: frame, ..header.ok_or(Malformed("a header is malformed"))? })
    }

    pub(super) fn success() -> Self {
        Self { fields: Fields::with_capacity(192), ..Self::default() }
    }

    pub(super) fn with_json(body: &impl Serialize) -> Self {
        Self { body: serde_json::to_vec(body).unwrap_or_default().into(), ..Self::default() }
    }

    /// A request to a client that gets no response.
    pub(super) fn one_way(code: i32) -> Self {
        Self { code, flags: ONE_WAY, ..Self::default() }
    }

    pub(crate) fn with(mut self, name: &str, value: impl Display) -> Self {
        self.fields.put(name, value);
        self
    }

    pub(super) fn is_response(&self) -> bool {
        self.flags & RESPONSE != 0
    }

    pub(super) fn is_one_way(&self) -> bool {
        self.flags & ONE_WAY != 0
    }

    /// Makes the result of this request its response.
    pub(super) fn answer(&self, result: Result<Self>) -> Self {
        let response = result.unwrap_or_else(|Refusal(code, remark)| Self {
            code: code as i32,
            remark,
            ..Self::default()
        });
        Self { id: self.id, flags: RESPONSE, is_binary: self.is_binary, ..response }
    }

    /// Appends the frame without its body.
    pub(crate) fn encode_head(&self, out: &mut BytesMut) {
        let start = out.len();
        let Self { code, fields, remark, id, flags, .. } = self;
        out.put_u64(0);
        if self.is_binary {
            out.put_i16(*code as i16);
            out.put_u8(0);
            out.put_i16(VERSION);
            [*id, *flags, remark.len() as i32].into_iter().for_each(|it| out.put_i32(it));
            out.put_slice(remark.as_bytes());
            out.put_u32((6 * fields.bounds.len() + fields.text.len()) as u32);
            for (text, length_bytes) in fields.iter().flat_map(|(name, value)| [(name, 2), (value, 4)]) {
                out.put_uint(text.len() as u64, length_bytes);
                out.put_slice(text.as_bytes());
            }
        } else {
            let header = SentHeader {
                code: *code,
                ext_fields: fields,
                flag: *flags,
                language: "JAVA",
                opaque: *id,
                remark,
                version: VERSION,
            };
            let _never_fails = serde_json::to_writer(out.writer(), &header);
        }
        let header_bytes = out.len() - start - 8;
        let mut prefix = &mut out[start..];
        prefix.put_u32((4 + header_bytes + self.body.len()) as u32);
        prefix.put_u32(u32::from(self.is_binary) << 24 | header_bytes as u32);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    fn random_frame(rng: &mut Rng) -> (Command, Vec<u8>) {
        let pieces = ["a", "é", "\u{1}", "\u{2}", "\"", "\\", "7", " "];
        let mut text = || String::from_iter((0..rng.below(6)).map(|_| pieces[rng.below(8) as usize]));
        let mut command = Command { remark: text(), body: text().into(), ..Command::default() };
        (0..4).for_each(|_| command.fields.put(&text(), text()));
        let [code, id, flags] = [(); 3].map(|()| i32::from(rng.next_u64() as i16));
        let command =
            Command { code, id, flags, version: VERSION.into(), is_binary: rng.below(2) == 0, ..command };
        let mut frame = BytesMut::new();
        command.encode_head(&mut frame);
        frame.extend(&command.body);
        (command, frame.into())
    }

    #[test]
    fn both_forms_round_trip_and_corrupt_frames_do_not_panic() {
        let mut rng = Rng::seeded(58);
        for _ in 0..2000 {
            let (command, mut frame) = random_frame(&mut rng);
            assert_eq!(frame_size(&frame, 1000), Ok(Some(frame.len())));
            assert_eq!(Command::decode(frame.clone().into()), Ok(command));
            let at = rng.below(frame.len() as u64) as usize;
            frame[at] = rng.next_u64() as u8;
            crate::fuzz::run(&frame);
        }
    }

    #[test]
    fn a_frame_is_refused_by_its_first_bytes() {
        let starts: [&[u8]; 4] =
            [b"GET ", &[0, 0, 0, 3], &[0, 0, 0, 8, 2, 0, 0, 0], &[0, 0, 0, 8, 0, 0, 0, 5]];
        assert!(starts.iter().all(|start| frame_size(start, 1000).is_err()));
        assert_eq!(frame_size(&[0, 0, 0, 8, 0], 1000), Ok(None));
    }

    #[test]
    fn json_fields_may_be_numbers_booleans_or_null() {
        let command =
            json_header(br#"{"code":11,"extFields":{"a":-1,"b":null,"c":true},"remark":null}"#).unwrap();
        assert_eq!(Vec::from_iter(command.fields.iter()), [("a", "-1"), ("c", "true")]);
    }
}
