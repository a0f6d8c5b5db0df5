//! The columns of a Protobuf message.

use crate::shape::{Counter, DEPTH_MAX, Field, Kind, Shape, check_name};
use iceberg::spec::PrimitiveType;
use prost_reflect::{FieldDescriptor, Kind as Proto, MessageDescriptor};

/// The digits of an unsigned 64-bit number.
pub const UNSIGNED_PRECISION: u32 = 20;

pub struct Encoding {
    pub wire: Wire,
    /// For a field: whether it has its default value when it is absent.
    pub has_default: bool,
    /// For a field of a `oneof`: the numbers of the others.
    pub alternatives: Vec<u32>,
}

pub enum Wire {
    /// A number, string, bytes or enum.
    Scalar(Proto),
    Timestamp,
    /// A message, list or map.
    Nested,
    /// A message, as JSON text.
    Json(MessageDescriptor),
}

fn plain(wire: Wire, kind: Kind<Encoding>) -> Shape<Encoding> {
    Shape { encoding: Encoding { wire, has_default: false, alternatives: Vec::new() }, kind }
}

/// The fields are sorted by number.
pub fn fields(message: &MessageDescriptor) -> Result<Vec<Field<Encoding>>, String> {
    Builder::default().fields(message, 0)
}

#[derive(Default)]
struct Builder {
    /// The messages around the current field.
    path: Vec<MessageDescriptor>,
    counter: Counter,
}

/// Groups are left out, and so count as unknown fields.
fn known_fields(message: &MessageDescriptor) -> impl Iterator<Item = FieldDescriptor> {
    message.fields().filter(|it| !it.is_group())
}

impl Builder {
    fn fields(&mut self, message: &MessageDescriptor, depth: usize) -> Result<Vec<Field<Encoding>>, String> {
        check_name(message.full_name())?;
        self.path.push(message.clone());
        let mut fields = Vec::new();
        for field in known_fields(message) {
            let mut shape = self.shape(&field, depth + 1)?;
            shape.encoding.has_default = !field.supports_presence();
            if let Some(oneof) = field.containing_oneof() {
                shape.encoding.alternatives =
                    oneof.fields().map(|it| it.number()).filter(|it| *it != field.number()).collect();
            }
            self.counter.add_name(field.name())?;
            self.counter.add_bytes(size_of_val(&shape.encoding.alternatives[..]))?;
            let number = Some((field.number(), message.full_name().to_owned()));
            fields.push(Field { number, ..Field::new(field.name(), shape) });
        }
        self.path.pop();
        fields.sort_by_key(|field| field.number.as_ref().map(|(number, _)| *number));
        Ok(fields)
    }

    fn shape(&mut self, field: &FieldDescriptor, depth: usize) -> Result<Shape<Encoding>, String> {
        Ok(match field.kind() {
            Proto::Message(pair) if field.is_map() => {
                let key = self.single(pair.map_entry_key_field().kind(), depth + 1)?;
                let value = self.single(pair.map_entry_value_field().kind(), depth + 1)?;
                plain(Wire::Nested, Kind::Map(Box::new([key, value])))
            }
            kind if field.is_list() => {
                plain(Wire::Nested, Kind::List(Box::new(self.single(kind, depth + 1)?)))
            }
            kind => self.single(kind, depth)?,
        })
    }

    fn single(&mut self, kind: Proto, depth: usize) -> Result<Shape<Encoding>, String> {
        use PrimitiveType as P;
        self.counter.add()?;
        let column = match &kind {
            Proto::Message(message) => return self.message(message, depth),
            Proto::Bool => P::Boolean,
            Proto::Int32 | Proto::Sint32 | Proto::Sfixed32 => P::Int,
            Proto::Int64 | Proto::Sint64 | Proto::Sfixed64 | Proto::Uint32 | Proto::Fixed32 => P::Long,
            Proto::Uint64 | Proto::Fixed64 => P::Decimal { precision: UNSIGNED_PRECISION, scale: 0 },
            Proto::Float => P::Float,
            Proto::Double => P::Double,
            Proto::String | Proto::Enum(_) => P::String,
            Proto::Bytes => P::Binary,
        };
        Ok(plain(Wire::Scalar(kind), Kind::Primitive(column)))
    }

    fn message(&mut self, message: &MessageDescriptor, depth: usize) -> Result<Shape<Encoding>, String> {
        let well_known = message.full_name().strip_prefix("google.protobuf.");
        if well_known == Some("Timestamp") {
            return Ok(plain(Wire::Timestamp, Kind::Primitive(PrimitiveType::Timestamptz)));
        }
        let is_json = matches!(well_known, Some("Struct" | "Value" | "ListValue"));
        if is_json
            || depth >= DEPTH_MAX
            || self.path.contains(message)
            || known_fields(message).next().is_none()
        {
            return Ok(plain(Wire::Json(message.clone()), Kind::Primitive(PrimitiveType::String)));
        }
        Ok(plain(Wire::Nested, Kind::Struct(self.fields(message, depth)?)))
    }
}
