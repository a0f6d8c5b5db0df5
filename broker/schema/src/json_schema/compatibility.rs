//! Decides whether one JSON Schema accepts all documents of another, by the rules that Confluent documents.
//!
//! An object that does not set `additionalProperties` may hold any property. So giving a new property a type narrows
//! it, and removing a property widens it; with `additionalProperties: false` it is the reverse. As in Confluent's
//! registry, a new required property counts as present if it has a default, `oneOf` is compared like `anyOf`, and
//! conditions and formats are not compared.

use super::constraints::{conflict, types};
use super::patterns::Patterns;
use super::{JsonSchema, Node};
use crate::avro::{Budget, Unreadable};
use crate::error::excerpt;
use serde_json::Value;
use std::collections::{BTreeSet, HashSet};

/// The deepest recursion, which references can make deeper than the documents.
const DEPTH_MAX: usize = 100;
static ANYTHING: Value = Value::Bool(true);

type Outcome = Result<(), Unreadable>;
/// A reader, a writer, and the one type of the writer's values that is being compared.
type Pair = (*const Value, *const Value, &'static str);

struct Walk<'a> {
    readers: &'a JsonSchema,
    writers: &'a JsonSchema,
    budget: &'a mut Budget,
    /// The pairs that are being compared or have passed, in order. A recursive schema meets them again.
    assumed: (HashSet<Pair>, Vec<Pair>),
    patterns: Patterns<'a>,
    path: Vec<String>,
    depth: usize,
}

pub(super) fn can_read<'a>(
    readers: &'a JsonSchema,
    writers: &'a JsonSchema,
    budget: &'a mut Budget,
) -> Outcome {
    let (assumed, patterns, path) = Default::default();
    let root = |schema: &'a JsonSchema| Node { value: &schema.documents[0], document: 0 };
    Walk { readers, writers, budget, assumed, patterns, path, depth: 0 }.accepts(root(readers), root(writers))
}

impl<'a> Node<'a> {
    fn with(self, value: &'a Value) -> Self {
        Self { value, ..self }
    }

    /// The schema of a keyword. A missing one allows anything.
    fn child(self, keyword: &str) -> Self {
        self.with(self.value.get(keyword).unwrap_or(&ANYTHING))
    }

    fn list(self, keyword: &str) -> Vec<Self> {
        self.value[keyword].as_array().into_iter().flatten().map(|it| self.with(it)).collect()
    }

    fn names(self, keyword: &str) -> impl Iterator<Item = &'a String> + use<'a> {
        self.value[keyword].as_object().into_iter().flat_map(|all| all.keys())
    }

    /// The schemas of the first items of an array, and that of the others.
    fn items(self) -> (Vec<Self>, Self) {
        match self.value["items"].is_array() {
            true => (self.list("items"), self.child("additionalItems")),
            false => (self.list("prefixItems"), self.child("items")),
        }
    }
}

fn strings(list: &Value) -> BTreeSet<&str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

impl<'a> Walk<'a> {
    fn refusal(&self, problem: &str) -> Unreadable {
        Unreadable::Because(format!("'#{}' {problem}", excerpt(self.path.concat())))
    }

    fn accepts(&mut self, reader: Node<'a>, writer: Node<'a>) -> Outcome {
        types(writer.value).into_iter().try_for_each(|name| self.accepts_type(reader, writer, name))
    }

    fn within(&mut self, segment: &str, reader: Node<'a>, writer: Node<'a>) -> Outcome {
        self.path.push(format!("/{}", excerpt(segment)));
        let outcome = self.accepts(reader, writer);
        self.path.pop();
        outcome
    }

    /// Whether the reader accepts the writer's values of one type.
    fn accepts_type(&mut self, reader: Node<'a>, writer: Node<'a>, name: &'static str) -> Outcome {
        let size = |node: Node<'_>| node.value["enum"].as_array().map_or(0, Vec::len);
        self.budget.spend(1 + size(reader) + size(writer))?;
        let (pair, before) =
            ((&raw const *reader.value, &raw const *writer.value, name), self.assumed.1.len());
        if *reader.value == true
            || *writer.value == false
            || !types(writer.value).contains(&name)
            || !self.assumed.0.insert(pair)
        {
            return Ok(());
        }
        self.assumed.1.push(pair);
        self.depth += 1;
        let outcome = if self.depth > DEPTH_MAX {
            Err(Unreadable::TooComplex)
        } else {
            self.compare(reader, writer, name)
        };
        self.depth -= 1;
        if outcome.is_err() {
            for pair in self.assumed.1.split_off(before) {
                self.assumed.0.remove(&pair);
            }
        }
        outcome
    }

    /// Succeeds if one of the attempts does. Otherwise the last refusal counts.
    fn any<T>(
        &mut self,
        mut outcome: Outcome,
        items: Vec<T>,
        attempt: impl Fn(&mut Self, T) -> Outcome,
    ) -> Outcome {
        for item in items {
            if !matches!(outcome, Err(Unreadable::Because(_))) {
                break;
            }
            outcome = attempt(self, item);
        }
        outcome
    }

    /// A value of the writer matches its own keywords, each of its parts, and one branch of each of its unions. So it
    /// is enough that `check` passes for any of these.
    fn for_writer(
        &mut self,
        writer: Node<'a>,
        name: &'static str,
        check: &dyn Fn(&mut Self, Node<'a>) -> Outcome,
    ) -> Outcome {
        self.budget.spend(1)?;
        if *writer.value == false || !types(writer.value).contains(&name) {
            return Ok(());
        }
        self.depth += 1;
        let own = if self.depth > DEPTH_MAX { Err(Unreadable::TooComplex) } else { check(self, writer) };
        let parts = writer.list("allOf").into_iter().chain(self.writers.resolve(writer)).map(|it| vec![it]);
        let unions = ["anyOf", "oneOf"].map(|it| writer.list(it)).into_iter().filter(|it| !it.is_empty());
        let outcome = self.any(own, parts.chain(unions).collect(), |walk, all| {
            all.into_iter().try_for_each(|it| walk.for_writer(it, name, check))
        });
        self.depth -= 1;
        outcome
    }

    fn compare(&mut self, reader: Node<'a>, writer: Node<'a>, name: &'static str) -> Outcome {
        for part in reader.list("allOf").into_iter().chain(self.readers.resolve(reader)) {
            self.accepts_type(part, writer, name)?;
        }
        for keyword in ["anyOf", "oneOf"].into_iter().filter(|it| reader.value.get(it).is_some()) {
            self.for_writer(writer, name, &|walk, writer| {
                let none = Err(walk.refusal(&format!("has no branch for the type {name}")));
                walk.any(none, reader.list(keyword), |walk, branch| walk.accepts_type(branch, writer, name))
            })?;
        }
        self.for_writer(writer, name, &|walk, writer| walk.compare_keywords(reader, writer, name))
    }

    fn compare_keywords(&mut self, reader: Node<'a>, writer: Node<'a>, name: &'static str) -> Outcome {
        if *reader.value == false {
            return Err(self.refusal("is not allowed"));
        }
        if let Some(problem) = conflict(reader.value, writer.value, name) {
            return Err(self.refusal(&problem));
        }
        if let Some(excluded) = reader.value.get("not") {
            let written = writer.value.get("not").ok_or_else(|| self.refusal("excludes more values"))?;
            // The writer must exclude all that the reader does.
            (self.readers, self.writers) = (self.writers, self.readers);
            let outcome = self.within("not", writer.with(written), reader.with(excluded));
            (self.readers, self.writers) = (self.writers, self.readers);
            outcome?;
        }
        match name {
            "array" => self.compare_items(reader, writer),
            "object" => {
                self.compare_presence(reader, writer).and_then(|()| self.compare_properties(reader, writer))
            }
            _ => Ok(()),
        }
    }

    fn compare_items(&mut self, reader: Node<'a>, writer: Node<'a>) -> Outcome {
        let ((read, read_rest), (written, written_rest)) = (reader.items(), writer.items());
        for at in 0..read.len().max(written.len()) {
            self.within(
                &format!("items/{at}"),
                *read.get(at).unwrap_or(&read_rest),
                *written.get(at).unwrap_or(&written_rest),
            )?;
        }
        self.within("items", read_rest, written_rest)
    }

    fn compare_presence(&mut self, reader: Node<'a>, writer: Node<'a>) -> Outcome {
        let (required, written) = (strings(&reader.value["required"]), strings(&writer.value["required"]));
        self.budget.spend(required.len() + written.len())?;
        if let Some(name) =
            required.difference(&written).find(|it| reader.value["properties"][**it].get("default").is_none())
        {
            return Err(
                self.refusal(&format!("requires the property '{}', which has no default", excerpt(name)))
            );
        }
        for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
            for name in reader.names(keyword) {
                let (needed, given) = (&reader.value[keyword][name], writer.child(keyword).child(name));
                if !needed.is_array() {
                    self.within(name, reader.with(needed), given)?;
                } else if !strings(needed).is_subset(&strings(given.value)) {
                    return Err(self.refusal(&format!("requires more properties with '{}'", excerpt(name))));
                }
            }
        }
        Ok(())
    }

    /// The schema of a property: its own, that of a matching pattern, or that of all others.
    fn property(&mut self, object: Node<'a>, name: &str) -> Result<Node<'a>, Unreadable> {
        if let Some(own) = object.value["properties"].get(name) {
            return Ok(object.with(own));
        }
        for pattern in object.names("patternProperties") {
            if self.patterns.is_match(pattern, name, self.budget)? {
                return Ok(object.child("patternProperties").child(pattern));
            }
        }
        Ok(object.child("additionalProperties"))
    }

    fn compare_properties(&mut self, reader: Node<'a>, writer: Node<'a>) -> Outcome {
        let both = |keyword| reader.names(keyword).chain(writer.names(keyword)).collect::<BTreeSet<_>>();
        for name in both("properties") {
            let (read, written) = (self.property(reader, name)?, self.property(writer, name)?);
            let is_undeclared = *written.value == true && writer.value["properties"].get(name).is_none();
            match self.within(&format!("properties/{name}"), read, written) {
                Err(Unreadable::Because(reason)) if is_undeclared => {
                    let hint = "the other schema allows any value there, because it does not set additionalProperties";
                    return Err(Unreadable::Because(format!("{reason}; {hint}")));
                }
                outcome => outcome?,
            }
        }
        let (read_rest, written_rest) =
            (reader.child("additionalProperties"), writer.child("additionalProperties"));
        for pattern in both("patternProperties") {
            let of = |object: Node<'a>, rest| {
                object.value["patternProperties"].get(pattern).map_or(rest, |it| object.with(it))
            };
            self.within(
                &format!("patternProperties/{pattern}"),
                of(reader, read_rest),
                of(writer, written_rest),
            )?;
        }
        self.within("additionalProperties", read_rest, written_rest)
    }
}
