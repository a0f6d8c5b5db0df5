//! Lists the field numbers of messages, for the test that compares them with `messages.txt`.
//!
//! Serde has no reflection, so this builds many random values of each type, and records what the type asks for.

use geminga_common::rng::Rng;
use serde::de::value::{Error, U32Deserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, Visitor};
use std::any::type_name;
use std::collections::BTreeMap;
use std::fmt;

type Result<T> = std::result::Result<T, Error>;
type Name = &'static str;
type Names = &'static [Name];

const VALUES_PER_TYPE: usize = 20_000;
/// Every type that checks its text must accept one of these. Otherwise the fields after it are not reached.
const TEXTS: [&str; 4] = ["abcd", "a/b", "a/b/0x00000000_0xffffffff", "127.0.0.1:1"];

/// A type, or one of its variants.
type Container = (Name, Option<Name>);

/// The messages that have been added. It prints as `messages.txt`.
pub(crate) struct Schema {
    rng: Rng,
    /// The name and type of each field or variant, in the order of their numbers. `None` until it is reached.
    containers: BTreeMap<Container, Vec<(Name, Option<Name>)>>,
}

impl Schema {
    pub(crate) fn new() -> Self {
        Self { rng: Rng::seeded(1), containers: BTreeMap::new() }
    }

    pub(crate) fn add<T: DeserializeOwned>(&mut self) {
        for _ in 0..VALUES_PER_TYPE {
            let _may_be_invalid = T::deserialize(&mut *self);
        }
    }

    fn members(&mut self, container: Container, names: &[Name]) -> Members<'_> {
        self.containers.entry(container).or_insert_with(|| names.iter().map(|name| (*name, None)).collect());
        Members { schema: self, container: Some(container), next: 0, count: names.len() }
    }

    fn elements(&mut self, count: usize) -> Members<'_> {
        Members { schema: self, container: None, next: 0, count }
    }

    fn choose(&mut self, count: usize) -> usize {
        self.rng.below(count as u64) as usize
    }
}

fn without_modules(name: &str) -> String {
    if name.contains("__DeserializeWith") {
        return "(converted)".to_owned();
    }
    name.split_inclusive(['<', '(', '[', ' ']).filter_map(|part| part.rsplit("::").next()).collect()
}

impl fmt::Display for Schema {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for ((name, variant), members) in &self.containers {
            let Some(name) = name.strip_prefix("geminga_") else { continue };
            writeln!(out, "{name}{}", variant.map(|it| format!("::{it}")).unwrap_or_default())?;
            for (number, (member, kind)) in (1..).zip(members) {
                let kind = without_modules(kind.unwrap_or("(not reached)"));
                let separator = if member.is_empty() || kind.is_empty() { "" } else { ": " };
                writeln!(out, "  {number} {member}{separator}{kind}")?;
            }
        }
        Ok(())
    }
}

impl<'de> Deserializer<'de> for &mut Schema {
    type Error = Error;

    visitor_methods! { self, visitor:
        deserialize_any() | deserialize_identifier() | deserialize_ignored_any() | deserialize_u128() | deserialize_i128() =
            panic!("the codec does not support {}", &visitor as &dyn de::Expected);
        deserialize_bool() = visitor.visit_bool(true);
        deserialize_u8() | deserialize_u16() | deserialize_u32() | deserialize_u64() = visitor.visit_u64(1);
        deserialize_i8() | deserialize_i16() | deserialize_i32() | deserialize_i64() = visitor.visit_i64(1);
        deserialize_f32() | deserialize_f64() = visitor.visit_f64(1.0);
        deserialize_char() | deserialize_str() | deserialize_string() = visitor.visit_str(TEXTS[self.choose(TEXTS.len())]);
        deserialize_bytes() | deserialize_byte_buf() = visitor.visit_bytes(&[]);
        deserialize_unit() | deserialize_unit_struct(Name) = visitor.visit_unit();
        deserialize_newtype_struct(Name) = visitor.visit_newtype_struct(self);
        deserialize_option() = if self.choose(2) == 0 { visitor.visit_none() } else { visitor.visit_some(self) };
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let count = self.choose(2);
        visitor.visit_seq(self.elements(count))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let count = self.choose(2);
        visitor.visit_map(self.elements(count))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.elements(count))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: Name,
        count: usize,
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_seq(self.members((type_name::<V::Value>(), None), &vec![""; count]))
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: Name, fields: Names, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.members((type_name::<V::Value>(), None), fields))
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: Name, variants: Names, visitor: V) -> Result<V::Value> {
        let next = self.choose(variants.len());
        visitor.visit_enum(Members { next, ..self.members((type_name::<V::Value>(), None), variants) })
    }
}

struct Members<'a> {
    schema: &'a mut Schema,
    container: Option<Container>,
    next: usize,
    count: usize,
}

impl Members<'_> {
    /// Records the type of the next member, and returns the member's name.
    fn record(&mut self, kind: Name) -> Option<Name> {
        let index = self.next;
        self.next += 1;
        let (name, recorded) = &mut self.schema.containers.get_mut(&self.container?)?[index];
        *recorded = Some(kind);
        Some(name)
    }
}

impl<'de> de::SeqAccess<'de> for Members<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if self.next == self.count {
            return Ok(None);
        }
        self.record(type_name::<S::Value>());
        seed.deserialize(&mut *self.schema).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Members<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(&mut *self.schema)
    }
}

impl<'de> de::EnumAccess<'de> for Members<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        Ok((seed.deserialize(U32Deserializer::<Error>::new(self.next as u32))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Members<'_> {
    type Error = Error;

    fn unit_variant(mut self) -> Result<()> {
        self.record("");
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(mut self, seed: S) -> Result<S::Value> {
        self.record(type_name::<S::Value>());
        seed.deserialize(self.schema)
    }

    fn tuple_variant<V: Visitor<'de>>(mut self, count: usize, visitor: V) -> Result<V::Value> {
        let variant = self.record("");
        visitor.visit_seq(self.schema.members((type_name::<V::Value>(), variant), &vec![""; count]))
    }

    fn struct_variant<V: Visitor<'de>>(mut self, fields: Names, visitor: V) -> Result<V::Value> {
        let variant = self.record("");
        visitor.visit_seq(self.schema.members((type_name::<V::Value>(), variant), fields))
    }
}
