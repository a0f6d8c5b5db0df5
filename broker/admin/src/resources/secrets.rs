//! The encryption of stored secrets. Pulsar has none.

use crate::every_broker;
use crate::request::Request;
use crate::response::{Json, RestError, RestResult};
use crate::route::{GET, POST, Route};
use crate::state::Rest;
use geminga_api::users::SecretsStatus;
use geminga_broker_auth::Permission::SuperUser;
use geminga_broker_catalog::NamespaceError;
use geminga_common::metadata::cluster_level::Level;

const KEYS: &str = "/admin/v2/secrets/keys";

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(GET, "/admin/v2/secrets", SuperUser, status).doc("Count the stored secrets by their key"),
        Route::new(GET, KEYS, SuperUser, keys).doc("List the ids of this broker's keys"),
        Route::new(POST, "/admin/v2/secrets/encrypt", SuperUser, encrypt)
            .doc("Encrypt all stored secrets with the current key"),
    ]
}

async fn status(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<SecretsStatus>> {
    rest.namespaces.secrets().refresh().await.map_err(NamespaceError::from)?;
    Ok(Json(rest.namespaces.secrets().status().await?))
}

async fn keys(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<Vec<String>>> {
    Ok(Json(rest.namespaces.secrets().keys().ids()))
}

/// Every broker must have the same current key. Otherwise one could not read the result, or would go on using an old key.
async fn encrypt(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<SecretsStatus>> {
    super::require_level(rest, Level::TENANT_ISOLATION, "encrypting secrets").await?;
    let own = rest.namespaces.secrets().keys().ids();
    let current =
        own.first().ok_or_else(|| RestError::precondition("this broker has no key. Set secrets_key_file"))?;
    for (member, keys) in every_broker::ask(rest, KEYS, every_broker::TIMEOUT, async { own.clone() }).await? {
        let problem = match keys {
            Ok(keys) if keys.first() == Some(current) => continue,
            Ok(_) => format!("does not have the key {current} on the first line of its secrets_key_file"),
            Err(reason) => format!("did not list its keys: {reason}"),
        };
        return Err(RestError::precondition(format!("the broker {} {problem}", member.name())));
    }
    rest.namespaces.secrets().encrypt_all().await?;
    Ok(Json(rest.namespaces.secrets().status().await?))
}
