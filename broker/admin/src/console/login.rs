//! Signing in and out. The session cookie holds the user's own credentials, which are verified on every request.
//! Brokers therefore share no session state, and expiry and revocation apply at once.

use super::render::Outcome;
use crate::request::Request;
use crate::response::{RestError, RestResult};
use crate::routing::dispatch::Dispatcher;
use crate::{credentials, paths};
use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use geminga_broker_auth::AuthError;
use geminga_broker_gateway::Session;
use geminga_common::http::ConnectionInfo;
use serde_json::json;

const COOKIE: &str = "geminga_session";
const HOME: &str = "/console/";
/// Browsers drop a larger cookie.
const COOKIE_BYTES_MAX: usize = 4000;

/// The value of an `Authorization` header from the session cookie. A token is stored as it is, and a password
/// as `basic:` and base64.
fn authorization(cookie: &str) -> Option<HeaderValue> {
    let value = match cookie.strip_prefix("basic:") {
        Some(pair) => format!("Basic {}", STANDARD.encode(URL_SAFE_NO_PAD.decode(pair).ok()?)),
        None => format!("Bearer {cookie}"),
    };
    value.try_into().ok()
}

async fn authenticate(
    dispatcher: &Dispatcher,
    connection: &ConnectionInfo,
    mut headers: HeaderMap,
    cookie: Option<&str>,
) -> Result<Session, AuthError> {
    if let Some(value) = cookie.and_then(authorization) {
        headers.insert(header::AUTHORIZATION, value);
    }
    Ok(credentials::login_request(&headers, connection).authenticate(&dispatcher.core).await?.session)
}

/// The user's session, or `None` if the user must sign in. Without a cookie, the credentials are those that
/// the REST API accepts.
pub(super) async fn session(
    dispatcher: &Dispatcher,
    connection: &ConnectionInfo,
    req: &Request,
) -> RestResult<Option<Session>> {
    let lines = req.headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
    let cookie = lines
        .flat_map(|line| line.split(';'))
        .find_map(|pair| pair.trim().strip_prefix(COOKIE)?.strip_prefix('='));
    match authenticate(dispatcher, connection, req.headers.clone(), cookie).await {
        Err(AuthError::Refused(_)) => Ok(None),
        other => Ok(Some(other?)),
    }
}

/// Sends the user to the sign-in form, and from there back to the requested page.
pub(super) fn required(req: &Request, is_post: bool) -> Outcome {
    let next = req.uri.path_and_query().map(|target| target.as_str()).filter(|_| !is_post);
    Outcome::redirect(format!("/console/login{}", paths::query([("next", next)])))
}

fn set_cookie(connection: &ConnectionInfo, value: &str) -> String {
    let secure = connection.is_tls.then_some("; Secure");
    let expiry = value.is_empty().then_some("; Max-Age=0");
    let options = [secure, expiry].into_iter().flatten().collect::<String>();
    format!("{COOKIE}={value}; Path=/console; HttpOnly; SameSite=Strict{options}")
}

pub(super) async fn sign_in(
    dispatcher: &Dispatcher,
    connection: &ConnectionInfo,
    mut req: Request,
    body: Body,
) -> RestResult<Outcome> {
    req.limit_unauthenticated_body();
    req.read_form(body).await?;
    super::typed_fields::trim("login", true, &mut req.query);
    let field = |name| req.query_text(name).unwrap_or_default();
    let cookie = match field("token").trim() {
        "" => format!("basic:{}", URL_SAFE_NO_PAD.encode(format!("{}:{}", field("user"), field("password")))),
        token => token.to_owned(),
    };
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"\",;\\".contains(&byte);
    let refusal = if cookie.len() > COOKIE_BYTES_MAX
        || !cookie.bytes().all(is_plain)
        || authorization(&cookie).is_none()
    {
        format!("A token has at most {COOKIE_BYTES_MAX} characters, and no spaces, quotes or commas.")
    } else {
        match authenticate(dispatcher, connection, req.headers.clone(), Some(&cookie)).await {
            Ok(_) => {
                let next =
                    Some(field("next")).filter(|next| next.starts_with(HOME) && next.bytes().all(is_plain));
                return Ok(Outcome::Redirect(
                    next.unwrap_or(HOME).to_owned(),
                    Some(set_cookie(connection, &cookie)),
                ));
            }
            Err(error @ AuthError::Refused(_)) => error.to_string(),
            Err(error) => return Err(RestError::from(error)),
        }
    };
    Ok(Outcome::Refusal(StatusCode::FORBIDDEN, "login", json!({ "error": refusal, "next": field("next") })))
}

pub(super) fn sign_out(connection: &ConnectionInfo) -> Outcome {
    Outcome::Redirect("/console/login".to_owned(), Some(set_cookie(connection, "")))
}
