//! Functions and connectors, their packages and their state.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// What a package holds and a worker runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum FunctionKind {
    Function,
    Source,
    Sink,
}

impl FunctionKind {
    pub const ALL: [Self; 3] = [Self::Function, Self::Source, Self::Sink];
}

impl fmt::Display for FunctionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Function => "function",
            Self::Source => "source",
            Self::Sink => "sink",
        })
    }
}

/// A function, source or sink.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FunctionSummary {
    pub name: String,
    pub kind: FunctionKind,
    pub instances: u32,
    /// The instances that are running.
    pub running: u32,
    /// The topics or patterns that it reads.
    pub inputs: Vec<String>,
    /// The messages that it has not acknowledged. Null for a source, a pattern, or a topic that cannot be read.
    pub backlog: Option<u64>,
    /// Why instances do not run, and settings that can lose messages.
    pub problems: Vec<String>,
}

/// The description of a package.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct PackageMetadata {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contact: Option<String>,
    pub create_time: i64,
    pub modification_time: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub properties: Option<BTreeMap<String, String>>,
}

/// One value of a function's state.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StateValue {
    /// In base64. A counter has eight bytes, big-endian.
    pub value: String,
    /// How often the value has been replaced.
    pub version: u64,
    pub is_counter: bool,
}
