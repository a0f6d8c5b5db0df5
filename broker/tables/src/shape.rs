//! The fields of a schema in Iceberg's types. `E` says how a format encodes each value.

use iceberg::spec::PrimitiveType;

/// The most columns of a table, with those in structs, lists and maps.
pub const COLUMNS_MAX: usize = 1000;
/// Deeper values become JSON text.
pub const DEPTH_MAX: usize = 16;
const COPIED_BYTES_MAX: usize = 512 << 10;
const NAME_BYTES_MAX: usize = 255;
/// The most digits of Iceberg's decimals.
pub const PRECISION_MAX: u32 = 38;

pub struct Shape<E> {
    pub encoding: E,
    pub kind: Kind<E>,
}

pub enum Kind<E> {
    Primitive(PrimitiveType),
    /// It has at least one field, as Parquet requires.
    Struct(Vec<Field<E>>),
    List(Box<Shape<E>>),
    Map(Box<[Shape<E>; 2]>),
}

pub struct Field<E> {
    pub name: String,
    /// Its earlier names.
    pub aliases: Vec<String>,
    /// In Protobuf: its number, and the name of its message.
    pub number: Option<(u32, String)>,
    pub shape: Shape<E>,
    /// The place of its column in the parent, once it is bound.
    pub column: usize,
}

impl<E> Shape<E> {
    pub fn primitive(encoding: E, kind: PrimitiveType) -> Self {
        Self { encoding, kind: Kind::Primitive(kind) }
    }

    /// The top-level columns of a value with this shape. Unless `is_record`, that is the single column `value`.
    pub fn into_columns(self, is_record: bool) -> Vec<Field<E>> {
        match self.kind {
            Kind::Struct(fields) if is_record => fields,
            _ => vec![Field::new("value", self)],
        }
    }
}

impl<E> Field<E> {
    pub fn new(name: &str, shape: Shape<E>) -> Self {
        Self { name: name.to_owned(), aliases: Vec::new(), number: None, shape, column: 0 }
    }
}

/// Limits the size of a shape while it is built. Named types can make a huge one from a small schema.
#[derive(Default)]
pub struct Counter {
    types: usize,
    bytes: usize,
}

impl Counter {
    pub fn add(&mut self) -> Result<(), String> {
        self.types += 1;
        // A nullable type or a reference counts here without being a column.
        if self.types > 4 * COLUMNS_MAX { Err(too_many_columns()) } else { Ok(()) }
    }

    /// Counts memory that is copied from the schema.
    pub fn add_bytes(&mut self, bytes: usize) -> Result<(), String> {
        self.bytes += bytes;
        (self.bytes <= COPIED_BYTES_MAX)
            .then_some(())
            .ok_or_else(|| "its names and types are too large".to_owned())
    }

    /// Counts a copy of a name.
    pub fn add_name(&mut self, name: &str) -> Result<(), String> {
        self.add_bytes(size_of::<String>() + name.len())
    }
}

pub fn too_many_columns() -> String {
    format!("the table would have more than {COLUMNS_MAX} columns")
}

pub fn check_name(name: &str) -> Result<(), String> {
    if name.len() > NAME_BYTES_MAX {
        Err(format!("a name has more than {NAME_BYTES_MAX} bytes"))
    } else {
        Ok(())
    }
}
