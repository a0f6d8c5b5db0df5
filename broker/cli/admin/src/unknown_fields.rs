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

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_api::clusters::RemoteCluster;
    use geminga_api::registry::SubjectVersion;

    #[test]
    fn unknown_fields_stay_and_a_cleared_field_is_removed() {
        let answer =
            r#"{"new":[null],"authenticationParameters":"token:a","brokerClientTlsEnabled":true,"a":1}"#;
        let mut record: WithUnknown<RemoteCluster> = serde_json::from_str(answer).unwrap();
        record.known.authentication_parameters = None;
        assert_eq!(record.to_json().to_string(), r#"{"a":1,"brokerClientTlsEnabled":true,"new":[null]}"#);
    }

    #[test]
    fn a_type_with_a_flattened_field_is_printed_as_it_was_received() {
        let answer = r#"{"guid":"g","id":7,"new":1,"schema":"{}","subject":"s","version":2}"#;
        let found: WithUnknown<SubjectVersion> = serde_json::from_str(answer).unwrap();
        assert_eq!(found.to_json().to_string(), answer);
    }
}
