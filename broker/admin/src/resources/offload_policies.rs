//! Offload policies as Pulsar's clients send them.
//!
//! Policies decide when to offload; the broker's configuration sets the store. Clients send all their fields
//! with every policy, so a field is accepted if it has the client's default or matches the configuration.

use crate::response::RestError;
use crate::state::Rest;
use geminga_broker_catalog::Policies;
use serde_json::{Value, json};

/// The error text of the 501 response to an offload request when no object store is configured.
pub(super) const NO_STORE: &str =
    "offloading, because no object store is configured. Set offload.url in the broker's configuration.";

/// The configured object store, as a policy names it.
struct OffloadStore<'a> {
    driver: &'a str,
    bucket: &'a str,
    endpoint: &'a str,
}

/// Refuses an offload policy if no object store is configured, or if the policy names another than the tenant's.
pub(super) fn check_object_store(
    rest: &Rest,
    tenant: &str,
    path: &str,
    value: &Value,
    is_off: bool,
) -> Result<(), RestError> {
    if !path.starts_with("offload") || is_off {
        return Ok(());
    }
    let tier = rest.backend.0.tier().ok_or_else(|| RestError::not_implemented(NO_STORE))?;
    let config = tier.config_of(tenant);
    let driver = config.driver();
    let (bucket, endpoint) = config.bucket();
    let store = OffloadStore { driver, bucket, endpoint };
    let Value::Object(fields) = value else { return Ok(()) };
    match fields.iter().find(|(name, value)| !value.is_null() && !is_acceptable(&store, name, value)) {
        Some((name, _)) => Err(RestError::not_implemented(format!(
            "setting {name} in a policy. The broker's configuration selects the object store \
                 (driver {driver}, bucket '{bucket}')."
        ))),
        None => Ok(()),
    }
}

/// Whether a field of a submitted offload policy is accepted: it is one that users may choose, such as a
/// threshold, or it has its default value, or it matches the configured object store.
fn is_acceptable(store: &OffloadStore, name: &str, value: &Value) -> bool {
    let text = value.as_str().unwrap_or_default();
    match name {
        "managedLedgerOffloadThresholdInBytes"
        | "managedLedgerOffloadThresholdInSeconds"
        | "managedLedgerOffloadDeletionLagInMillis"
        | "managedLedgerOffloadedReadPriority" => true,
        // `S3` is Pulsar's driver for S3-compatible stores.
        "managedLedgerOffloadDriver" => {
            text.eq_ignore_ascii_case(store.driver) || (text == "S3" && store.driver == "aws-s3")
        }
        // Clients derive these flags from the driver name, so either value is accepted.
        "s3Driver" | "gcsDriver" | "fileSystemDriver" => value.is_boolean(),
        // Any region is accepted, because the bucket determines the region.
        _ if name.ends_with("OffloadRegion") => value.is_string(),
        _ if name.ends_with("OffloadBucket") => text == store.bucket,
        _ if name.ends_with("OffloadServiceEndpoint") => text.trim_end_matches('/') == store.endpoint,
        _ => is_default(name, value),
    }
}

/// Whether the value is what Pulsar 4.2 clients send for an unset field.
fn is_default(name: &str, value: &Value) -> bool {
    match name {
        "offloadersDirectory" => *value == json!("./offloaders"),
        "managedLedgerExtraConfigurations" => *value == json!({}),
        "s3ManagedLedgerOffloadRoleSessionName" => *value == json!("pulsar-s3-offload"),
        "managedLedgerOffloadMaxThreads" | "managedLedgerOffloadReadThreads" => *value == json!(2),
        "managedLedgerOffloadPrefetchRounds" => *value == json!(1),
        _ if name.ends_with("OffloadMaxBlockSizeInBytes") => {
            [json!(64 << 20), json!(128 << 20)].contains(value)
        }
        _ if name.ends_with("OffloadReadBufferSizeInBytes") => *value == json!(1 << 20),
        _ => false,
    }
}

/// Synchronizes the thresholds and deletion lag, which a namespace stores both as separate fields and inside
/// its offload policies. As in Pulsar, the last write applies to both.
pub(super) fn sync_offload_fields(policies: &mut Policies, changed: &str) {
    let Policies { offload_threshold, offload_threshold_in_seconds, offload_deletion_lag_ms, .. } = policies;
    match (changed, &mut policies.offload_policies) {
        ("offload_threshold", Some(shared)) => {
            shared.managed_ledger_offload_threshold_in_bytes = Some(*offload_threshold);
        }
        ("offload_threshold_in_seconds", Some(shared)) => {
            shared.managed_ledger_offload_threshold_in_seconds = Some(*offload_threshold_in_seconds);
        }
        ("offload_deletion_lag_ms", Some(shared)) => {
            shared.managed_ledger_offload_deletion_lag_in_millis = *offload_deletion_lag_ms;
        }
        ("offload_policies", Some(shared)) => {
            *offload_threshold = shared.managed_ledger_offload_threshold_in_bytes.unwrap_or(-1);
            *offload_threshold_in_seconds = shared.managed_ledger_offload_threshold_in_seconds.unwrap_or(-1);
            *offload_deletion_lag_ms = shared.managed_ledger_offload_deletion_lag_in_millis;
        }
        ("offload_policies", None) => {
            *offload_threshold = -1;
            *offload_threshold_in_seconds = -1;
            *offload_deletion_lag_ms = None;
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_broker_catalog::OffloadPolicies;

    fn store() -> OffloadStore<'static> {
        OffloadStore { driver: "aws-s3", bucket: "tier", endpoint: "http://s3:9000" }
    }

    #[test]
    fn client_defaults_are_accepted_and_another_store_is_refused() {
        // What Pulsar's Java client 4.2.4 sends with a driver, a bucket, an endpoint and one threshold set.
        let sent = json!({
            "offloadersDirectory": "./offloaders", "managedLedgerOffloadDriver": "aws-s3",
            "managedLedgerOffloadMaxThreads": 2, "managedLedgerOffloadReadThreads": 2,
            "managedLedgerOffloadPrefetchRounds": 1, "managedLedgerOffloadThresholdInSeconds": -1,
            "managedLedgerOffloadThresholdInBytes": 100, "managedLedgerOffloadDeletionLagInMillis": 0,
            "managedLedgerOffloadedReadPriority": "TIERED_STORAGE_FIRST", "managedLedgerExtraConfigurations": {},
            "s3ManagedLedgerOffloadRegion": "r", "s3ManagedLedgerOffloadBucket": "tier",
            "s3ManagedLedgerOffloadServiceEndpoint": "http://s3:9000/",
            "s3ManagedLedgerOffloadMaxBlockSizeInBytes": 67_108_864,
            "s3ManagedLedgerOffloadReadBufferSizeInBytes": 1_048_576,
            "s3ManagedLedgerOffloadRoleSessionName": "pulsar-s3-offload",
            "gcsManagedLedgerOffloadMaxBlockSizeInBytes": 134_217_728,
            "gcsManagedLedgerOffloadReadBufferSizeInBytes": 1_048_576,
            "managedLedgerOffloadBucket": "tier", "managedLedgerOffloadRegion": "r",
            "managedLedgerOffloadServiceEndpoint": "http://s3:9000",
            "managedLedgerOffloadMaxBlockSizeInBytes": 67_108_864,
            "managedLedgerOffloadReadBufferSizeInBytes": 1_048_576,
            "s3Driver": true, "gcsDriver": false, "fileSystemDriver": false
        });
        for (name, value) in sent.as_object().unwrap() {
            assert!(is_acceptable(&store(), name, value), "{name}");
        }
        for (name, value) in [
            ("managedLedgerOffloadDriver", json!("azureblob")),
            ("managedLedgerOffloadBucket", json!("other")),
            ("s3ManagedLedgerOffloadServiceEndpoint", json!("http://elsewhere")),
            ("s3ManagedLedgerOffloadCredentialId", json!("key")),
            ("s3ManagedLedgerOffloadMaxBlockSizeInBytes", json!(5)),
            ("offloadersDirectory", json!("/plugins")),
        ] {
            assert!(!is_acceptable(&store(), name, &value), "{name}");
        }
    }

    #[test]
    fn the_last_write_applies_to_both_copies() {
        let shared = |bytes| OffloadPolicies {
            managed_ledger_offload_threshold_in_bytes: Some(bytes),
            ..OffloadPolicies::default()
        };
        let mut policies = Policies { offload_policies: Some(shared(0)), ..Policies::default() };
        sync_offload_fields(&mut policies, "offload_policies");
        assert_eq!(policies.offload_threshold, 0);
        policies.offload_threshold = -1;
        sync_offload_fields(&mut policies, "offload_threshold");
        assert_eq!(policies.offload_policies, Some(shared(-1)));
        policies.offload_threshold = 5;
        sync_offload_fields(&mut policies, "offload_threshold");
        policies.offload_policies = Some(OffloadPolicies::default());
        sync_offload_fields(&mut policies, "offload_policies");
        assert_eq!(policies.offload_threshold, -1, "policies without a threshold clear it");
        policies.offload_threshold = 0;
        policies.offload_deletion_lag_ms = Some(7);
        policies.offload_policies = None;
        sync_offload_fields(&mut policies, "offload_policies");
        let left = (
            policies.offload_threshold,
            policies.offload_threshold_in_seconds,
            policies.offload_deletion_lag_ms,
        );
        assert_eq!(left, (-1, -1, None));
    }
}
