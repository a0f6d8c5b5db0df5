//! The position in a request body: a message id, `"earliest"` or `"latest"`.
//!
//! Ids are signed, as in Pulsar. A negative ledger id is before every message, and a negative entry id is
//! before the first entry of its ledger.

use super::api::Target;
use super::request::{Request, typed};
use super::response::RestError;
use geminga_api::MessageId;
use geminga_broker_catalog::lenient_json;
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::names::TopicName;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Map, Value, json};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// A message id parsed from a request body.
pub(super) struct PositionBody {
    ledger: i64,
    entry: i64,
    batch_index: Option<u32>,
    partition: Option<u32>,
    excluded: bool,
    /// Properties for a subscription that is created at this position.
    pub(super) properties: BTreeMap<String, String>,
}

impl JsonSchema for PositionBody {
    fn schema_name() -> Cow<'static, str> {
        "Position".into()
    }

    /// The JSON schema of a position in a request body: `"earliest"`, `"latest"`, or a [`MessageId`] whose
    /// fields are optional and which may have two extra fields.
    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut id = MessageId::json_schema(generator);
        id.remove("required");
        if let Some(Value::Object(fields)) = id.get_mut("properties") {
            fields.insert("excluded".into(), json!(generator.subschema_for::<bool>()));
            fields.insert("properties".into(), json!(generator.subschema_for::<BTreeMap<String, String>>()));
        }
        json_schema!({ "oneOf": [id, { "type": "string", "enum": ["earliest", "latest"] }] })
    }
}

impl PositionBody {
    /// Parses the request body; `None` when it is empty.
    pub(super) fn of(req: &Request) -> Result<Option<Self>, RestError> {
        match req.json()? {
            None => Ok(None),
            Some(Value::Object(fields)) => Self::from_fields(&fields).map(Some),
            Some(Value::String(text)) => match text.as_str() {
                "earliest" => Ok(Some(Self::at(-1, -1))),
                "latest" => Ok(Some(Self::latest())),
                other => Err(RestError::bad_request(format!(
                    "Invalid value {other} for the position. Allowed values are [latest, earliest]"
                ))),
            },
            Some(other) => Err(RestError::bad_request(format!("{other} is not a message id"))),
        }
    }

    /// Parses a request body that must be present.
    pub(super) fn required(req: &Request) -> Result<Self, RestError> {
        Self::of(req)?.ok_or_else(|| RestError::bad_request("The request entity cannot be empty."))
    }

    pub(super) fn latest() -> Self {
        Self::at(i64::MAX, i64::MAX)
    }

    pub(super) fn earliest(properties: BTreeMap<String, String>) -> Self {
        Self { properties, ..Self::at(-1, -1) }
    }

    /// The body that creates a subscription at this position on another broker.
    pub(super) fn to_json(&self) -> Value {
        json!({
            "ledgerId": self.ledger,
            "entryId": self.entry,
            "batchIndex": self.batch_index,
            "excluded": self.excluded,
            "properties": self.properties,
        })
    }

    fn at(ledger: i64, entry: i64) -> Self {
        Self {
            ledger,
            entry,
            batch_index: None,
            partition: None,
            excluded: false,
            properties: BTreeMap::new(),
        }
    }

    fn from_fields(fields: &Map<String, Value>) -> Result<Self, RestError> {
        let field = |name: &str| fields.get(name).filter(|value| !value.is_null());
        let invalid = |name: &str, expected: &str| {
            let code = Code::BAD_REQUEST;
            let value = &fields[name];
            RestError::bad_request(format!(
                "{code}: the body is not a message id: {name} is {value}. Pass {expected}."
            ))
        };
        let id = |name| {
            field(name)
                .map_or(Some(-1), lenient_json::integer)
                .ok_or_else(|| invalid(name, "a 64-bit integer"))
        };
        let index = |name| match id(name).ok().and_then(|index| i32::try_from(index).ok()) {
            Some(index) => Ok(u32::try_from(index).ok()),
            None => Err(invalid(name, "a 32-bit integer")),
        };
        let flag = |name| {
            field(name)
                .map_or(Some(false), lenient_json::boolean)
                .ok_or_else(|| invalid(name, "true or false"))
        };
        Ok(Self {
            ledger: id("ledgerId")?,
            entry: id("entryId")?,
            batch_index: index("batchIndex")?,
            partition: index("partitionIndex")?,
            excluded: flag("excluded")? | flag("isExcluded")?,
            properties: field("properties").cloned().map(typed).transpose()?.unwrap_or_default(),
        })
    }

    /// The position at which a cursor starts reading when it is set to this message id.
    pub(super) fn start(&self) -> Target {
        let Ok(ledger) = u64::try_from(self.ledger).map(LedgerId) else { return Target::Earliest };
        match u64::try_from(self.entry).map(EntryId) {
            _ if self.ledger == i64::MAX => Target::Latest,
            Ok(entry) => Target::At {
                position: Position::new(ledger, entry),
                batch_index: self.batch_index,
                exclusive: self.excluded,
            },
            Err(_) => Target::At {
                position: Position::new(ledger, EntryId(0)),
                batch_index: None,
                exclusive: false,
            },
        }
    }

    /// Converts this message id to the end of the range to expire. Refuses an id of another partition.
    pub(super) fn expiry_end(&self, topic: &TopicName) -> Result<Target, RestError> {
        if let Some(partition) = self.partition.filter(|index| Some(*index) != topic.partition_index()) {
            return Err(RestError::precondition(format!(
                "{}: the message id belongs to partition {partition}, not to {topic}. Send the request to that partition.",
                Code::INVALID_POSITION
            )));
        }
        Ok(match self.start() {
            Target::At { position, .. } if self.entry < 0 => {
                Target::At { position, batch_index: None, exclusive: true }
            }
            other => other,
        })
    }
}
