//! Maps that generate little code.
//!
//! A `BTreeMap` is compiled again for each value type, and collecting into one compiles a sort for each call.
//! Response bodies have dozens of both.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Serialize, Serializer};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Keys;

/// Collects without the sort that `collect` uses for a `BTreeMap`.
pub(crate) trait CollectMap: Iterator + Sized {
    fn collect_map<M: Default + Extend<Self::Item>>(self) -> M {
        let mut map = M::default();
        map.extend(self);
        map
    }
}

impl<I: Iterator> CollectMap for I {}

/// A map in a response body. It has the JSON form and schema of a `BTreeMap<String, V>`.
pub(crate) struct JsonMap<V> {
    indexes: BTreeMap<String, usize>,
    values: Vec<V>,
}

impl<V> JsonMap<V> {
    pub(crate) fn keys(&self) -> Keys<'_, String, usize> {
        self.indexes.keys()
    }

    /// The values, in the order of insertion.
    pub(crate) fn values(&self) -> std::slice::Iter<'_, V> {
        self.values.iter()
    }

    pub(crate) fn insert(&mut self, key: String, value: V) {
        let index = *self.indexes.entry(key).or_insert(self.values.len());
        if index == self.values.len() {
            self.values.push(value);
        } else {
            self.values[index] = value;
        }
    }

    pub(crate) fn get_or_default(&mut self, key: String) -> &mut V
    where
        V: Default,
    {
        let index = *self.indexes.entry(key).or_insert(self.values.len());
        if index == self.values.len() {
            self.values.push(V::default());
        }
        &mut self.values[index]
    }
}

impl<V> Default for JsonMap<V> {
    fn default() -> Self {
        Self { indexes: BTreeMap::new(), values: Vec::new() }
    }
}

impl<V> FromIterator<(String, V)> for JsonMap<V> {
    fn from_iter<I: IntoIterator<Item = (String, V)>>(pairs: I) -> Self {
        let mut map = Self::default();
        for (key, value) in pairs {
            map.insert(key, value);
        }
        map
    }
}

impl<V: Serialize> Serialize for JsonMap<V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.indexes.iter().map(|(key, index)| (key, &self.values[*index])))
    }
}

impl<V: JsonSchema> JsonSchema for JsonMap<V> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("Map_of_{}", V::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        map_schema(&generator.subschema_for::<V>())
    }
}

fn map_schema(values: &Schema) -> Schema {
    json_schema!({ "type": "object", "additionalProperties": values })
}

#[cfg(test)]
mod tests {
    use super::*;
    use schemars::schema_for;
    use serde_json::to_string;

    #[test]
    fn the_json_and_the_schema_are_those_of_a_btree_map() {
        let pairs = [("b", 1), ("a", 2), ("b", 3)].map(|(key, value)| (key.to_owned(), value));
        let mut map = JsonMap::from_iter(pairs.clone());
        let mut expected = BTreeMap::from(pairs);
        for key in ["a", "A"] {
            *map.get_or_default(key.to_owned()) += 1;
            *expected.entry(key.to_owned()).or_default() += 1;
        }
        assert_eq!(to_string(&map).unwrap(), to_string(&expected).unwrap());
        assert_eq!(schema_for!(JsonMap<u32>), schema_for!(BTreeMap<String, u32>));
    }
}
