//! Endpoint and credential setup for Amazon S3 and compatible stores. `bucket.rs` implements the operations.
//!
//! Credentials come from the standard AWS sources: environment, web identity, container role, profile or
//! instance role. They are never part of Geminga's configuration and never logged.

use super::aws_profile::{self, Profile};
use super::bucket::Bucket;
use super::checksummed::Checksums;
use super::credentials::CachedCredentials;
use super::environment::{self, encryption};
use super::presigned::{Query, Sender, client_options, retry_config};
use super::profile_refresh::RefreshingCredentials;
use super::setup::{SetUpError, below, endpoint, variables};
use super::throttle::ThrottledConnector;
use crate::config::{Config, redact_url};
use geminga_common::clock::Clock;
use geminga_common::low_priority::LowPriorityPool;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::signer::Url;
use std::sync::Arc;

/// Returns a hint for error messages if neither the environment nor a profile has credentials.
pub(super) fn credentials_hint(config: &Config) -> Option<String> {
    let (settings, profile) = from_environment(config).ok()?;
    without_credentials(&settings).filter(|_| profile.is_none())
}

/// Reads settings from the environment, and the AWS profile if the environment has no credentials.
///
/// # Errors
/// See [`environment::settings`] and [`aws_profile::read`].
fn from_environment(config: &Config) -> Result<(AmazonS3Builder, Option<Profile>), SetUpError> {
    let mut variables = variables(config);
    if !config.encryption_key.is_empty() {
        variables.insert(environment::ENCRYPTION.to_owned(), "aws:kms".to_owned());
        variables.insert(environment::KMS_KEY.to_owned(), config.encryption_key.clone());
    }
    with_profile(environment::settings(variables.clone().into_iter())?, &|name| variables.get(name).cloned())
}

fn with_profile(
    settings: AmazonS3Builder,
    environment: aws_profile::Environment<'_>,
) -> Result<(AmazonS3Builder, Option<Profile>), SetUpError> {
    use AmazonS3ConfigKey as Key;
    if without_credentials(&settings).is_none() {
        return Ok((settings, None));
    }
    let profile = aws_profile::read(environment).map_err(SetUpError::Credentials)?;
    if profile.is_none() {
        check_machine_role(&settings, environment).map_err(SetUpError::Credentials)?;
    }
    let region = profile.as_ref().and_then(|profile| profile.region.clone());
    Ok(match region.filter(|_| settings.get_config_value(&Key::Region).is_none()) {
        Some(region) => (settings.with_region(region), profile),
        None => (settings, profile),
    })
}

/// Refuses to fall back to the EC2 instance role if the environment forbids that or asks for other
/// credentials.
fn check_machine_role(
    settings: &AmazonS3Builder,
    environment: aws_profile::Environment<'_>,
) -> Result<(), String> {
    use AmazonS3ConfigKey as Key;
    for (key, set, missing) in [
        (Key::RoleArn, "AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE"),
        (
            Key::ContainerCredentialsFullUri,
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        ),
    ] {
        if settings.get_config_value(&key).is_some() {
            return Err(format!(
                "{set} is set without {missing}. Set both, or unset it to use the machine's role"
            ));
        }
    }
    if environment("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
    {
        return Err("none are given, and AWS_EC2_METADATA_DISABLED forbids using the machine's role. Set \
             AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, or unset \
             AWS_EC2_METADATA_DISABLED"
            .to_owned());
    }
    Ok(())
}

fn without_credentials(builder: &AmazonS3Builder) -> Option<String> {
    use AmazonS3ConfigKey as Key;
    let has = |key| builder.get_config_value(&key).is_some();
    let given = [Key::AccessKeyId, Key::WebIdentityTokenFile, Key::ContainerCredentialsRelativeUri]
        .into_iter()
        .any(has)
        || (has(Key::ContainerCredentialsFullUri) && has(Key::ContainerAuthorizationTokenFile));
    (!given).then(|| {
        ". No credentials are given, so the machine's role is requested from 169.254.169.254. If it has \
         none, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, AWS_PROFILE, or AWS_WEB_IDENTITY_TOKEN_FILE \
         and AWS_ROLE_ARN in the server's environment"
            .to_owned()
    })
}

/// Opens a prefix in an S3 bucket.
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
) -> Result<Bucket<AmazonS3>, SetUpError> {
    let (builder, profile) = from_environment(config)?;
    let create_headers = encryption(&builder);
    // The environment may also set an endpoint, for S3 or for all AWS services.
    let named = |key| builder.get_config_value(&key);
    let configured = Some(config.endpoint.clone()).filter(|endpoint| !endpoint.is_empty());
    let place = configured
        .or_else(|| named(AmazonS3ConfigKey::S3Endpoint))
        .or_else(|| named(AmazonS3ConfigKey::Endpoint));
    let options = client_options(place.as_deref().unwrap_or_default());
    let mut builder = builder
        .with_http_connector(connector.clone())
        .with_bucket_name(bucket)
        .with_client_options(options.clone())
        .with_retry(retry_config())
        .with_virtual_hosted_style_request(!config.path_style);
    if let Some(place) = place {
        let url = endpoint(&place)?;
        let place = if config.path_style { place } else { with_bucket(url, bucket)? };
        // In the `object_store` library, the S3 endpoint setting overrides the generic AWS endpoint.
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, place);
    }
    if !config.region.is_empty() {
        builder = builder.with_region(&config.region);
    }
    let refused = |error| SetUpError::Client(config.location(), error);
    if let Some(profile) = profile {
        let variables = variables(config);
        let reload = Arc::new(move || aws_profile::read(&|name| variables.get(name).cloned()));
        builder = builder.with_credentials(Arc::new(RefreshingCredentials::new(
            profile.keys,
            reload,
            clock.clone(),
            pool,
        )));
    } else if builder.get_config_value(&AmazonS3ConfigKey::AccessKeyId).is_none() {
        let source = builder.clone().build().map_err(refused)?;
        builder = builder.with_credentials(CachedCredentials::wrap(source.credentials(), pool));
    }
    let store = builder.build().map_err(refused)?;
    let signer = Arc::new(store.clone());
    let sender = Sender::new(signer, (&connector, &options), clock, Query::Signed).map_err(refused)?;
    Ok(Bucket {
        store,
        sender,
        connector,
        prefix: below(prefix),
        create_headers,
        checksums: Some(Checksums::default()),
    })
}

/// Puts the bucket name in front of the endpoint's host. In virtual-hosted style the `object_store` library
/// uses a custom endpoint unchanged, so S3 would take the first path segment as the bucket.
fn with_bucket(mut endpoint: Url, bucket: &str) -> Result<String, SetUpError> {
    let why = ". With offload.path_style = false the host must be a DNS name, not an IP address; \
         use a name or set it to true";
    let refused = |at: &Url| SetUpError::Endpoint(redact_url(at.as_str()), why);
    let host = endpoint.domain().ok_or_else(|| refused(&endpoint))?;
    if !host.strip_prefix(bucket).is_some_and(|rest| rest.starts_with('.')) {
        let host = format!("{bucket}.{host}");
        endpoint.set_host(Some(&host)).map_err(|_| refused(&endpoint))?;
    }
    Ok(endpoint.as_str().trim_end_matches('/').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_is_used_if_the_environment_has_no_credentials() {
        use AmazonS3ConfigKey as Key;
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("keys");
        let text = "[default]\naws_access_key_id=A\naws_secret_access_key=s\nregion=r\n";
        #[allow(clippy::disallowed_methods)] // a file of a test
        std::fs::write(&file, text).unwrap();
        let environment =
            |name: &str| (name == "AWS_SHARED_CREDENTIALS_FILE").then(|| file.to_str().unwrap().to_owned());
        let with = |builder| {
            let (settings, profile) = with_profile(builder, &environment).unwrap();
            (profile.map(|profile| profile.keys.key_id), settings.get_config_value(&Key::Region))
        };
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(with(AmazonS3Builder::new()), (some("A"), some("r")));
        assert_eq!(with(AmazonS3Builder::new().with_region("own")), (some("A"), some("own")));
        let own = AmazonS3Builder::new().with_access_key_id("own").with_secret_access_key("t");
        assert_eq!(with(own), (None, None));
    }

    /// The settings of an environment that has only these variables.
    fn resolve(variables: &[(&str, &str)]) -> Result<AmazonS3Builder, String> {
        let owned = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let variable = |name: &str| owned.clone().find(|(key, _)| key == name).map(|(_, value)| value);
        let resolved = with_profile(environment::settings(owned.clone()).unwrap(), &variable);
        resolved.map(|(settings, _)| settings).map_err(|error| error.to_string())
    }

    #[test]
    fn the_machine_role_is_not_used_against_the_environment() {
        for (variable, value) in [
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_EC2_METADATA_DISABLED", "TRUE"),
            ("AWS_ROLE_ARN", "arn:tier"),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://agent"),
        ] {
            let refused = resolve(&[(variable, value)]).map(drop).unwrap_err();
            assert!(refused.contains(variable), "{refused}");
            let keys = [(variable, value), ("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "s")];
            assert!(resolve(&keys).is_ok(), "{variable}");
        }
        let allowed =
            [("AWS_EC2_METADATA_DISABLED", "false"), ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://own/")];
        let endpoint = resolve(&allowed).unwrap().get_config_value(&AmazonS3ConfigKey::MetadataEndpoint);
        assert_eq!(endpoint.as_deref(), Some("http://own"));
    }

    #[test]
    fn the_bucket_is_in_the_host_unless_it_is_in_the_path() {
        let with =
            |text: &str| with_bucket(endpoint(text).unwrap(), "tier").map_err(|error| error.to_string());
        assert_eq!(with("https://s3.example.org:9000/").as_deref(), Ok("https://tier.s3.example.org:9000"));
        assert_eq!(with("http://tier.localhost:1").as_deref(), Ok("http://tier.localhost:1"));
        assert_eq!(with("http://tiers.example").as_deref(), Ok("http://tier.tiers.example"));
        assert!(with("http://127.0.0.1:9000").unwrap_err().contains("path_style"));
    }

    #[test]
    fn missing_credentials_produce_a_hint() {
        let said = without_credentials(&AmazonS3Builder::new()).unwrap();
        for word in ["169.254.169.254", "AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE"] {
            assert!(said.contains(word), "`{word}` is missing in {said}");
        }
        let given = AmazonS3Builder::new().with_access_key_id("a").with_secret_access_key("b");
        assert_eq!(without_credentials(&given), None);
        let file = AmazonS3Builder::new().with_config(AmazonS3ConfigKey::WebIdentityTokenFile, "/token");
        assert_eq!(without_credentials(&file), None);
    }
}
