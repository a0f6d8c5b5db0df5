//! Reads a request's credentials from its headers and its connection.

use axum::http::{HeaderMap, header};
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
        Some(value) => Credentials::from_authorization(value.as_bytes()),
        None => connection.certificate.clone().map_or(Credentials::None, Credentials::Certificate),
    };
    let original =
        headers.get(ORIGINAL_PRINCIPAL).map(|role| String::from_utf8_lossy(role.as_bytes()).into_owned());
    LoginRequest { credentials, original_principal: original, client: connection.address.clone() }
}
