//! Reads a request's credentials from its headers and its connection.

use crate::request::{Request, tenant_of};
use axum::http::{HeaderMap, header};
use geminga_broker_auth::Credentials;
use geminga_broker_core::session::LoginRequest;
use geminga_broker_websocket::options::TOKEN;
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

/// The credentials of any request. Only a WebSocket handshake may have its token in the query, because a
/// browser cannot add headers to it.
pub(crate) fn of_request(req: &Request, connection: &ConnectionInfo) -> LoginRequest {
    let mut login = login_request(&req.headers, connection);
    if let Some(token) = req.query(TOKEN).filter(|_| req.segments.first().is_some_and(|first| first == "ws"))
    {
        let is_bearer = matches!(login.credentials, Credentials::Token(_) | Credentials::Malformed(_));
        // A browser may add cached Basic credentials or a certificate by itself. The token takes precedence.
        if !(is_bearer && req.headers.contains_key(header::AUTHORIZATION)) {
            login.credentials = Credentials::Token(token.strip_prefix("Bearer ").unwrap_or(token).into());
        }
    }
    if let [first, tenant, ..] = &req.segments[..]
        && first == "registry"
    {
        login.credentials = for_registry(login.credentials, tenant);
    }
    login
}

/// Many clients of a schema registry can only send a user name and a password. The password may thus be a token, and
/// the user is looked up in the registry's tenant.
fn for_registry(credentials: Credentials, tenant: &str) -> Credentials {
    let Credentials::Password(text) = &credentials else { return credentials };
    match (str::from_utf8(text).ok().and_then(|it| it.split_once(':')), tenant_of(tenant)) {
        (Some((user, secret)), Ok(tenant)) => {
            Credentials::from_secret(user, secret.as_bytes()).in_tenant(&tenant)
        }
        _ => credentials,
    }
}
