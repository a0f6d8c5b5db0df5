//! Reads a request's credentials from its headers and its connection.

use axum::http::{HeaderMap, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use geminga_broker_core::auth::Credentials;
use geminga_broker_core::session::LoginRequest;
use geminga_common::http::ConnectionInfo;

/// The header in which a proxy names its client's role.
const ORIGINAL_PRINCIPAL: &str = "x-original-principal";

/// The `Authorization` header takes precedence over a client certificate.
pub(crate) fn login_request(headers: &HeaderMap, connection: &ConnectionInfo) -> LoginRequest {
    let is_repeated = |name: &str| headers.get_all(name).iter().nth(1).is_some();
    let credentials = match headers.get(header::AUTHORIZATION) {
        _ if is_repeated(header::AUTHORIZATION.as_str()) || is_repeated(ORIGINAL_PRINCIPAL) => {
            Credentials::Malformed("the header Authorization or X-Original-Principal is repeated")
        }
        Some(value) => parse_authorization(value.as_bytes()),
        None => connection.certificate.clone().map_or(Credentials::None, Credentials::Certificate),
    };
    let original =
        headers.get(ORIGINAL_PRINCIPAL).map(|role| String::from_utf8_lossy(role.as_bytes()).into_owned());
    LoginRequest { credentials, original_principal: original, client: connection.address.clone() }
}

fn parse_authorization(value: &[u8]) -> Credentials {
    let (scheme, data) = value.split_at(value.iter().position(|byte| *byte == b' ').unwrap_or(value.len()));
    if scheme.eq_ignore_ascii_case(b"bearer") {
        return Credentials::Token(data.trim_ascii().to_vec());
    }
    if !scheme.eq_ignore_ascii_case(b"basic") {
        return Credentials::Malformed("the Authorization header must use the scheme Bearer or Basic");
    }
    let decoded = STANDARD.decode(data.trim_ascii());
    decoded
        .map_or(Credentials::Malformed("the Basic credentials are not valid base64"), Credentials::Password)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn basic_credentials_round_trip_and_other_schemes_are_refused(bytes: Vec<u8>) {
            let header = format!("bASic  {}", STANDARD.encode(&bytes));
            let parsed = parse_authorization(header.as_bytes());
            prop_assert!(matches!(parsed, Credentials::Password(decoded) if decoded == bytes));
            let other = [b"Bearerx", &bytes[..]].concat();
            prop_assert!(matches!(parse_authorization(&other), Credentials::Malformed(_)));
        }
    }
}
