//! Keeps the fields of an answer that this release does not know, so that they are printed and written back.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// An object of type `T`, and its other fields.
#[derive(Deserialize)]
pub(crate) struct WithUnknown<T> {
    // Must come first: it takes its fields, and leaves the others to `unknown`.
    #[serde(flatten)]
    pub(crate) known: T,
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

impl<T: Serialize> WithUnknown<T> {
    /// All fields, sorted by name.
    pub(crate) fn to_json(&self) -> Value {
        let mut fields = self.unknown.clone();
        if let Value::Object(known) = json!(self.known) {
            fields.extend(known);
        }
        Value::Object(fields)
    }
}
