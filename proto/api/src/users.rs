//! Users, revoked tokens and stored secrets.

use crate::acls::Acl;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The hash function of a SCRAM credential.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, JsonSchema)]
pub enum ScramMechanism {
    /// RFC 7677.
    #[serde(rename = "SCRAM-SHA-256")]
    Sha256,
    /// The same with SHA-512.
    #[serde(rename = "SCRAM-SHA-512")]
    Sha512,
}

/// A token that is refused although its signature is valid.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RevokedToken {
    /// Its claim `sub`.
    pub subject: Option<String>,
    /// When it expires, in milliseconds since 1970. The record is dropped afterwards.
    pub expires_ms: Option<u64>,
}

/// A user, without its secrets.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UserSummary {
    pub name: String,
    /// Its role. Inside the tenant, grants and ACLs may use the name instead.
    pub role: String,
    /// Whether it administers the tenant.
    #[serde(default)] // release 0.3 lacks it
    #[schemars(with = "bool", !default)]
    pub is_administrator: Option<bool>,
    /// The SCRAM mechanisms for which it has a password, with the rounds of each hash.
    pub iterations: BTreeMap<ScramMechanism, u32>,
    /// The ids of its access keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub access_keys: Vec<String>,
}

/// The rights that name a user or its role.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UserRights {
    /// Whether it administers the tenant. Deleting the user ends that.
    pub is_administrator: bool,
    /// Its grants and ACLs, by namespace. They outlive the user.
    pub acls: BTreeMap<String, Vec<Acl>>,
}

/// The secret of an access key.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSecret {
    /// 1 to 512 bytes. It is stored encrypted if the broker has a `secrets_key_file`.
    pub secret: String,
}

/// The password of a user, or its hash.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewPassword {
    /// 1 to 512 bytes, without control characters.
    pub password: Option<String>,
    /// The hash in a line of Mosquitto's password file. SCRAM cannot use it.
    #[serde(skip_serializing_if = "Option::is_none")] // release 0.3 refuses the field
    pub mosquitto_hash: Option<String>,
}

/// The token to revoke.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Revocation {
    /// The JSON Web Token. Only a hash of it is stored.
    pub token: String,
}

/// How the cluster's secrets are stored, as one broker sees them.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecretsStatus {
    /// The ids of the broker's keys. The first one encrypts.
    pub keys: Vec<String>,
    /// The number of secrets that are not encrypted.
    pub unencrypted: u64,
    /// The number of those under the first key.
    pub under_current_key: u64,
    /// The number of those under another of its keys.
    pub under_older_keys: u64,
    /// The secrets whose key it lacks.
    pub unreadable: Vec<String>,
}
