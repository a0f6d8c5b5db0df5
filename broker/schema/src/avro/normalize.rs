//! Rewrites an Avro definition into a form that `apache-avro` parses whenever Avro's Java library would.
//!
//! The result has only full names and the members that define the structure. Definitions that differ only in
//! formatting, documentation or aliases give the same result.

use crate::error::excerpt;
use serde_json::{Map, Value, json};
use std::collections::HashMap;
use std::fmt::Write as _;

const PRIMITIVES: [&str; 8] = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];
/// The members of a type that are not attributes.
const TYPE_MEMBERS: [&str; 10] =
    ["type", "name", "namespace", "doc", "aliases", "fields", "symbols", "items", "values", "size"];
const FIELD_MEMBERS: [&str; 4] = ["type", "name", "doc", "aliases"];
/// Limits the memory of parsing. `apache-avro` copies a type once for every record that encloses it, so each
/// type, field and symbol counts that many times.
const WEIGHT_MAX: usize = 400_000;
/// This many bytes of a name weigh as much as one type.
const NAME_BYTES_PER_WEIGHT: usize = 128;
/// The most bytes of all full names in a new definition, counted in the same way.
const NAME_BYTES_MAX: usize = 8 << 20;

/// The parts of a definition that the normalized form leaves out.
#[derive(Default)]
pub(super) struct Details {
    /// The fields of each record in order, by the record's normalized full name.
    pub(super) fields: HashMap<String, Vec<FieldDetails>>,
    /// Defaults, logical types and custom properties, each with the number of its type or field.
    pub(super) attributes: Vec<(usize, String, Value)>,
    /// Documentation and aliases, in the same form.
    pub(super) notes: Vec<(usize, String, Value)>,
    /// The named types, by normalized full name.
    pub(super) types: HashMap<String, TypeDetails>,
}

pub(super) struct TypeDetails {
    /// Its aliases, normalized and without their namespaces.
    pub(super) aliases: Vec<String>,
    /// An enum with a default reads the symbols that it lacks.
    pub(super) has_default: bool,
}

pub(super) struct FieldDetails {
    /// The name as the client wrote it.
    pub(super) name: String,
    pub(super) default: Option<Value>,
    pub(super) aliases: Vec<String>,
}

/// Returns the normalized definition and the parts that it leaves out.
pub(super) fn normalize(definition: &Value) -> Result<(Value, Details), String> {
    let mut normalizer = Normalizer::default();
    let structure = normalizer.schema(definition, "")?;
    Ok((structure, normalizer.details))
}

/// Fails if the names of a definition are too long for a new one.
pub(super) fn check_names(definition: &Value) -> Result<(), String> {
    let mut normalizer = Normalizer { is_new: true, ..Normalizer::default() };
    if normalizer.schema(definition, "").is_err() && normalizer.name_bytes > NAME_BYTES_MAX {
        return Err("its full names exceed 8 MiB in all. Shorten the names and namespaces".to_owned());
    }
    Ok(())
}

type Object = Map<String, Value>;

#[derive(Default)]
struct Normalizer<'a> {
    details: Details,
    /// The named types so far, by normalized full name.
    defined: HashMap<String, &'a Object>,
    /// The number of types, fields and symbols so far.
    count: usize,
    /// The number of records that enclose the current type.
    depth: usize,
    weight: usize,
    name_bytes: usize,
    /// Stops at [`NAME_BYTES_MAX`].
    is_new: bool,
}

impl<'a> Normalizer<'a> {
    fn schema(&mut self, schema: &'a Value, namespace: &str) -> Result<Value, String> {
        match schema {
            Value::String(name) => self.reference(name, namespace),
            Value::Array(branches) => self.union(branches, namespace),
            Value::Object(object) => self.complex(object, namespace),
            other => Err(format!("{} is not a type", excerpt(other))),
        }
    }

    fn reference(&mut self, name: &str, namespace: &str) -> Result<Value, String> {
        if PRIMITIVES.contains(&name) {
            self.charge(0)?;
            return Ok(name.into());
        }
        self.charge(namespace.len() + name.len())?;
        // As in Java, a simple name can also refer to a type without a namespace.
        let candidates = [full_name(name, namespace)?, full_name(name, "")?];
        let found = candidates.into_iter().find(|name| self.defined.contains_key(name));
        found.map(Value::String).ok_or_else(|| format!("the type '{}' is not defined", excerpt(name)))
    }

    fn union(&mut self, branches: &'a [Value], namespace: &str) -> Result<Value, String> {
        self.charge(0)?;
        if branches.is_empty() || branches.iter().any(Value::is_array) {
            return Err("a union must have a branch, and cannot contain a union".to_owned());
        }
        // `apache-avro` logs a warning for a union with one branch, which resolves like the branch itself.
        // It is encoded differently, so an attribute keeps the two from being equivalent.
        if let [branch] = branches {
            self.details.attributes.push((self.count, "type".to_owned(), "union".into()));
            return self.schema(branch, namespace);
        }
        branches.iter().map(|branch| self.schema(branch, namespace)).collect()
    }

    fn complex(&mut self, object: &'a Object, namespace: &str) -> Result<Value, String> {
        let kind = text(object, "type")?;
        let inner = match kind {
            "record" | "error" | "enum" | "fixed" => return self.named(object, kind, namespace),
            "array" => "items",
            "map" => "values",
            name => {
                let reference = self.reference(name, namespace)?;
                self.keep_attributes(object, &TYPE_MEMBERS);
                return Ok(reference);
            }
        };
        self.charge(0)?;
        self.keep_attributes(object, &TYPE_MEMBERS);
        Ok(json!({ "type": kind, inner: self.schema(member(object, inner)?, namespace)? }))
    }

    fn named(&mut self, object: &'a Object, kind: &str, enclosing: &str) -> Result<Value, String> {
        let written = text(object, "name")?;
        let namespace = object.get("namespace").and_then(Value::as_str).unwrap_or(enclosing);
        self.charge(namespace.len() + written.len())?;
        if PRIMITIVES.contains(&written) && namespace.is_empty() {
            return Err(format!("a type cannot be named '{written}'"));
        }
        let name = full_name(written, namespace)?;
        match self.defined.insert(name.clone(), object) {
            Some(earlier) if earlier == object => return Ok(name.into()),
            Some(_) => return Err(format!("the type '{}' is defined twice", excerpt(written))),
            None => self.keep_attributes(object, &TYPE_MEMBERS),
        }
        let details = TypeDetails { aliases: aliases(object), has_default: object.contains_key("default") };
        self.details.types.insert(name.trim_start_matches('.').to_owned(), details);
        let mut result = Object::new();
        let (kind, member, value) = match kind {
            "fixed" => (kind, "size", member(object, "size")?.clone()),
            "enum" => {
                let symbols = list(object, "symbols")?.iter().map(|symbol| self.symbol(symbol));
                (kind, "symbols", symbols.collect::<Result<_, _>>()?)
            }
            _ => {
                let namespace = written.rsplit_once('.').map_or(namespace, |(own, _)| own);
                ("record", "fields", self.fields(list(object, "fields")?, &name, namespace)?)
            }
        };
        result.insert("type".to_owned(), kind.into());
        result.insert("name".to_owned(), name.into());
        result.insert(member.to_owned(), value);
        Ok(result.into())
    }

    fn symbol(&mut self, symbol: &Value) -> Result<Value, String> {
        let symbol = symbol.as_str().ok_or("an enum symbol must be a string")?;
        self.charge(symbol.len())?;
        identifier(symbol).map(Value::String)
    }

    fn fields(&mut self, fields: &'a [Value], record: &str, namespace: &str) -> Result<Value, String> {
        let mut normalized = Vec::new();
        let mut details = Vec::new();
        self.depth += 1;
        for field in fields {
            let field = field.as_object().ok_or("a field must be a JSON object")?;
            let name = text(field, "name")?;
            self.charge(name.len())?;
            self.keep_attributes(field, &FIELD_MEMBERS);
            let schema = member(field, "type").and_then(|schema| self.schema(schema, namespace));
            let schema = schema.map_err(|error| format!("field '{}': {error}", excerpt(name)))?;
            let members = [("name".to_owned(), identifier(name)?.into()), ("type".to_owned(), schema)];
            normalized.push(Value::Object(members.into_iter().collect()));
            details.push(FieldDetails {
                name: name.to_owned(),
                default: field.get("default").cloned(),
                aliases: aliases(field),
            });
        }
        self.depth -= 1;
        self.details.fields.insert(record.trim_start_matches('.').to_owned(), details);
        Ok(normalized.into())
    }

    fn keep_attributes(&mut self, object: &Object, except: &[&str]) {
        let is_implied = |key: &str, value: &Value| key == "order" && value == "ascending";
        for (key, value) in object {
            if !except.contains(&key.as_str()) && !is_implied(key, value) {
                self.details.attributes.push((self.count, key.clone(), value.clone()));
            } else if key == "doc" || key == "aliases" {
                self.details.notes.push((self.count, key.clone(), value.clone()));
            }
        }
    }

    /// Counts one type, field or symbol whose name has this length.
    fn charge(&mut self, name_bytes: usize) -> Result<(), String> {
        self.count += 1;
        self.weight += (1 + name_bytes / NAME_BYTES_PER_WEIGHT) * (1 + self.depth);
        self.name_bytes += name_bytes * (1 + self.depth);
        if self.weight > WEIGHT_MAX || (self.is_new && self.name_bytes > NAME_BYTES_MAX) {
            return Err("the definition has too many deeply nested fields".to_owned());
        }
        Ok(())
    }
}

fn aliases(object: &Object) -> Vec<String> {
    let written =
        object.get("aliases").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str);
    written.filter_map(|alias| identifier(alias.rsplit('.').next()?).ok()).collect()
}

fn member<'a>(object: &'a Object, name: &str) -> Result<&'a Value, String> {
    object.get(name).ok_or_else(|| format!("'{name}' is missing"))
}

fn text<'a>(object: &'a Object, name: &str) -> Result<&'a str, String> {
    member(object, name)?.as_str().ok_or_else(|| format!("'{name}' must be a string"))
}

fn list<'a>(object: &'a Object, name: &str) -> Result<&'a [Value], String> {
    Ok(member(object, name)?.as_array().ok_or_else(|| format!("'{name}' must be an array"))?)
}

/// The normalized full name of a type. It starts with a dot if there is no namespace.
fn full_name(name: &str, enclosing: &str) -> Result<String, String> {
    let (namespace, name) = name.rsplit_once('.').unwrap_or((enclosing, name));
    // Avro's libraries have long accepted hyphens in namespaces, and Debezium writes them.
    let segments = namespace
        .split('.')
        .filter(|_| !namespace.is_empty())
        .map(|it| identifier(&it.replace('-', "_u2d_")));
    Ok(format!("{}.{}", segments.collect::<Result<Vec<_>, _>>()?.join("."), identifier(name)?))
}

/// Validates a name as Pulsar does, and escapes `$` and letters outside ASCII, which `apache-avro` refuses.
fn identifier(name: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_alphanumeric() || c == '_' || c == '$';
    if name.chars().next().is_none_or(char::is_numeric) || !name.chars().all(is_allowed) {
        return Err(format!("'{}' is not a valid name", excerpt(name)));
    }
    let mut escaped = String::with_capacity(name.len());
    for c in name.chars() {
        if c.is_ascii() && c != '$' {
            escaped.push(c);
        } else {
            let _infallible = write!(escaped, "_u{:x}_", u32::from(c));
        }
    }
    Ok(escaped)
}
