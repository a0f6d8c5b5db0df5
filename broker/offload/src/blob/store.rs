//! Opens the backend for a store URL: `s3://`, `gs://`, `az://` or `file://`.

use super::azure::{self, Azure};
use super::congestion::{ControlledConnector, Controller, Priority};
use super::directory::Directory;
use super::metered::Metered;
pub use super::setup::SetUpError;
use super::setup::{endpoint, variables};
use super::throttle::ThrottledConnector;
use super::{BlobStore, gcs, s3};
use crate::config::{Config, redact_url};
use crate::meters::Meters;
use geminga_common::clock::Clock;
use geminga_common::low_priority::LowPriorityPool;
use object_store::path::Path;
use std::sync::Arc;

/// The requests per second that throttling leaves to a write-ahead log. It has its own backoff, and after an outage its
/// producers wait for a recovery of up to 1200 requests.
const LOG_RATE_FLOOR: f64 = 300.0;

/// Opens the configured store without contacting it. Requests to a bucket are counted in `meters`, and
/// connections run on the low-priority pool `pool`. A `file://` store uses neither.
///
/// # Errors
/// See [`SetUpError`].
pub fn open(
    config: &Config,
    clock: Arc<dyn Clock>,
    meters: &Meters,
    pool: LowPriorityPool,
) -> Result<Arc<dyn BlobStore>, SetUpError> {
    open_shared(config, clock, meters, pool, Arc::default(), Priority::Bulk)
}

/// Like [`open`], for one of several clients that share the store's `controller`.
pub(crate) fn open_shared(
    config: &Config,
    clock: Arc<dyn Clock>,
    meters: &Meters,
    pool: LowPriorityPool,
    controller: Arc<Controller>,
    priority: Priority,
) -> Result<Arc<dyn BlobStore>, SetUpError> {
    reject_secrets(config)?;
    if !config.endpoint.is_empty() {
        endpoint(&config.endpoint)?;
    }
    let unsupported = || SetUpError::Url(redact_url(&config.url));
    let (scheme, rest) = config.url.split_once("://").ok_or_else(unsupported)?;
    if scheme == "file" && rest.starts_with('/') {
        return Ok(Arc::new(Directory::open(rest, clock)));
    }
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let prefix = prefix.trim_matches('/');
    if bucket.is_empty() || !["s3", "gs", "az"].contains(&scheme) {
        return Err(unsupported());
    }
    if Path::from(prefix).as_ref() != prefix {
        return Err(SetUpError::Prefix(redact_url(prefix)));
    }
    let env_prefix = &config.env_prefix;
    if !env_prefix.is_empty() && variables(config).is_empty() {
        let why = format!("no environment variable starts with {env_prefix}. Set them, or remove env_prefix");
        return Err(SetUpError::Credentials(why));
    }
    let counted = Metered::new(meters.clone(), bucket, &config.endpoint, pool.clone());
    let controlled = ControlledConnector {
        to: Arc::new(counted.clone()),
        controller,
        priority,
        is_for_store: Arc::new(move |request| counted.is_for_bucket(request)),
    };
    let floor = if priority == Priority::Log { LOG_RATE_FLOOR } else { 0.0 };
    let connector = ThrottledConnector::new(clock.clone(), controlled).with_floor(floor);
    let store: Arc<dyn BlobStore> = match scheme {
        "s3" => Arc::new(s3::open(config, bucket, prefix, clock, connector, pool)?),
        "gs" => Arc::new(gcs::open(config, bucket, prefix, clock, connector, pool)?),
        _ => Arc::new(Azure::open(config, bucket, prefix, clock, connector, pool)?),
    };
    Ok(store)
}

/// The store's URL as query engines write it. For Azure, they need the account in it.
#[must_use]
pub fn engine_url(config: &Config) -> String {
    let url = config.url.trim_end_matches('/');
    let Some(rest) = url.strip_prefix("az://") else { return url.to_owned() };
    let (container, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let account = variables(config).remove("AZURE_STORAGE_ACCOUNT_NAME").unwrap_or_default();
    format!("abfss://{container}@{account}.dfs.core.windows.net{prefix}")
}

/// Rejects user info, queries and fragments in the URL and the endpoint. A `file://` path may contain these
/// characters.
fn reject_secrets(config: &Config) -> Result<(), SetUpError> {
    for (key, url) in [("url", &config.url), ("endpoint", &config.endpoint)] {
        let Some((scheme, rest)) = url.split_once("://") else { continue };
        let host = rest.split('/').next().unwrap_or_default();
        if scheme != "file" && (host.contains('@') || rest.contains(['?', '#'])) {
            let by = match config.url.split(':').next() {
                Some("gs") => "GOOGLE_APPLICATION_CREDENTIALS",
                Some("az") => "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY",
                _ => "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE",
            };
            return Err(SetUpError::CredentialsInUrl { key, plain: redact_url(url), by });
        }
    }
    Ok(())
}

/// Returns a hint to append to a connection error if no credentials are configured.
pub(crate) fn credentials_hint(config: &Config) -> Option<String> {
    match config.url.split_once("://")?.0 {
        "s3" => s3::credentials_hint(config),
        "gs" => gcs::credentials_hint(config),
        "az" => azure::credentials_hint(config),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unsupported_url_lists_the_supported_schemes() {
        let clock: Arc<dyn Clock> = Arc::new(geminga_common::clock::ManualClock::at_wall_ms(0));
        for url in ["ftp://x/y", "gs://", "s3:///x", "file://x", "az:/x", "x"] {
            let config = Config { url: url.into(), ..Config::default() };
            let opened = open(&config, clock.clone(), &Meters::new(clock.clone()), LowPriorityPool::inline());
            let message = opened.map(drop).unwrap_err().to_string();
            assert!(message.contains("is not supported; use s3://bucket/prefix, gs://"), "{url}: {message}");
        }
    }

    #[test]
    fn a_prefix_that_the_client_would_change_is_refused_by_name() {
        let clock: Arc<dyn Clock> = Arc::new(geminga_common::clock::ManualClock::at_wall_ms(0));
        let refused = |url: String| {
            let config = Config { url, ..Config::default() };
            match open(&config, clock.clone(), &Meters::new(clock.clone()), LowPriorityPool::inline()) {
                Err(error @ SetUpError::Prefix(_)) => Some(error.to_string()),
                _ => None,
            }
        };
        for prefix in ["a~b", "a*", "{a}", "a[1]", "a^", "a|b", "50%", "a//b", "a/../b", "é"] {
            for scheme in ["s3", "gs", "az"] {
                let message = refused(format!("{scheme}://bucket/{prefix}/"));
                assert!(
                    message.is_some_and(|message| message.contains(&format!("'{prefix}'"))),
                    "{scheme} {prefix}"
                );
            }
        }
        for prefix in ["", "a", "a/b.c/d-e_f/", "a b,:;=+@&$!'()"] {
            assert_eq!(refused(format!("s3://bucket/{prefix}")), None);
        }
    }

    #[test]
    fn an_invalid_endpoint_is_rejected_before_the_client_sees_it() {
        for bad in ["localhost:9000", "http://h:1 ", "http://", "http://h:99999", "ftp://h", "h", "http:// h"]
        {
            let refused = endpoint(bad).unwrap_err().to_string();
            assert!(refused.contains("http://host:port"), "{bad}: {refused}");
        }
        for good in ["http://h:1", "https://h/account/", "http://[::1]:9000"] {
            assert!(endpoint(good).is_ok(), "{good}");
        }
    }

    #[test]
    fn credentials_in_a_url_are_rejected_without_being_shown() {
        let with = |url: &str, endpoint: &str| {
            reject_secrets(&Config { url: url.into(), endpoint: endpoint.into(), ..Config::default() })
                .map_err(|error| error.to_string())
        };
        let refused = with("s3://AKID:secret@bucket/a", "").unwrap_err();
        assert!(
            refused.starts_with(
                "offload.url must not contain credentials or a query; write it as 's3://bucket/a'. "
            ),
            "{refused}"
        );
        assert!(!refused.contains("secret") && !refused.contains("AKID"), "{refused}");
        assert!(with("s3://bucket/a?region=x", "").unwrap_err().starts_with("offload.url "));
        assert!(with("s3://bucket", "http://u:p@h:1").unwrap_err().starts_with("offload.endpoint "));
        assert_eq!(with("s3://bucket/a@b", "https://h:1/"), Ok(()));
        assert_eq!(with("file:///a?b@c#d", ""), Ok(()));
    }
}
