//! Endpoint and credential setup for Google Cloud Storage, through its S3-compatible XML API. `bucket.rs`
//! implements the operations.
//!
//! Credentials are a service account's key, or the account of the machine or GKE workload. Without a key,
//! Google's IAM makes each signature. Uploads use signed URLs, which a user account cannot sign, so `gcloud`
//! user credentials are refused.

use super::bucket::Bucket;
use super::credentials::CachedCredentials;
use super::presigned::{Query, Sender, client_options, retry_config};
use super::setup::{SetUpError, below, client_settings};
use super::throttle::ThrottledConnector;
use crate::config::Config;
use geminga_common::clock::Clock;
use geminga_common::low_priority::LowPriorityPool;
use object_store::gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder, GoogleConfigKey};
use std::path::PathBuf;
use std::sync::Arc;

/// Signatures always cover this host, even with a custom endpoint.
const SIGNED_HOST: &str = "storage.googleapis.com";

/// Returns a hint for error messages if the environment has no credentials.
pub(super) fn credentials_hint(config: &Config) -> Option<String> {
    without_credentials(&from_environment(config), gcloud_file().is_some_and(|file| file.exists()))
}

fn from_environment(config: &Config) -> GoogleCloudStorageBuilder {
    if config.env_prefix.is_empty() {
        return GoogleCloudStorageBuilder::from_env();
    }
    let settings = client_settings(config, "GOOGLE_").into_iter();
    settings.fold(GoogleCloudStorageBuilder::new(), |builder, (key, value)| builder.with_config(key, value))
}

/// Returns the path where the `object_store` library looks for the file that `gcloud auth application-default
/// login` writes.
fn gcloud_file() -> Option<PathBuf> {
    Some(PathBuf::from(std::env::var_os("HOME")?).join(".config/gcloud/application_default_credentials.json"))
}

/// Refuses Google credentials that cannot sign URLs. Missing or malformed credential files are left for the
/// `object_store` library to report.
#[allow(clippy::disallowed_methods)] // the client reads the same file from the real disk
fn check_can_sign(builder: &GoogleCloudStorageBuilder, gcloud_file: Option<PathBuf>) -> Result<(), String> {
    use GoogleConfigKey as Key;
    #[derive(serde::Deserialize)]
    struct Credentials {
        r#type: String,
    }
    const ADVICE: &str = "cannot sign upload URLs. Set GOOGLE_APPLICATION_CREDENTIALS to a service account's key file, or remove \
                          these credentials to use the machine's service account";
    let value = |key| builder.get_config_value(&key);
    if value(Key::ServiceAccount).or(value(Key::ServiceAccountKey)).is_some() {
        return Ok(());
    }
    if value(Key::BearerToken).is_some() {
        return Err(format!("GOOGLE_BEARER_TOKEN {ADVICE}"));
    }
    let Some(file) = value(Key::ApplicationCredentials).map(PathBuf::from).or(gcloud_file) else {
        return Ok(());
    };
    match serde_json::from_slice::<Credentials>(&std::fs::read(&file).unwrap_or_default()) {
        Ok(Credentials { r#type }) if r#type != "service_account" => {
            Err(format!("{} holds credentials of type {:?}, which {ADVICE}", file.display(), r#type))
        }
        _ => Ok(()),
    }
}

fn without_credentials(builder: &GoogleCloudStorageBuilder, of_gcloud: bool) -> Option<String> {
    use GoogleConfigKey as Key;
    let ways = [Key::ServiceAccount, Key::ServiceAccountKey, Key::ApplicationCredentials, Key::BearerToken];
    let given = of_gcloud || ways.iter().any(|key| builder.get_config_value(key).is_some());
    (!given).then(|| {
        ". No credentials are given, so the machine's service account is requested from \
         metadata.google.internal. If it has none, set GOOGLE_APPLICATION_CREDENTIALS in the server's \
         environment to a service account's key file"
            .to_owned()
    })
}

/// Opens a prefix in a Google bucket.
///
/// # Errors
/// The settings or credentials are invalid.
pub(super) fn open(
    config: &Config,
    bucket: &str,
    prefix: &str,
    clock: Arc<dyn Clock>,
    connector: ThrottledConnector,
    pool: LowPriorityPool,
) -> Result<Bucket<GoogleCloudStorage>, SetUpError> {
    let options = client_options(&config.endpoint);
    let mut builder = from_environment(config)
        .with_http_connector(connector.clone())
        .with_bucket_name(bucket)
        .with_client_options(options.clone())
        .with_retry(retry_config());
    check_can_sign(&builder, gcloud_file()).map_err(SetUpError::Credentials)?;
    if !config.endpoint.is_empty() {
        builder = builder.with_base_url(config.endpoint.trim_end_matches('/'));
    }
    let refused = |error| SetUpError::Client(config.location(), error);
    let source = builder.clone().build().map_err(refused)?;
    let credentials = CachedCredentials::wrap(source.credentials(), pool);
    // With given credentials the library ignores the key file, and would sign as the machine's service account.
    let builder = builder.with_signing_credentials(source.signing_credentials().clone());
    let store = builder.with_credentials(credentials).build().map_err(refused)?;
    let signer = Arc::new(store.clone());
    let sender = Sender::new(signer, (&connector, &options), clock, Query::Signed).map_err(refused)?;
    let sender = sender.with_header("host", SIGNED_HOST);
    Ok(Bucket {
        store,
        sender,
        connector,
        prefix: below(prefix),
        create_headers: Vec::new(),
        checksums: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods)] // a file of a test
    fn credentials_that_cannot_sign_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let plain = GoogleCloudStorageBuilder::new;
        let file = dir.path().join("credentials.json");
        let named = plain().with_application_credentials(file.to_str().unwrap());
        assert_eq!(check_can_sign(&plain(), Some(file.clone())), Ok(()), "no file: the machine's account");
        for kind in ["authorized_user", "impersonated_service_account", "external_account"] {
            std::fs::write(&file, format!(r#"{{"type": "{kind}", "refresh_token": "hidden"}}"#)).unwrap();
            for refused in [check_can_sign(&plain(), Some(file.clone())), check_can_sign(&named, None)] {
                let refused = refused.unwrap_err();
                assert!(refused.contains(kind) && !refused.contains("hidden"), "{refused}");
            }
            assert_eq!(check_can_sign(&plain().with_service_account_path("key"), Some(file.clone())), Ok(()));
        }
        std::fs::write(&file, r#"{"type": "service_account"}"#).unwrap();
        assert_eq!(check_can_sign(&named, None), Ok(()));
        assert!(check_can_sign(&plain().with_bearer_token("t"), None).unwrap_err().contains("BEARER_TOKEN"));
    }

    #[test]
    fn missing_credentials_produce_a_hint() {
        let said = without_credentials(&GoogleCloudStorageBuilder::new(), false).unwrap();
        assert!(
            said.contains("metadata.google.internal") && said.contains("GOOGLE_APPLICATION_CREDENTIALS"),
            "{said}"
        );
        assert_eq!(without_credentials(&GoogleCloudStorageBuilder::new(), true), None);
        let file = GoogleCloudStorageBuilder::new().with_application_credentials("file");
        assert_eq!(without_credentials(&file, false), None);
    }
}
