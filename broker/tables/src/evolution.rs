//! Gives each field of a schema its column. Columns are added and widened, but never dropped or renamed.
//!
//! A column's comment records its field if the name does not: `Field 3 of shop.Order`, or `Field "sum", "total"` with
//! each name that the field has had.

use crate::own_columns;
use crate::shape::{COLUMNS_MAX, Field, Kind, Shape, check_name, too_many_columns};
use iceberg::spec::{
    ListType, MapType, NestedField, NestedFieldRef, PrimitiveType, Schema, StructType, Type,
};
use serde_json::json;
use std::collections::HashSet;
use std::sync::Arc;

/// The most names of a field that its column records.
const NAMES_MAX: usize = 8;

/// Sets the column of each field. Returns the schema that the table needs for that, unless it is the current one.
pub fn bind<E>(fields: &mut [Field<E>], schema: &Schema, last_id: i32) -> Result<Option<Schema>, String> {
    let current = schema.as_struct().fields();
    let columns = Binder { last_id }.bind_fields(fields, current, own_columns::is_reserved)?;
    if columns == current {
        return Ok(None);
    }
    let builder = Schema::builder().with_identifier_field_ids(schema.identifier_field_ids());
    let evolved = builder.with_fields(columns).build().map_err(|error| error.to_string())?;
    if evolved.field_id_to_fields().len() > COLUMNS_MAX { Err(too_many_columns()) } else { Ok(Some(evolved)) }
}

/// The type that holds the values of both, if Iceberg can promote one to the other.
fn wider(column: &PrimitiveType, field: &PrimitiveType) -> Option<PrimitiveType> {
    use PrimitiveType::{Decimal, Double, Float, Int, Long};
    match (column, field) {
        _ if column == field => Some(column.clone()),
        (Int | Long, Int | Long) => Some(Long),
        (Float | Double, Float | Double) => Some(Double),
        (Decimal { precision, scale }, Decimal { precision: other, scale: other_scale })
            if scale == other_scale =>
        {
            Some(Decimal { precision: *precision.max(other), scale: *scale })
        }
        _ => None,
    }
}

fn fits<E>(shape: &Shape<E>, column: &Type) -> bool {
    match (&shape.kind, column) {
        (Kind::Primitive(field), Type::Primitive(column)) => wider(column, field).is_some(),
        (Kind::Struct(_), Type::Struct(_)) => true,
        (Kind::List(item), Type::List(list)) => fits(item, &list.element_field.field_type),
        (Kind::Map(pair), Type::Map(map)) => {
            let key = map.key_field.field_type.as_primitive_type();
            matches!(&pair[0].kind, Kind::Primitive(own) if Some(own) == key)
                && fits(&pair[1], &map.value_field.field_type)
        }
        _ => false,
    }
}

fn named_comment<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let quoted: Vec<_> = names.into_iter().map(|it| json!(it).to_string()).collect();
    format!("Field {}", quoted.join(", "))
}

fn numbered_comment((number, message): &(u32, String)) -> String {
    format!("Field {number} of {message}")
}

/// A column's field, as its comment gives it.
enum Origin<'a> {
    Named(Vec<String>),
    Numbered(u32, &'a str),
}

fn origin(column: &NestedField) -> Origin<'_> {
    let parse = || {
        let rest = column.doc.as_deref()?.strip_prefix("Field ")?;
        if rest.starts_with('"') {
            return serde_json::from_str(&format!("[{rest}]")).ok().map(Origin::Named);
        }
        let (number, message) = rest.split_once(" of ")?;
        Some(Origin::Numbered(number.parse().ok()?, message))
    };
    parse().unwrap_or_else(|| Origin::Named(vec![column.name.clone()]))
}

/// Whether a column was made for this field.
fn is_own<E>(field: &Field<E>, _: &NestedField, origin: &Origin<'_>) -> bool {
    match (origin, &field.number) {
        (Origin::Named(names), None) => names.contains(&field.name),
        (Origin::Numbered(number, message), Some(own)) => *number == own.0 && *message == own.1,
        _ => false,
    }
}

/// Whether a column was made for an earlier name of the field, or for the same name in another format or message.
fn is_related<E>(field: &Field<E>, column: &NestedField, origin: &Origin<'_>) -> bool {
    let names = match origin {
        Origin::Named(names) => names,
        Origin::Numbered(_, message) if field.number.as_ref().is_some_and(|own| own.1 == *message) => {
            return false;
        }
        Origin::Numbered(..) => std::slice::from_ref(&column.name),
    };
    names.iter().any(|name| field.name == *name || field.aliases.contains(name))
}

/// A name that no engine confuses with another. Most ignore case, and take a dot for a path.
fn free_name<E>(field: &Field<E>, is_taken: impl Fn(&str) -> bool) -> String {
    let plain = field.name.replace(|it: char| !it.is_alphanumeric(), "_");
    let suffix = match &field.shape.kind {
        Kind::Primitive(PrimitiveType::Decimal { .. }) => "decimal".to_owned(),
        Kind::Primitive(kind) => kind.to_string(),
        Kind::Struct(_) => "struct".to_owned(),
        Kind::List(_) => "list".to_owned(),
        Kind::Map(_) => "map".to_owned(),
    };
    let numbered = (2..).map(|number| format!("{plain}_{suffix}_{number}"));
    let mut candidates = [plain.clone(), format!("{plain}_{suffix}")].into_iter().chain(numbered);
    candidates.find(|name| !name.is_empty() && !is_taken(&name.to_lowercase())).unwrap_or_default()
}

struct Binder {
    last_id: i32,
}

impl Binder {
    fn next_id(&mut self) -> i32 {
        self.last_id += 1;
        self.last_id
    }

    fn bind_fields<E>(
        &mut self,
        fields: &mut [Field<E>],
        existing: &[NestedFieldRef],
        is_reserved: fn(&str) -> bool,
    ) -> Result<Vec<NestedFieldRef>, String> {
        let origins: Vec<_> = existing.iter().map(|it| origin(it)).collect();
        let mut is_used: Vec<_> = existing.iter().map(|it| is_reserved(&it.name)).collect();
        let mut found = vec![None; fields.len()];
        for matches in [is_own, is_related] {
            for (field, found) in fields.iter().zip(&mut found).filter(|(_, found)| found.is_none()) {
                let is_match = |at: &usize| {
                    !is_used[*at]
                        && matches(field, &existing[*at], &origins[*at])
                        && fits(&field.shape, &existing[*at].field_type)
                };
                *found = (0..existing.len()).find(is_match);
                found.inspect(|at| is_used[*at] = true);
            }
        }
        let mut columns = existing.to_vec();
        let mut names: HashSet<_> = existing.iter().map(|it| it.name.to_lowercase()).collect();
        for (field, found) in fields.iter_mut().zip(found) {
            field.column = found.unwrap_or(columns.len());
            if let Some(at) = found {
                columns[at] = self.bind_column(&mut field.shape, &columns[at])?;
                // Later versions of the schema may lack the alias.
                if let Origin::Named(names) = &origins[at]
                    && !names.contains(&field.name)
                    && names.len() < NAMES_MAX
                {
                    check_name(&field.name)?;
                    Arc::make_mut(&mut columns[at]).doc =
                        Some(named_comment(names.iter().chain([&field.name])));
                }
                continue;
            }
            check_name(&field.name)?;
            let name = free_name(field, |name| is_reserved(name) || names.contains(name));
            names.insert(name.to_lowercase());
            let mut column = NestedField::optional(self.next_id(), &name, self.new_type(&mut field.shape)?);
            column.doc = field
                .number
                .as_ref()
                .map(numbered_comment)
                .or_else(|| (name != field.name).then(|| named_comment([&field.name])));
            columns.push(column.into());
        }
        Ok(columns)
    }

    /// The shape must fit the column.
    fn bind_column<E>(
        &mut self,
        shape: &mut Shape<E>,
        column: &NestedFieldRef,
    ) -> Result<NestedFieldRef, String> {
        let kind = match (&mut shape.kind, &*column.field_type) {
            (Kind::Primitive(field), Type::Primitive(old)) => wider(old, field).unwrap_or(old.clone()).into(),
            (Kind::Struct(fields), Type::Struct(old)) => {
                StructType::new(self.bind_fields(fields, old.fields(), |_| false)?).into()
            }
            (Kind::List(item), Type::List(old)) => {
                ListType::new(self.bind_column(item, &old.element_field)?).into()
            }
            (Kind::Map(pair), Type::Map(old)) => {
                MapType::new(old.key_field.clone(), self.bind_column(&mut pair[1], &old.value_field)?).into()
            }
            (_, old) => old.clone(),
        };
        Ok(Arc::new(NestedField { field_type: Box::new(kind), ..(**column).clone() }))
    }

    fn new_type<E>(&mut self, shape: &mut Shape<E>) -> Result<Type, String> {
        Ok(match &mut shape.kind {
            Kind::Primitive(kind) => kind.clone().into(),
            Kind::Struct(fields) => StructType::new(self.bind_fields(fields, &[], |_| false)?).into(),
            Kind::List(item) => {
                ListType::new(NestedField::list_element(self.next_id(), self.new_type(item)?, false).into())
                    .into()
            }
            Kind::Map(pair) => {
                let key = NestedField::map_key_element(self.next_id(), self.new_type(&mut pair[0])?);
                let value =
                    NestedField::map_value_element(self.next_id(), self.new_type(&mut pair[1])?, false);
                MapType::new(key.into(), value.into()).into()
            }
        })
    }
}
