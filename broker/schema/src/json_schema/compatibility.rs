//! Decides whether one JSON Schema accepts all documents of another, by the rules that Confluent documents.
//!
//! An object that does not set `additionalProperties` may hold any property. So giving a new property a type narrows
//! it, and removing a property widens it; with `additionalProperties: false` it is the reverse. As in Confluent's
//! registry, a new required property counts as present if it has a default, `oneOf` is compared like `anyOf`, and
//! conditions and formats are not compared.
//!
//! `unevaluatedProperties` is compared like `additionalProperties`, and `unevaluatedItems` like the schema of the
//! remaining items. Neither applies to a property or item that the schema's parts and branches declare.

use super::constraints::{conflict, has_type};
use super::patterns::Patterns;
use super::{JsonSchema, Node, TYPES, cost};
use crate::avro::{Budget, Unreadable};
use crate::error::excerpt;
use serde_json::Value;
use std::cell::Cell;
use std::collections::{BTreeSet, HashSet};

/// The deepest recursion, which references can make deeper than the documents.
const DEPTH_MAX: usize = 100;
/// The steps for describing why an attempt has failed.
const REFUSAL_STEPS: usize = 4;
/// An error shows less of a path than this.
const PATH_BYTES_MAX: usize = 1024;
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
    /// The start of the path to the schemas that are being compared.
    path: String,
    depth: usize,
}

pub(super) fn can_read<'a>(
    readers: &'a JsonSchema,
    writers: &'a JsonSchema,
    budget: &'a mut Budget,
) -> Outcome {
    let root = |schema: &'a JsonSchema| Node { value: &schema.documents[0], document: 0 };
    Walk {
        readers,
        writers,
        budget,
        assumed: Default::default(),
        patterns: Default::default(),
        path: Default::default(),
        depth: 0,
    }
    .accepts(root(readers), root(writers))
}

impl<'a> Node<'a> {
    fn with(self, value: &'a Value) -> Self {
        Self { value, ..self }
    }

    /// The schema of a keyword. A missing one allows anything.
    fn child(self, keyword: &str) -> Self {
        self.with(self.value.get(keyword).unwrap_or(&ANYTHING))
    }

    fn array(self, keyword: &str) -> &'a [Value] {
        self.value[keyword].as_array().map_or(&[], Vec::as_slice)
    }

    fn list(self, keyword: &str) -> impl Iterator<Item = Self> + use<'a> {
        self.array(keyword).iter().map(move |it| self.with(it))
    }

    fn names(self, keyword: &str) -> impl Iterator<Item = &'a String> + use<'a> {
        self.value[keyword].as_object().into_iter().flat_map(|all| all.keys())
    }

    /// The schemas of the first items of an array, and that of the others if it has one.
    fn items(self) -> (&'a [Value], Option<Self>) {
        let (first, rest) = if self.value["items"].is_array() {
            ("items", "additionalItems")
        } else {
            ("prefixItems", "items")
        };
        (self.array(first), self.get(rest))
    }

    fn get(self, keyword: &str) -> Option<Self> {
        self.value.get(keyword).map(|it| self.with(it))
    }
}

/// A schema and, if it has `keyword`, the schemas that apply to the same value: its parts, branches and targets.
fn evaluating<'a>(
    schemas: &'a JsonSchema,
    schema: Node<'a>,
    keyword: &str,
    budget: &mut Budget,
) -> Result<Vec<Node<'a>>, Unreadable> {
    if schema.get(keyword).is_none() {
        return Ok(vec![schema]);
    }
    let mut all = Vec::new();
    let mut seen = HashSet::new();
    let mut stack = vec![schema];
    while let Some(node) = stack.pop() {
        budget.spend(1 + cost::of_keywords(node.value))?;
        if seen.insert(&raw const *node.value) {
            all.push(node);
            stack.extend(["allOf", "anyOf", "oneOf"].into_iter().flat_map(|it| node.list(it)));
            stack.extend(["if", "then", "else"].into_iter().filter_map(|it| node.get(it)));
            let dependent = node.value["dependentSchemas"].as_object();
            stack.extend(dependent.into_iter().flatten().map(|(_, it)| node.with(it)));
            stack.extend(schemas.resolve(node));
        }
    }
    Ok(all)
}

/// The schema of the items or properties that none of `evaluating` names. `own` finds it in one schema.
fn remaining<'a>(
    evaluating: &[Node<'a>],
    keyword: &str,
    own: impl Fn(Node<'a>) -> Option<Node<'a>>,
) -> Node<'a> {
    let schema = evaluating[0];
    let is_evaluated =
        |part: &Node<'a>| own(*part).or(part.get(keyword)).is_some_and(|it| *it.value != false);
    match own(schema) {
        Some(rest) => rest,
        None if evaluating[1..].iter().any(is_evaluated) => schema.with(&ANYTHING),
        None => schema.child(keyword),
    }
}

fn strings<'a>(list: &'a Value, budget: &mut Budget) -> Result<BTreeSet<&'a str>, Unreadable> {
    budget.spend(cost::of_names(list))?;
    Ok(list.as_array().into_iter().flatten().filter_map(Value::as_str).collect())
}

impl<'a> Walk<'a> {
    fn refusal(&self, problem: &str) -> Unreadable {
        Unreadable::Because(format!("'#{}' {problem}", excerpt(&self.path)))
    }

    fn accepts(&mut self, reader: Node<'a>, writer: Node<'a>) -> Outcome {
        self.budget.spend(cost::of_keywords(writer.value))?;
        TYPES
            .into_iter()
            .filter(|name| has_type(writer.value, name))
            .try_for_each(|name| self.accepts_type(reader, writer, name))
    }

    fn within(&mut self, segment: &str, reader: Node<'a>, writer: Node<'a>) -> Outcome {
        self.budget.spend_on(segment)?;
        if *reader.value == true {
            return Ok(());
        }
        let length = self.path.len();
        if length < PATH_BYTES_MAX {
            self.path.push('/');
            self.path.push_str(&segment[..segment.floor_char_boundary(PATH_BYTES_MAX)]);
        }
        let outcome = self.accepts(reader, writer);
        self.path.truncate(length);
        outcome
    }

    /// Whether the reader accepts the writer's values of one type.
    fn accepts_type(&mut self, reader: Node<'a>, writer: Node<'a>, name: &'static str) -> Outcome {
        self.budget.spend(1 + cost::of_keywords(reader.value) + cost::of_keywords(writer.value))?;
        let pair = (&raw const *reader.value, &raw const *writer.value, name);
        let before = self.assumed.1.len();
        if *reader.value == true
            || *writer.value == false
            || !has_type(writer.value, name)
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
        items: impl IntoIterator<Item = T>,
        attempt: impl Fn(&mut Self, T) -> Outcome,
    ) -> Outcome {
        for item in items {
            if !matches!(outcome, Err(Unreadable::Because(_))) {
                break;
            }
            self.budget.spend(REFUSAL_STEPS)?;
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
        self.budget.spend(1 + cost::of_keywords(writer.value))?;
        if *writer.value == false || !has_type(writer.value, name) {
            return Ok(());
        }
        self.depth += 1;
        let mut outcome =
            if self.depth > DEPTH_MAX { Err(Unreadable::TooComplex) } else { check(self, writer) };
        if outcome.is_err() {
            let parts = writer.list("allOf").chain(self.writers.resolve(writer));
            outcome = self.any(outcome, parts, |walk, part| walk.for_writer(part, name, check));
            let unions = ["anyOf", "oneOf"].into_iter().filter(|it| !writer.array(it).is_empty());
            outcome = self.any(outcome, unions, |walk, keyword| {
                writer.list(keyword).try_for_each(|branch| walk.for_writer(branch, name, check))
            });
        }
        self.depth -= 1;
        outcome
    }

    fn compare(&mut self, reader: Node<'a>, writer: Node<'a>, name: &'static str) -> Outcome {
        for part in reader.list("allOf").chain(self.readers.resolve(reader)) {
            self.accepts_type(part, writer, name)?;
        }
        for keyword in ["anyOf", "oneOf"].into_iter().filter(|it| reader.value.get(it).is_some()) {
            let branches = reader.array(keyword);
            // Versions mostly keep the order of their branches, so each search starts at the last match.
            let last = Cell::new(0);
            self.for_writer(writer, name, &|walk, writer| {
                let none = Err(walk.refusal(&format!("has no branch for the type {name}")));
                walk.any(none, (last.get()..branches.len()).chain(0..last.get()), |walk, at| {
                    walk.accepts_type(reader.with(&branches[at]), writer, name).inspect(|()| last.set(at))
                })
            })?;
        }
        self.for_writer(writer, name, &|walk, writer| walk.compare_keywords(reader, writer, name))
    }

    fn compare_keywords(&mut self, reader: Node<'a>, writer: Node<'a>, name: &'static str) -> Outcome {
        self.budget.spend(cost::of_keywords(reader.value))?;
        if *reader.value == false {
            return Err(self.refusal("is not allowed"));
        }
        if let Some(problem) = conflict(reader.value, writer.value, name) {
            return Err(self.refusal(&problem));
        }
        if let Some(excluded) = reader.value.get("not") {
            let written = writer.value.get("not").ok_or_else(|| self.refusal("excludes more values"))?;
            // The writer must exclude all that the reader does.
            std::mem::swap(&mut self.readers, &mut self.writers);
            let outcome = self.within("not", writer.with(written), reader.with(excluded));
            std::mem::swap(&mut self.readers, &mut self.writers);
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
        const KEYWORD: &str = "unevaluatedItems";
        let items = |evaluating: Vec<Node<'a>>| {
            let mut first: Vec<_> = evaluating[0].items().0.iter().map(|it| evaluating[0].with(it)).collect();
            if evaluating[0].items().1.is_none() {
                let declared = evaluating.iter().map(|it| it.items().0.len()).max().unwrap_or(0);
                first.resize(declared, evaluating[0].with(&ANYTHING));
            }
            (first, remaining(&evaluating, KEYWORD, |it| it.items().1))
        };
        let (read, read_rest) = items(evaluating(self.readers, reader, KEYWORD, self.budget)?);
        let (written, written_rest) = items(evaluating(self.writers, writer, KEYWORD, self.budget)?);
        self.budget.spend(read.len() + written.len())?;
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
        let required = strings(&reader.value["required"], self.budget)?;
        let written = strings(&writer.value["required"], self.budget)?;
        if let Some(name) =
            required.difference(&written).find(|it| reader.value["properties"][**it].get("default").is_none())
        {
            return Err(
                self.refusal(&format!("requires the property '{}', which has no default", excerpt(name)))
            );
        }
        for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
            for name in reader.names(keyword) {
                self.budget.spend_on(name)?;
                let needed = &reader.value[keyword][name];
                let given = writer.child(keyword).child(name);
                if !needed.is_array() {
                    self.within(name, reader.with(needed), given)?;
                } else if !strings(needed, self.budget)?.is_subset(&strings(given.value, self.budget)?) {
                    return Err(self.refusal(&format!("requires more properties with '{}'", excerpt(name))));
                }
            }
        }
        Ok(())
    }

    /// The schema that an object declares for a property: by its name, or by a matching pattern.
    fn declared(&mut self, object: Node<'a>, name: &str) -> Result<Option<Node<'a>>, Unreadable> {
        self.budget.spend_on(name)?;
        if let Some(own) = object.child("properties").get(name) {
            return Ok(Some(own));
        }
        for pattern in object.names("patternProperties") {
            if self.patterns.is_match(pattern, name, self.budget)? {
                return Ok(Some(object.child("patternProperties").child(pattern)));
            }
        }
        Ok(None)
    }

    /// The schema of a property. One that only a part declares is compared with that part.
    fn property(&mut self, object: &Object<'a>, name: &str) -> Result<Node<'a>, Unreadable> {
        if let Some(own) = self.declared(object.schema, name)? {
            return Ok(own);
        }
        for part in &object.parts {
            if self.declared(*part, name)?.is_some() {
                return Ok(part.with(&ANYTHING));
            }
        }
        Ok(object.rest)
    }

    fn compare_properties(&mut self, reader: Node<'a>, writer: Node<'a>) -> Outcome {
        let reader = Object::of(self.readers, reader, self.budget)?;
        let writer = Object::of(self.writers, writer, self.budget)?;
        let both = |keyword, budget: &mut Budget| -> Result<BTreeSet<_>, Unreadable> {
            reader
                .names(keyword)
                .chain(writer.names(keyword))
                .map(|name| budget.spend_on(name).map(|()| name))
                .collect()
        };
        for name in both("properties", self.budget)? {
            let read = self.property(&reader, name)?;
            let written = self.property(&writer, name)?;
            let is_undeclared =
                *written.value == true && writer.schema.value["properties"].get(name).is_none();
            match self.within(&format!("properties/{name}"), read, written) {
                Err(Unreadable::Because(reason)) if is_undeclared && writer.parts.is_empty() => {
                    let hint = "the other schema allows any value there, because it does not set additionalProperties";
                    return Err(Unreadable::Because(format!("{reason}; {hint}")));
                }
                outcome => outcome?,
            }
        }
        for pattern in both("patternProperties", self.budget)? {
            self.budget.spend(reader.parts.len() + writer.parts.len())?;
            self.within(
                &format!("patternProperties/{pattern}"),
                reader.of_pattern(pattern),
                writer.of_pattern(pattern),
            )?;
        }
        self.within("additionalProperties", reader.rest, writer.rest)
    }
}

/// What a schema allows for the properties of an object.
struct Object<'a> {
    schema: Node<'a>,
    /// The schemas whose properties `unevaluatedProperties` leaves out.
    parts: Vec<Node<'a>>,
    /// The schema of the properties that are not declared.
    rest: Node<'a>,
}

impl<'a> Object<'a> {
    fn of(schemas: &'a JsonSchema, schema: Node<'a>, budget: &mut Budget) -> Result<Self, Unreadable> {
        const KEYWORD: &str = "unevaluatedProperties";
        if let Some(rest) = schema.get("additionalProperties") {
            return Ok(Self { schema, parts: Vec::new(), rest });
        }
        let mut evaluating = evaluating(schemas, schema, KEYWORD, budget)?;
        let rest = remaining(&evaluating, KEYWORD, |it| it.get("additionalProperties"));
        Ok(Self { schema, parts: evaluating.split_off(1), rest })
    }

    fn names(&self, keyword: &'static str) -> impl Iterator<Item = &'a String> {
        std::iter::once(&self.schema).chain(&self.parts).flat_map(move |it| it.names(keyword))
    }

    fn of_pattern(&self, pattern: &str) -> Node<'a> {
        let declared = |schema: &Node<'a>| schema.child("patternProperties").get(pattern);
        let in_part = || self.parts.iter().find_map(declared).map(|it| it.with(&ANYTHING));
        declared(&self.schema).or_else(in_part).unwrap_or(self.rest)
    }
}
