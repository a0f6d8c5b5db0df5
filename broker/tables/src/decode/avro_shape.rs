//! The columns of an Avro definition.

use crate::shape::{Counter, DEPTH_MAX, Field, Kind, PRECISION_MAX, Shape};
use geminga_proto_avro::{AvroTypes, branch_name, items};
use iceberg::spec::PrimitiveType;
use serde_json::Value;
use std::collections::HashMap;
use std::rc::Rc;

/// A decimal with more digits keeps its bytes.
const TEXT_PRECISION_MAX: u64 = 1000;
/// About how much more memory parsed JSON takes than its text.
const PARSED_FACTOR: usize = 16;

pub struct Encoding {
    /// Set for a union that has one branch besides `null`.
    pub optional: Option<Optional>,
    pub wire: Wire,
}

/// The numbers of the two branches.
pub struct Optional {
    pub null: Option<usize>,
    pub value: usize,
}

pub enum Wire {
    Null,
    Boolean,
    /// The column gets the number times this factor.
    Integer(i64),
    Float,
    Double,
    String,
    /// With a size, a `fixed`.
    Bytes(Option<usize>),
    Decimal {
        size: Option<usize>,
        precision: u32,
        scale: u32,
    },
    Enum(Rc<[String]>),
    /// A record, array or map.
    Nested,
    /// A struct with a field for each branch but `null`, which has this number.
    Union(Option<usize>),
    /// A value of this type, as JSON text.
    Json(Value),
}

pub fn parse(text: &str) -> Result<(AvroTypes, Shape<Encoding>), String> {
    let types = AvroTypes::new(vec![serde_json::from_str(text).map_err(|error| error.to_string())?]);
    let shape =
        Builder { types: &types, records: Vec::new(), enums: HashMap::new(), counter: Counter::default() }
            .shape(&types.root, 0)?;
    Ok((types, shape))
}

struct Builder<'a> {
    types: &'a AvroTypes,
    /// The names of the records around the current type.
    records: Vec<&'a Value>,
    /// The symbols of each enum, by its name. Its uses share them.
    enums: HashMap<&'a Value, Rc<[String]>>,
    counter: Counter,
}

fn plain(wire: Wire, kind: Kind<Encoding>) -> Shape<Encoding> {
    Shape { encoding: Encoding { optional: None, wire }, kind }
}

fn strings(list: &Value) -> Vec<String> {
    items(list).iter().map(|it| it.as_str().unwrap_or_default().to_owned()).collect()
}

/// Times of day stay numbers, because Spark cannot load a table that has one. So do nanoseconds, which format 2 lacks.
fn simple(name: &str, definition: &Value) -> Result<(Wire, PrimitiveType), String> {
    use PrimitiveType as P;
    let size = definition["size"].as_u64().filter(|_| name == "fixed").map(|size| size as usize);
    let precision = definition["precision"].as_u64().unwrap_or(0);
    let scale = definition["scale"].as_u64().unwrap_or(0);
    Ok(match (name, definition["logicalType"].as_str().unwrap_or_default()) {
        ("null", _) => (Wire::Null, P::String),
        ("boolean", _) => (Wire::Boolean, P::Boolean),
        ("int", "date") => (Wire::Integer(1), P::Date),
        ("int", _) => (Wire::Integer(1), P::Int),
        ("long", "timestamp-millis") => (Wire::Integer(1000), P::Timestamptz),
        ("long", "timestamp-micros") => (Wire::Integer(1), P::Timestamptz),
        ("long", "local-timestamp-millis") => (Wire::Integer(1000), P::Timestamp),
        ("long", "local-timestamp-micros") => (Wire::Integer(1), P::Timestamp),
        ("long", _) => (Wire::Integer(1), P::Long),
        ("float", _) => (Wire::Float, P::Float),
        ("double", _) => (Wire::Double, P::Double),
        ("string", _) => (Wire::String, P::String),
        ("bytes" | "fixed", "decimal")
            if (1..=TEXT_PRECISION_MAX).contains(&precision) && scale <= precision =>
        {
            let precision = precision as u32;
            let scale = scale as u32;
            let kind = if precision > PRECISION_MAX { P::String } else { P::Decimal { precision, scale } };
            (Wire::Decimal { size, precision, scale }, kind)
        }
        ("bytes" | "fixed", _) => (Wire::Bytes(size), P::Binary),
        _ => return Err(format!("it has the unknown type {name}")),
    })
}

impl<'a> Builder<'a> {
    fn shape(&mut self, kind: &'a Value, depth: usize) -> Result<Shape<Encoding>, String> {
        self.counter.add()?;
        let (name, definition) = self.types.describe(kind);
        Ok(match name {
            "record" | "array" | "map" | "union" if depth >= DEPTH_MAX => self.as_json(kind)?,
            "record" if self.records.contains(&kind) || items(&definition["fields"]).is_empty() => {
                self.as_json(kind)?
            }
            "record" => {
                self.records.push(kind);
                let fields = items(&definition["fields"]).iter().map(|field| self.field(field, depth + 1));
                let fields = fields.collect::<Result<_, _>>()?;
                self.records.pop();
                plain(Wire::Nested, Kind::Struct(fields))
            }
            "array" => {
                plain(Wire::Nested, Kind::List(Box::new(self.shape(&definition["items"], depth + 1)?)))
            }
            "map" => {
                let key = plain(Wire::String, Kind::Primitive(PrimitiveType::String));
                plain(Wire::Nested, Kind::Map(Box::new([key, self.shape(&definition["values"], depth + 1)?])))
            }
            "union" => self.union(items(definition), depth)?,
            "enum" => {
                let symbols =
                    self.enums.entry(kind).or_insert_with(|| strings(&definition["symbols"]).into());
                plain(Wire::Enum(symbols.clone()), Kind::Primitive(PrimitiveType::String))
            }
            _ => simple(name, definition).map(|(wire, kind)| plain(wire, Kind::Primitive(kind)))?,
        })
    }

    fn as_json(&mut self, kind: &Value) -> Result<Shape<Encoding>, String> {
        self.counter.add_bytes(PARSED_FACTOR * kind.to_string().len())?;
        Ok(plain(Wire::Json(kind.clone()), Kind::Primitive(PrimitiveType::String)))
    }

    fn field(&mut self, field: &'a Value, depth: usize) -> Result<Field<Encoding>, String> {
        let name = field["name"].as_str().unwrap_or_default();
        let aliases = strings(&field["aliases"]);
        aliases.iter().map(String::as_str).chain([name]).try_for_each(|it| self.counter.add_name(it))?;
        Ok(Field { aliases, ..Field::new(name, self.shape(&field["type"], depth)?) })
    }

    fn union(&mut self, branches: &'a [Value], depth: usize) -> Result<Shape<Encoding>, String> {
        if branches.is_empty() || branches.iter().any(Value::is_array) {
            return Err("it has an empty or nested union".to_owned());
        }
        let null = branches.iter().position(|it| branch_name(it) == "null").filter(|_| branches.len() > 1);
        let others: Vec<_> = branches.iter().enumerate().filter(|(nth, _)| Some(*nth) != null).collect();
        if let [(value, only)] = others[..] {
            let mut shape = self.shape(only, depth)?;
            shape.encoding.optional = Some(Optional { null, value });
            return Ok(shape);
        }
        let short = |branch| branch_name(branch).rsplit('.').next().unwrap_or_default();
        let mut fields = Vec::new();
        for (_, branch) in &others {
            let shape = self.shape(branch, depth + 1)?;
            self.counter.add_name(branch_name(branch))?;
            let is_ambiguous =
                others.iter().filter(|(_, other)| short(other) == short(branch)).nth(1).is_some();
            fields.push(Field::new(if is_ambiguous { branch_name(branch) } else { short(branch) }, shape));
        }
        Ok(plain(Wire::Union(null), Kind::Struct(fields)))
    }
}
