//! Validates the `AWS_*` environment variables.
//!
//! Some requests are sent by the `object_store` client and some by `presigned.rs`. A variable that the client
//! knows is either honoured by both or rejected at startup, so none is silently ignored. Empty variables
//! count as unset.

use super::setup::SetUpError;
use object_store::ClientConfigKey;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

/// Server-side encryption headers for requests that create an object.
pub(super) type Headers = Vec<(&'static str, String)>;

pub(super) const ENCRYPTION: &str = "AWS_SERVER_SIDE_ENCRYPTION";
pub(super) const KMS_KEY: &str = "AWS_SSE_KMS_KEY_ID";
const BUCKET_KEY: &str = "AWS_SSE_BUCKET_KEY_ENABLED";

/// Pairs of environment variables in which the first needs the second. The last pair does not apply if
/// `AWS_ACCESS_KEY_ID` is set.
const PAIRS: [(&str, &str); 3] =
    [(KMS_KEY, ENCRYPTION), (BUCKET_KEY, ENCRYPTION), ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN")];

/// Builds the settings of the `object_store` S3 client from environment variables.
///
/// # Errors
/// A variable cannot be honoured. The error says what to do instead.
pub(super) fn settings(
    variables: impl Iterator<Item = (String, String)>,
) -> Result<AmazonS3Builder, SetUpError> {
    let mut settings = AmazonS3Builder::new();
    for (variable, value) in variables.filter(|(_, value)| !value.is_empty()) {
        let Some(key) = key(&variable) else { continue };
        if let Some(why) = refused(key, &value) {
            return Err(SetUpError::Environment(variable, why.to_owned()));
        }
        let value = if key == Key::MetadataEndpoint { value.trim_end_matches('/') } else { &value };
        settings = settings.with_config(key, value);
    }
    let has = |variable: &str| value(&settings, variable).is_some();
    let pairs = if has("AWS_ACCESS_KEY_ID") { &PAIRS[..2] } else { &PAIRS[..] };
    match pairs.iter().find(|(one, other)| has(one) && !has(other)) {
        Some((one, other)) => {
            Err(SetUpError::Environment((*one).to_owned(), format!("it needs {other}; set both or none")))
        }
        None => Ok(settings),
    }
}

/// Returns the `object_store` configuration key for an environment variable, if it has one.
fn key(variable: &str) -> Option<Key> {
    if variable == "AWS_EC2_METADATA_SERVICE_ENDPOINT" {
        // AWS's own tools use this variable name for the instance metadata endpoint.
        return Some(Key::MetadataEndpoint);
    }
    variable.starts_with("AWS_").then(|| variable.to_ascii_lowercase().parse().ok()).flatten()
}

fn value(settings: &AmazonS3Builder, variable: &str) -> Option<String> {
    settings.get_config_value(&key(variable)?)
}

/// Returns why an environment variable cannot be honoured, if so. Those for the endpoint and the bucket, and
/// `AWS_ALLOW_HTTP`, are accepted, because the offload settings override them.
fn refused(key: Key, value: &str) -> Option<&'static str> {
    let why = match key {
        Key::Encryption(_) if value == "sse-c" || key.as_ref() == "aws_sse_customer_key_base64" => {
            "customer-provided encryption keys are not supported; unset it and set \
             AWS_SERVER_SIDE_ENCRYPTION to AES256 or aws:kms, or use the bucket's default encryption"
        }
        Key::Checksum => "every upload carries Content-MD5, which buckets with Object Lock accept; unset it",
        Key::SkipSignature if on(value) => "every request is signed; unset it and give credentials",
        Key::S3Express if on(value) => "directory buckets are not supported; unset it and use another bucket",
        Key::ConditionalPut if value != "etag" => {
            "marking the bucket as this cluster's requires conditional writes (If-None-Match); unset it"
        }
        Key::VirtualHostedStyleRequest if on(value) => "unset it and set offload.path_style to false",
        Key::Client(ClientConfigKey::AllowHttp) => return None,
        Key::Client(_) => {
            "connection options are not supported; unset it. Use HTTPS_PROXY for a proxy and SSL_CERT_FILE \
             for a private CA"
        }
        _ => return None,
    };
    Some(why)
}

/// Parses a boolean variable. Any value that the `object_store` library does not read as false is true.
fn on(value: &str) -> bool {
    !["0", "false", "off", "no", "n"].contains(&&*value.to_ascii_lowercase())
}

/// Returns the server-side encryption headers that the `object_store` library sends, so that presigned
/// requests can send the same ones.
pub(super) fn encryption(settings: &AmazonS3Builder) -> Headers {
    let bucket_key = value(settings, BUCKET_KEY).map(|value| on(&value).to_string());
    let headers = [
        ("x-amz-server-side-encryption", value(settings, ENCRYPTION)),
        ("x-amz-server-side-encryption-aws-kms-key-id", value(settings, KMS_KEY)),
        ("x-amz-server-side-encryption-bucket-key-enabled", bucket_key),
    ];
    headers.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(variables: &[(&str, &str)]) -> Result<AmazonS3Builder, String> {
        let owned = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        settings(owned).map_err(|error| error.to_string())
    }

    #[test]
    fn unsupported_variables_are_rejected_with_advice() {
        for (variable, value, advice) in [
            ("AWS_SSE_CUSTOMER_KEY_BASE64", "a2V5", "default encryption"),
            ("AWS_SERVER_SIDE_ENCRYPTION", "sse-c", "default encryption"),
            ("AWS_SSE_KMS_KEY_ID", "k", "AWS_SERVER_SIDE_ENCRYPTION"),
            ("AWS_SSE_BUCKET_KEY_ENABLED", "true", "AWS_SERVER_SIDE_ENCRYPTION"),
            ("AWS_CHECKSUM_ALGORITHM", "sha256", "unset"),
            ("AWS_SKIP_SIGNATURE", "1", "credentials"),
            ("AWS_S3_EXPRESS", "true", "another bucket"),
            ("AWS_CONDITIONAL_PUT", "disabled", "If-None-Match"),
            ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true", "offload.path_style"),
            ("AWS_PROXY_URL", "http://p", "HTTPS_PROXY"),
            ("AWS_ALLOW_INVALID_CERTIFICATES", "true", "SSL_CERT_FILE"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "/token", "AWS_ROLE_ARN"),
        ] {
            let said = with(&[(variable, value)]).map(drop).unwrap_err();
            assert!(said.starts_with(variable) && said.contains(advice), "{variable}: {said}");
        }
    }

    #[test]
    fn harmless_and_unrelated_variables_are_accepted() {
        let fine = [
            ("AWS_SKIP_SIGNATURE", "false"),
            ("AWS_CHECKSUM_ALGORITHM", ""),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_PAGER", "less"),
            ("AWS_MAX_ATTEMPTS", "3"),
            ("PROXY_URL", "http://p"),
            ("AWS_ACCESS_KEY_ID", "a"),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://c"),
        ];
        assert_eq!(with(&fine).unwrap().get_config_value(&Key::AccessKeyId).as_deref(), Some("a"));
    }

    #[test]
    fn encryption_headers_match_the_clients() {
        let kms = with(&[
            ("AWS_SERVER_SIDE_ENCRYPTION", "aws:kms"),
            ("AWS_SSE_KMS_KEY_ID", "k"),
            ("AWS_SSE_BUCKET_KEY_ENABLED", "1"),
        ]);
        let headers = encryption(&kms.unwrap());
        let values: Vec<_> = headers.iter().map(|(_, value)| &value[..]).collect();
        assert_eq!(values, ["aws:kms", "k", "true"]);
        assert_eq!(encryption(&AmazonS3Builder::new()), []);
    }
}
