//! The answer of HTTP produce.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of each message, in the order of the request.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProduceResponse {
    pub message_publish_results: Vec<PublishResult>,
    /// -1 for raw bytes.
    pub schema_version: i64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PublishResult {
    /// `ledger:entry:partition`; absent if the message has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
    /// 0 if the message is durable.
    pub error_code: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_msg: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    pub schema_version: i64,
}

/// The start of the producer names of `geminga produce` and the console. A topic without subscriptions and retention keeps
/// their messages for seven days.
pub const OPERATOR_PRODUCER: &str = "geminga-produce-";
