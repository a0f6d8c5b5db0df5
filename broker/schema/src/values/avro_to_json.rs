//! Reads Avro's binary encoding, and writes JSON with the fields in their order.

use super::avro_types::{AvroTypes, branch_name, items};
use super::{DEPTH_MAX, Style, work_max};
use serde_json::Value;
use std::fmt::Write as _;

/// `None` unless `input` is exactly one value of the type.
pub(super) fn convert(types: &AvroTypes, input: &[u8], style: Style) -> Option<String> {
    let mut reader = Reader { types, input, style, out: String::new(), out_max: work_max(input.len()) };
    reader.value(&types.root, 0)?;
    reader.input.is_empty().then_some(reader.out)
}

struct Reader<'a> {
    types: &'a AvroTypes,
    input: &'a [u8],
    style: Style,
    out: String,
    out_max: usize,
}

impl<'a> Reader<'a> {
    fn long(&mut self) -> Option<i64> {
        let zigzag = prost::encoding::decode_varint(&mut self.input).ok()?;
        Some((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }

    fn index(&mut self) -> Option<usize> {
        self.long()?.try_into().ok()
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.input.split_off(..length)
    }

    fn sized(&mut self) -> Option<&'a [u8]> {
        self.index().and_then(|length| self.take(length))
    }

    fn put(&mut self, value: impl Into<Value>) -> Option<()> {
        write!(self.out, "{}", value.into()).ok()
    }

    /// As in Avro's JSON encoding, each byte is one character.
    fn put_bytes(&mut self, bytes: &[u8]) -> Option<()> {
        self.put(bytes.iter().copied().map(char::from).collect::<String>())
    }

    /// JSON has no numbers for NaN and the infinities, so they are strings.
    fn put_float(&mut self, is_finite: bool, number: impl std::fmt::Debug) -> Option<()> {
        let quote = if is_finite { "" } else { "\"" };
        write!(self.out, "{quote}{number:?}{quote}").ok()
    }

    fn put_member(&mut self, name: &str, kind: &Value, depth: usize) -> Option<()> {
        self.put(name)?;
        self.out.push(':');
        self.value(kind, depth)
    }

    fn close(&mut self, bracket: char) -> Option<()> {
        if self.out.ends_with(',') {
            self.out.pop();
        }
        self.out.write_char(bracket).ok()
    }

    /// Reads the items of an array or a map.
    fn blocks(&mut self, item: &dyn Fn(&mut Self) -> Option<()>) -> Option<()> {
        loop {
            let count = match self.long()? {
                0 => return Some(()),
                // A negative count is followed by the size of the block.
                count @ ..0 => self.long().map(|_| count.unsigned_abs())?,
                count => count.unsigned_abs(),
            };
            for _ in 0..count {
                item(self)?;
                self.out.push(',');
            }
        }
    }

    fn value(&mut self, kind: &Value, depth: usize) -> Option<()> {
        let types = self.types;
        let depth = depth + 1;
        match types.describe(kind) {
            _ if depth > DEPTH_MAX || self.out.len() > self.out_max => None,
            ("null", _) => self.put(()),
            ("boolean", _) => self.take(1).filter(|it| it[0] < 2).and_then(|it| self.put(it[0] == 1)),
            ("int" | "long", _) => self.long().and_then(|it| self.put(it)),
            ("float", _) => {
                let number = f32::from_le_bytes(self.take(4)?.try_into().ok()?);
                self.put_float(number.is_finite(), number)
            }
            ("double", _) => {
                let number = f64::from_le_bytes(self.take(8)?.try_into().ok()?);
                self.put_float(number.is_finite(), number)
            }
            ("string", _) if self.style == Style::Plain => {
                self.sized().and_then(|it| self.put(str::from_utf8(it).ok()?))
            }
            ("string" | "bytes", _) => self.sized().and_then(|it| self.put_bytes(it)),
            ("fixed", it) => self.take(it["size"].as_u64()? as usize).and_then(|it| self.put_bytes(it)),
            ("enum", it) => items(&it["symbols"]).get(self.index()?).and_then(|it| self.put(it.as_str()?)),
            ("array", it) => {
                self.out.push('[');
                self.blocks(&|reader| reader.value(&it["items"], depth))?;
                self.close(']')
            }
            ("map", it) => {
                self.out.push('{');
                self.blocks(&|reader| {
                    let key = str::from_utf8(reader.sized()?).ok()?;
                    reader.put_member(key, &it["values"], depth)
                })?;
                self.close('}')
            }
            ("record", it) => {
                self.out.push('{');
                for field in items(&it["fields"]) {
                    self.put_member(field["name"].as_str()?, &field["type"], depth)?;
                    self.out.push(',');
                }
                self.close('}')
            }
            ("union", it) if self.style == Style::Plain => {
                items(it).get(self.index()?).and_then(|it| self.value(it, depth))
            }
            ("union", it) => {
                let branch = items(it).get(self.index()?)?;
                self.out.push('{');
                self.put_member(branch_name(branch), branch, depth)?;
                self.close('}')
            }
            _ => None,
        }
    }
}
