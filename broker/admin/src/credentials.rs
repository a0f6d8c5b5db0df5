//! Reads a request's credentials from its headers and its connection.

use crate::request::{Request, tenant_of};
use axum::http::{HeaderMap, header};
use geminga_broker_auth::Credentials;
use geminga_broker_gateway::session::LoginRequest;
use geminga_broker_websocket::options::TOKEN;
use geminga_common::http::ConnectionInfo;
use geminga_common::names::TenantName;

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
    login.credentials = match &req.segments[..] {
        [first, tenant, rest @ ..] if first == "registry" => {
            let credentials = match (login.credentials, rest.first()) {
                // The registry's own port takes the namespace from the user name.
                (Credentials::Password(text), Some(local)) => {
                    let prefix = format!("{tenant}/{local}/");
                    Credentials::Password(text.strip_prefix(prefix.as_bytes()).unwrap_or(&text).to_vec())
                }
                (other, _) => other,
            };
            from_basic(credentials, tenant_of(tenant).ok().as_ref())
        }
        [first, ..] if first == "api" => from_basic(login.credentials, None),
        _ => login.credentials,
    };
    login
}

/// Many clients of a schema registry or of RabbitMQ's management API can only send a user name and a password. The
/// password may thus be a token. The user is looked up in `tenant`, if there is one.
fn from_basic(credentials: Credentials, tenant: Option<&TenantName>) -> Credentials {
    let Credentials::Password(text) = &credentials else { return credentials };
    let Some((user, secret)) = str::from_utf8(text).ok().and_then(|it| it.split_once(':')) else {
        return credentials;
    };
    tenant.into_iter().fold(Credentials::from_secret(user, secret.as_bytes()), Credentials::in_tenant)
}
