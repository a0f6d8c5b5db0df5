//! The policies that the command line and the console can set, and the syntax of their values.
//!
//! A value is a list of fields, separated by spaces or commas. A field is `name=value`, or only the value, which
//! then goes to the first free field that accepts it: `7d 10GiB` and `size=10GiB,time=7d` are the same retention.

mod kind;
mod table;
#[cfg(test)]
mod tests;

use crate::units::parse_duration;
use kind::Kind;
pub use kind::format_size;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
pub use table::POLICIES;

/// One policy of namespaces, topics or both.
#[derive(Debug)]
pub struct Policy {
    pub name: &'static str,
    pub namespace_path: Option<&'static str>,
    pub topic_path: Option<&'static str>,
    /// Whether a namespace's value is set with PUT instead of POST.
    pub namespace_put: bool,
    pub topic_put: bool,
    pub namespace_removal: Removal,
    /// The key of a backlog quota in the map of all backlog quotas.
    pub quota_type: Option<&'static str>,
    shape: Shape,
}

/// The policies whose change can drop stored messages at once.
pub const DROPPING: &[&str] = &[
    "retention",
    "message-ttl",
    "backlog-quota",
    "backlog-age-quota",
    "subscription-expiry",
    "replication",
    "table",
];

/// The messages that a change of a policy would drop at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PolicyLoss {
    /// The messages that the topics would no longer keep, or that a subscription would no longer get.
    pub messages: u64,
    /// If false, the number is a lower bound.
    pub exact: bool,
    /// All rows of the Iceberg tables that would lose their oldest ones.
    pub rows: u64,
}

/// The request that removes a policy.
#[derive(Clone, Copy, Debug)]
pub enum Removal {
    Delete,
    SetNull,
    Never,
}

#[derive(Debug)]
enum Shape {
    Single(Kind),
    /// An object, and a function that adds the fields that follow from the given ones.
    Fields(&'static [Field], fn(&mut Map<String, Value>)),
}

/// A field's name on the command line, its name in JSON, its kind, and its value if it is not given.
#[derive(Debug)]
struct Field(&'static str, &'static str, Kind, Absent);

#[derive(Clone, Copy, Debug)]
enum Absent {
    Required,
    Omitted,
    Default(&'static str),
}

impl Policy {
    /// The last segment of the path from which it is read, if it is set at `path`. The backlog quotas share one.
    #[must_use]
    pub fn read_path<'a>(&self, path: &'a str) -> &'a str {
        if self.quota_type.is_some() { "backlogQuotaMap" } else { path }
    }

    /// Whether setting or removing it can drop stored messages at once.
    #[must_use]
    pub fn may_drop_messages(&self) -> bool {
        DROPPING.contains(&self.name)
    }

    /// Its value in the answer to a read. `None` if it is not set.
    #[must_use]
    pub fn value_in(&self, answer: &Value) -> Option<Value> {
        let value = self.quota_type.map_or(answer, |kind| &answer[kind]);
        (!value.is_null() && *value != json!([]) && *value != json!({})).then(|| value.clone())
    }

    /// Converts a value from the command line to the JSON that the API takes.
    pub fn parse(&self, text: &str) -> Result<Value, String> {
        let (fields, complete) = match self.shape {
            Shape::Single(kind) => return kind.parse(text.trim()),
            Shape::Fields(fields, complete) => (fields, complete),
        };
        let mut object = Map::new();
        let (named, bare): (Vec<_>, Vec<_>) = kind::words(text).partition(|word| word.contains('='));
        for (name, value) in named.iter().filter_map(|word| word.split_once('=')) {
            let Field(_, key, kind, _) =
                fields.iter().find(|it| it.0 == name).ok_or(format!("there is no field '{name}'"))?;
            if object.insert((*key).to_owned(), kind.parse(value)?).is_some() {
                return Err(format!("'{name}' is given twice"));
            }
        }
        for word in bare {
            let mut attempts =
                fields.iter().filter(|it| !object.contains_key(it.1)).map(|it| (it.1, it.2.parse(word)));
            let first = attempts.next().ok_or(format!("'{word}' is one value too many"))?;
            let (key, value) =
                if first.1.is_ok() { first } else { attempts.find(|it| it.1.is_ok()).unwrap_or(first) };
            let value = value?;
            if fields.iter().any(|field| field.1 == key && field.2.is_size()) {
                refuse_time_as_size(fields, word)?;
            }
            object.insert(key.to_owned(), value);
        }
        if object.is_empty() {
            return Err("the value is empty".to_owned());
        }
        complete(&mut object);
        for Field(name, key, kind, absent) in fields {
            match absent {
                _ if object.contains_key(*key) => {}
                Absent::Required => return Err(format!("'{name}' is missing")),
                Absent::Omitted => {}
                Absent::Default(text) => drop(object.insert((*key).to_owned(), kind.parse(text)?)),
            }
        }
        Ok(object.into())
    }

    /// Converts the API's JSON to the text that [`Self::parse`] takes.
    pub fn format(&self, value: &Value) -> String {
        match self.shape {
            Shape::Single(kind) => kind.format(value),
            Shape::Fields([Field(_, key, kind, _)], _) => kind.format(&value[key]),
            Shape::Fields(fields, _) => {
                let given = fields.iter().filter(|field| !value[field.1].is_null());
                given
                    .map(|it| format!("{}={}", it.0, it.2.format(&value[it.1])))
                    .collect::<Vec<_>>()
                    .join(" ")
            }
        }
    }

    /// Removes the members of an object that are not fields of this policy.
    pub fn retain_known_fields(&self, value: &mut Value) {
        if let (Shape::Fields(fields, _), Value::Object(members)) = (&self.shape, value) {
            members.retain(|name, _| fields.iter().any(|field| field.1 == name));
        }
    }

    /// The syntax of a value, for help and errors.
    pub fn syntax(&self) -> String {
        let field = |Field(name, _, kind, absent): &Field| match absent {
            Absent::Required => format!("{name}={}", kind.syntax()),
            Absent::Omitted | Absent::Default(_) => format!("[{name}={}]", kind.syntax()),
        };
        match self.shape {
            Shape::Single(kind) | Shape::Fields(&[Field(_, _, kind, _)], _) => kind.syntax(),
            Shape::Fields(fields, _) => fields.iter().map(field).collect::<Vec<_>>().join(" "),
        }
    }
}

/// Without its field's name, `1M` could be a month, a minute or a megabyte.
fn refuse_time_as_size(fields: &[Field], word: &str) -> Result<(), String> {
    let has_time = fields.iter().any(|field| field.0 == "time");
    if has_time && word != "0" && parse_duration(&word.to_lowercase()).is_ok() {
        return Err(format!(
            "'{word}' could be a time or a size. Write a time like 30d, or a size like 1MiB"
        ));
    }
    Ok(())
}
