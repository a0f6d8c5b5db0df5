//! A broker's part of a support bundle.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The settings and recent warnings of one broker.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BrokerSupport {
    /// The broker's name.
    pub id: String,
    /// Why the broker did not answer, if it did not.
    pub error: Option<String>,
    /// The configuration in force, with its defaults.
    pub settings: Value,
    /// The kinds of warnings and errors in its log, with the most recent last.
    pub warnings: Vec<Warnings>,
}

/// The log events of one place in the code.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Warnings {
    /// Their number since the broker started.
    pub count: u64,
    /// The last five lines.
    pub latest: Vec<String>,
}
