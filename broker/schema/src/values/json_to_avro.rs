//! Writes a JSON value in Avro's binary encoding.

use crate::error::excerpt;
use geminga_proto_avro::{AvroTypes, DEPTH_MAX, Style, branch_name, items, work_max};
use serde_json::{Map, Value};

pub(super) fn convert(types: &AvroTypes, json: &str, style: Style) -> Result<Vec<u8>, String> {
    let mut writer = Writer { types, out: Vec::new(), work_left: work_max(json.len()), depth: 0 };
    crate::json_size::check(json.as_bytes()).map_err(|limits| format!("it has {limits}"))?;
    writer.value(&types.root, &serde_json::from_str(json).map_err(excerpt)?, style).map_err(excerpt)?;
    Ok(writer.out)
}

struct Writer<'a> {
    types: &'a AvroTypes,
    out: Vec<u8>,
    /// Defaults and the branches of unions can make much work of little input.
    work_left: usize,
    depth: usize,
}

fn float(value: &Value) -> Option<f64> {
    value.as_f64().or_else(|| value.as_str()?.parse().ok().filter(|it: &f64| !it.is_finite()))
}

/// As in Avro's JSON encoding, each character is one byte.
fn bytes(value: &Value) -> Option<Vec<u8>> {
    value.as_str()?.chars().map(|it| it.try_into().ok()).collect()
}

impl Writer<'_> {
    fn long(&mut self, number: i64) {
        prost::encoding::encode_varint(((number << 1) ^ (number >> 63)) as u64, &mut self.out);
    }

    fn sized(&mut self, bytes: &[u8]) {
        self.long(bytes.len() as i64);
        self.out.extend(bytes);
    }

    fn value(&mut self, kind: &Value, value: &Value, style: Style) -> Result<(), String> {
        let work = self.work_left.checked_sub(1 + value.as_str().map_or(0, str::len));
        self.work_left = work.unwrap_or(0);
        if work.is_none() || self.depth == DEPTH_MAX {
            return Err("the value is too complex".to_owned());
        }
        self.depth += 1;
        let types = self.types;
        let written = match (types.describe(kind), value) {
            (("union", branches), _) => self.union(items(branches), value, style),
            (("record", record), Value::Object(members)) => {
                self.record(items(&record["fields"]), members, style)
            }
            (("array", array), Value::Array(values)) => self.block(values.len(), |this| {
                values.iter().try_for_each(|it| this.value(&array["items"], it, style))
            }),
            (("map", map), Value::Object(members)) => self.block(members.len(), |this| {
                members.iter().try_for_each(|(key, it)| {
                    this.sized(key.as_bytes());
                    this.value(&map["values"], it, style)
                })
            }),
            ((name, it), _) => {
                self.simple(name, it, value, style).ok_or_else(|| format!("expected {}", branch_name(kind)))
            }
        };
        self.depth -= 1;
        written
    }

    fn simple(&mut self, name: &str, definition: &Value, value: &Value, style: Style) -> Option<()> {
        match name {
            "null" => value.as_null()?,
            "boolean" => self.out.push(value.as_bool()?.into()),
            "int" => self.long(i32::try_from(value.as_i64()?).ok()?.into()),
            "long" => self.long(value.as_i64()?),
            "float" => self.out.extend((float(value)? as f32).to_le_bytes()),
            "double" => self.out.extend(float(value)?.to_le_bytes()),
            "string" if style == Style::Plain => self.sized(value.as_str()?.as_bytes()),
            "string" | "bytes" => self.sized(&bytes(value)?),
            "fixed" => self.out.extend(bytes(value).filter(|it| definition["size"] == it.len())?),
            "enum" => {
                let index = |symbol: &Value| items(&definition["symbols"]).iter().position(|it| it == symbol);
                let default = || index(&definition["default"]).filter(|_| style == Style::Exact);
                self.long(index(value).or_else(default)? as i64);
            }
            _ => return None,
        }
        Some(())
    }

    fn block(
        &mut self,
        count: usize,
        write: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        if count > 0 {
            self.long(count as i64);
        }
        write(self).map(|()| self.long(0))
    }

    fn record(&mut self, fields: &[Value], members: &Map<String, Value>, style: Style) -> Result<(), String> {
        let mut used = 0;
        for field in fields {
            let name = field["name"].as_str().unwrap_or_default();
            let kind = &field["type"];
            let aliased = || items(&field["aliases"]).iter().find_map(|it| members.get(it.as_str()?));
            let given = members.get(name).or_else(aliased);
            used += usize::from(given.is_some());
            let written = match (given, field.get("default")) {
                (Some(value), _) => self.value(kind, value, style),
                (None, Some(default)) => self.value(kind, default, Style::Plain),
                (None, None) => {
                    self.value(kind, &Value::Null, Style::Plain).map_err(|_| "it is missing".to_owned())
                }
            };
            written.map_err(|reason| format!("field '{}': {reason}", excerpt(name)))?;
        }
        let unknown = || members.keys().find(|key| fields.iter().all(|it| it["name"] != key.as_str()));
        match (used < members.len()).then(unknown).flatten() {
            Some(name) => Err(format!("the schema has no field '{}'", excerpt(name))),
            None => Ok(()),
        }
    }

    /// Takes the first branch that fits, or the one that an object with a single member names.
    fn union(&mut self, branches: &[Value], value: &Value, style: Style) -> Result<(), String> {
        let tagged = value.as_object().filter(|it| it.len() == 1).and_then(|it| it.iter().next());
        let named = tagged
            .and_then(|(name, inner)| Some((branches.iter().position(|it| branch_name(it) == name)?, inner)));
        // The reader may lack the writer's branch, but have a wider one.
        let promoted = tagged.filter(|_| style == Style::Exact).into_iter();
        let promoted = promoted.flat_map(|(_, inner)| (0..branches.len()).map(move |index| (index, inner)));
        let plain = (0..branches.len()).map(|index| (index, value));
        let start = self.out.len();
        let mut reason = "the union has no branch".to_owned();
        for (index, value) in named.into_iter().chain(plain).chain(promoted) {
            self.long(index as i64);
            match self.value(&branches[index], value, style) {
                Ok(()) => return Ok(()),
                Err(error) if self.work_left == 0 => return Err(error),
                Err(_) if branches[index] == "null" && branches.len() > 1 => {}
                Err(error) => reason = error,
            }
            self.out.truncate(start);
        }
        Err(reason)
    }
}
