//! Decides whether one Avro schema can read data that was written with another.
//!
//! Pulsar's check differs from the Avro specification: it ignores aliases and the names of records, and accepts
//! an enum that lacks some of the writer's symbols. The schemas of subjects follow the specification.
//!
//! The walk uses a queue instead of recursion and visits each pair of types once, so recursive and heavily
//! shared types need neither stack nor exponential time.

use super::AvroSchema;
use super::normalize::{FieldDetails, TypeDetails};
use crate::error::excerpt;
use apache_avro::Schema;
use apache_avro::schema::{Name, RecordSchema, SchemaKind};
use serde_json::Value;
use std::collections::{HashMap, HashSet};

/// A name of this length costs one more step, because it is hashed or compared.
const NAME_BYTES_PER_STEP: usize = 64;
/// An error shows at most this many names from the end of a field's path.
const PATH_NAMES_MAX: usize = 16;

/// The steps that the comparisons of one request may still take.
pub(crate) struct Budget(usize);

impl Default for Budget {
    fn default() -> Self {
        Self(2_000_000)
    }
}

impl Budget {
    pub(crate) fn spend(&mut self, steps: usize) -> Result<(), Unreadable> {
        self.0 = self.0.checked_sub(steps).ok_or(Unreadable::TooComplex)?;
        Ok(())
    }

    /// Spends one step on a type or field with this name.
    pub(crate) fn spend_on(&mut self, name: &str) -> Result<(), Unreadable> {
        self.spend(1 + name.len() / NAME_BYTES_PER_STEP)
    }
}

/// Why [`can_read`] failed.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Unreadable {
    /// The reader cannot read some values. The text names the field.
    Because(String),
    /// The budget is used up.
    TooComplex,
}

/// Checks that `reader` can read every value of `writer`.
pub(crate) fn can_read(
    reader: &AvroSchema,
    writer: &AvroSchema,
    budget: &mut Budget,
) -> Result<(), Unreadable> {
    let readers = Types::of(reader);
    let writers = Types::of(writer);
    let mut walk = Walk { readers, writers, budget, pairs: Vec::new(), seen: HashSet::new() };
    walk.enqueue(reader.message(), writer.message(), None, None)?;
    let mut next = 0;
    while next < walk.pairs.len() {
        walk.compare(next)?;
        next += 1;
    }
    Ok(())
}

/// The named types of one definition.
struct Types<'a> {
    definition: &'a AvroSchema,
    by_name: HashMap<&'a Name, &'a Schema>,
}

impl<'a> Types<'a> {
    fn of(definition: &'a AvroSchema) -> Self {
        let mut by_name = HashMap::new();
        let mut stack = vec![&definition.root];
        while let Some(schema) = stack.pop() {
            match schema {
                Schema::Ref { .. } => continue,
                Schema::Record(record) => stack.extend(record.fields.iter().map(|field| &field.schema)),
                Schema::Union(union) => stack.extend(union.variants()),
                Schema::Array(array) => stack.push(&array.items),
                Schema::Map(map) => stack.push(&map.types),
                _ => {}
            }
            by_name.extend(schema.name().map(|name| (name, schema)));
        }
        Self { definition, by_name }
    }

    /// Follows a reference to a named type.
    fn resolve(&self, schema: &'a Schema, budget: &mut Budget) -> Result<&'a Schema, Unreadable> {
        budget.spend_on(schema.name().map_or("", Name::as_ref))?;
        Ok(match schema {
            Schema::Ref { name } => self.by_name.get(name).copied().unwrap_or(schema),
            other => other,
        })
    }

    /// The branches of a union, or else the type itself.
    fn branches(&self, schema: &'a Schema, budget: &mut Budget) -> Result<Vec<&'a Schema>, Unreadable> {
        match schema {
            Schema::Union(union) => union.variants().iter().map(|it| self.resolve(it, budget)).collect(),
            other => Ok(vec![self.resolve(other, budget)?]),
        }
    }

    /// The details of a named type, if the rules of the specification apply.
    fn type_details(&self, schema: &Schema) -> Option<&'a TypeDetails> {
        self.definition
            .details
            .types
            .get(schema.name()?.as_ref())
            .filter(|_| self.definition.follows_specification)
    }

    /// Whether a type has the simple name of the writer's, or that name as an alias.
    fn is_named_like(&self, schema: &Schema, writer: &Schema) -> bool {
        let wanted = writer.name().map(Name::name);
        let mut aliases = self.type_details(schema).into_iter().flat_map(|it| &it.aliases);
        schema.name().map(Name::name) == wanted || aliases.any(|alias| Some(alias.as_str()) == wanted)
    }

    fn field_details(&self, record: &RecordSchema) -> &'a [FieldDetails] {
        self.definition.details.fields.get(record.name.as_ref()).map_or(&[], Vec::as_slice)
    }
}

/// A reader's type that must read a writer's type.
#[derive(Clone, Copy)]
struct Pair<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    /// The index of the enclosing pair.
    parent: Option<usize>,
    /// The name of the field that has these types.
    field: Option<&'a str>,
}

/// A field of the reader's record, with the writer's type for it.
struct FieldPair<'a> {
    reader: &'a Schema,
    writer: Option<&'a Schema>,
    details: &'a FieldDetails,
}

struct Walk<'a> {
    readers: Types<'a>,
    writers: Types<'a>,
    budget: &'a mut Budget,
    pairs: Vec<Pair<'a>>,
    /// The addresses of the records in `pairs`. Only records can be reached in more than one way.
    seen: HashSet<(*const Schema, *const Schema)>,
}

impl<'a> Walk<'a> {
    fn enqueue(
        &mut self,
        reader: &'a Schema,
        writer: &'a Schema,
        parent: Option<usize>,
        field: Option<&'a str>,
    ) -> Result<(), Unreadable> {
        let reader = self.readers.resolve(reader, self.budget)?;
        let writer = self.writers.resolve(writer, self.budget)?;
        let are_records = matches!((reader, writer), (Schema::Record(_), Schema::Record(_)));
        if !are_records || self.seen.insert((reader, writer)) {
            self.pairs.push(Pair { reader, writer, parent, field });
        }
        Ok(())
    }

    fn compare(&mut self, index: usize) -> Result<(), Unreadable> {
        let Pair { reader, writer, .. } = self.pairs[index];
        let parent = Some(index);
        match (reader, writer) {
            (_, Schema::Union(union)) => {
                union.variants().iter().try_for_each(|branch| self.enqueue(reader, branch, parent, None))
            }
            (Schema::Union(_), _) => match self.choose_branch(reader, writer)? {
                Some(branch) => self.enqueue(branch, writer, parent, None),
                None => {
                    Err(self.refusal(index, None, &format!("has no union branch for {}", describe(writer))))
                }
            },
            (Schema::Array(reader), Schema::Array(writer)) => {
                self.enqueue(&reader.items, &writer.items, parent, None)
            }
            (Schema::Map(reader), Schema::Map(writer)) => {
                self.enqueue(&reader.types, &writer.types, parent, None)
            }
            _ if let Some(problem) = self.specified_problem(reader, writer)? => {
                Err(self.refusal(index, None, &problem))
            }
            (Schema::Record(reader), Schema::Record(writer)) => self.compare_fields(index, reader, writer),
            // An alias may stand for the name.
            (Schema::Enum(_), Schema::Enum(_)) | (Schema::Fixed(_), Schema::Fixed(_))
                if self.readers.definition.follows_specification =>
            {
                Ok(())
            }
            _ if is_similar(reader, writer) => Ok(()),
            _ => {
                let written = describe(writer);
                let read = describe(reader);
                Err(self.refusal(index, None, &format!("is written as {written} but read as {read}")))
            }
        }
    }

    /// What the specification refuses about two named types of the same kind, if it applies.
    fn specified_problem(
        &mut self,
        reader: &'a Schema,
        writer: &'a Schema,
    ) -> Result<Option<String>, Unreadable> {
        let Some(details) = self.readers.type_details(reader).filter(|_| kind(reader) == kind(writer)) else {
            return Ok(None);
        };
        self.budget.spend(details.aliases.len())?;
        let differs = || Some(format!("is written as {} but read as {}", describe(writer), describe(reader)));
        Ok(match (reader, writer) {
            _ if !self.readers.is_named_like(reader, writer) => differs(),
            (Schema::Fixed(read), Schema::Fixed(written)) if read.size != written.size => differs(),
            (Schema::Enum(read), Schema::Enum(written)) if !details.has_default => {
                self.budget.spend(read.symbols.len() + written.symbols.len())?;
                let known: HashSet<_> = read.symbols.iter().collect();
                let missing = written.symbols.iter().find(|it| !known.contains(it));
                missing.map(|symbol| format!("lacks the symbol {} and has no default", excerpt(symbol)))
            }
            _ => None,
        })
    }

    fn compare_fields(
        &mut self,
        index: usize,
        reader: &'a RecordSchema,
        writer: &'a RecordSchema,
    ) -> Result<(), Unreadable> {
        for FieldPair { reader, writer, details } in self.pair_fields(reader, writer)? {
            let name = Some(details.name.as_str());
            let problem = match (writer, &details.default) {
                (Some(writer), _) => {
                    self.enqueue(reader, writer, Some(index), name)?;
                    continue;
                }
                (None, None) => "is not written and has no default value",
                (None, Some(default)) => {
                    let branches = self.readers.branches(reader, self.budget)?;
                    if branches.iter().any(|branch| can_hold(branch, default)) {
                        continue;
                    }
                    "is not written, and its default value has the wrong type"
                }
            };
            return Err(self.refusal(index, name, problem));
        }
        Ok(())
    }

    fn pair_fields(
        &mut self,
        reader: &'a RecordSchema,
        writer: &'a RecordSchema,
    ) -> Result<Vec<FieldPair<'a>>, Unreadable> {
        let fields = reader.fields.iter().zip(self.readers.field_details(reader));
        let pair = |(field, details): (&'a apache_avro::schema::RecordField, &'a FieldDetails)| {
            let aliases =
                if self.readers.definition.follows_specification { &details.aliases[..] } else { &[] };
            self.budget.spend_on(&field.name).and(self.budget.spend(aliases.len()))?;
            let index = std::iter::once(&field.name).chain(aliases).find_map(|name| writer.lookup.get(name));
            let written = index.and_then(|index| writer.fields.get(*index));
            Ok(FieldPair { reader: &field.schema, writer: written.map(|field| &field.schema), details })
        };
        fields.map(pair).collect()
    }

    /// Chooses the branch of the reader's union that reads `writer`: one of the same type and name, else a record
    /// with matching fields, else one to which the value can be promoted.
    fn choose_branch(
        &mut self,
        union: &'a Schema,
        writer: &'a Schema,
    ) -> Result<Option<&'a Schema>, Unreadable> {
        let branches = self.readers.branches(union, self.budget)?;
        let of_kind = || branches.iter().copied().filter(|branch| kind(branch) == kind(writer));
        let by_simple_name = || of_kind().find(|it| self.readers.is_named_like(it, writer));
        if let Some(branch) = of_kind().find(|branch| branch.name() == writer.name()).or_else(by_simple_name)
        {
            return Ok(Some(branch));
        }
        let Schema::Record(written) = writer else {
            return Ok(branches.into_iter().find(|branch| is_promotion(branch, writer)));
        };
        for branch in branches {
            if let Schema::Record(record) = branch
                && self.fields_match(record, written)?
            {
                return Ok(Some(branch));
            }
        }
        Ok(None)
    }

    /// Compares the fields of two records without descending into their types.
    fn fields_match(
        &mut self,
        reader: &'a RecordSchema,
        writer: &'a RecordSchema,
    ) -> Result<bool, Unreadable> {
        for FieldPair { reader, writer, details } in self.pair_fields(reader, writer)? {
            let matches = match writer {
                None => details.default.is_some(),
                Some(Schema::Union(_)) => true,
                Some(writer) => {
                    let writer = self.writers.resolve(writer, self.budget)?;
                    self.readers.branches(reader, self.budget)?.iter().any(|it| is_similar(it, writer))
                }
            };
            if !matches {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Describes a problem of the pair at `index`, or of a field in it.
    fn refusal(&self, index: usize, field: Option<&str>, problem: &str) -> Unreadable {
        let enclosing =
            std::iter::successors(Some(&self.pairs[index]), |pair| Some(&self.pairs[pair.parent?]));
        let names = field.into_iter().chain(enclosing.filter_map(|pair| pair.field));
        let mut path: Vec<String> = names.take(PATH_NAMES_MAX).map(excerpt).collect();
        path.reverse();
        Unreadable::Because(match path.is_empty() {
            true => format!("the message {problem}"),
            false => format!("field '{}' {problem}", path.join(".")),
        })
    }
}

fn kind(schema: &Schema) -> SchemaKind {
    SchemaKind::from(schema)
}

/// Whether two types match, apart from the types nested in them.
fn is_similar(reader: &Schema, writer: &Schema) -> bool {
    match (reader, writer) {
        (Schema::Enum(reader), Schema::Enum(writer)) => reader.name.name() == writer.name.name(),
        (Schema::Fixed(reader), Schema::Fixed(writer)) => {
            reader.name.name() == writer.name.name() && reader.size == writer.size
        }
        _ => kind(reader) == kind(writer) || is_promotion(reader, writer),
    }
}

fn is_promotion(reader: &Schema, writer: &Schema) -> bool {
    use Schema::{Bytes, Double, Float, Int, Long, String};
    matches!(
        (writer, reader),
        (Int, Long | Float | Double)
            | (Long, Float | Double)
            | (Float, Double)
            | (String, Bytes)
            | (Bytes, String)
    )
}

/// Whether a default value has the right JSON type.
fn can_hold(schema: &Schema, default: &Value) -> bool {
    match schema {
        Schema::Null => default.is_null(),
        Schema::Boolean => default.is_boolean(),
        Schema::Int | Schema::Long => default.is_number(),
        // NaN and the infinities are written as strings.
        Schema::Float | Schema::Double => {
            default.is_number() || default.as_str().is_some_and(|text| text.parse::<f64>().is_ok())
        }
        // Java reads any other value as empty, and the Python client sends `null` for these types.
        Schema::Array(_) | Schema::Map(_) => true,
        Schema::Record(record) => default.is_object() || record.fields.is_empty(),
        _ => default.is_string(),
    }
}

fn describe(schema: &Schema) -> String {
    let kind = format!("{:?}", kind(schema)).to_lowercase();
    match (schema, schema.name()) {
        (Schema::Fixed(fixed), _) => format!("{kind} {} of {} bytes", excerpt(&fixed.name), fixed.size),
        (_, Some(name)) => format!("{kind} {}", excerpt(name)),
        (_, None) => kind,
    }
}
