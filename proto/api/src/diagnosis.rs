//! The answers of `explain` for a topic and of `doctor` for the cluster.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How urgent a finding is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Nothing is wrong.
    Ok,
    /// The behaviour is intended, but may surprise.
    Info,
    /// Work is delayed, or redundancy is reduced.
    Warning,
    /// Work has stopped, or data is at risk.
    Critical,
}

/// One cause, with its numbers and its remedy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// The stable name of the cause, such as `consumer_unacked_limit`.
    pub cause: String,
    /// How urgent the finding is.
    pub severity: Severity,
    /// The topic or partition that the finding is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The subscription that the finding is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscription: Option<String>,
    /// A few sentences for a person. They contain names that clients have chosen.
    pub text: String,
    /// A shell command that helps. An upper-case word in it stands for a value to choose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

/// The findings about a topic or a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Diagnosis {
    /// At least one finding, the most urgent first.
    pub findings: Vec<Finding>,
}
