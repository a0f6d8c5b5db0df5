//! The settings of brokers, under Pulsar's names. All values are strings.

use super::Properties;
use crate::maps::CollectMap as _;
use crate::request::Request;
use crate::response::{EmptyOk, Json, RestError, RestResult};
use crate::route::{DELETE, GET, POST, Route};
use crate::state::Rest;
use geminga_broker_auth::Permission::SuperUser;
use geminga_broker_catalog::SettingError;
use geminga_common::names::percent_decode;

pub(crate) fn routes() -> Vec<Route> {
    let at = |suffix: &str| format!("/admin/v2/brokers/configuration{suffix}");
    vec![
        Route::new(GET, at(""), SuperUser, names).doc("List the dynamic settings"),
        Route::new(GET, at("/values"), SuperUser, overrides)
            .doc("Get the dynamic settings that were changed"),
        Route::new(GET, at("/runtime"), SuperUser, runtime).doc("Get the broker's settings"),
        Route::new(POST, at("/{name}/{value}"), SuperUser, set)
            .doc("Change a dynamic setting on all brokers"),
        Route::new(DELETE, at("/{name}"), SuperUser, reset).doc("Restore the default of a dynamic setting"),
        Route::other_methods::<()>(at("/*"), SuperUser),
    ]
}

impl From<SettingError> for RestError {
    fn from(error: SettingError) -> Self {
        match error {
            SettingError::Store(error) => error.into(),
            SettingError::NotDynamic(_) | SettingError::Invalid(..) => Self::precondition(error.to_string()),
        }
    }
}

async fn names(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<Vec<String>>> {
    Ok(Json(rest.namespaces.settings().get().values().map(|(name, _)| name.to_owned()).collect()))
}

async fn overrides(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<Properties>> {
    Ok(Json(rest.namespaces.settings().get().overrides().clone()))
}

async fn runtime(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<Properties>> {
    let settings = rest.namespaces.settings().get();
    let defaults = rest.namespaces.defaults();
    let fixed = [
        ("clusterName", defaults.replication_name.clone()),
        ("defaultNumberOfNamespaceBundles", defaults.bundles.to_string()),
        ("maxMessageSize", rest.backend.0.max_message_size().to_string()),
    ];
    let all = settings.values().map(|(name, value)| (name, value.to_owned())).chain(fixed);
    Ok(Json(all.map(|(name, value)| (name.to_owned(), value)).collect_map()))
}

async fn set(rest: &Rest, req: &Request, _: &()) -> RestResult<EmptyOk> {
    let value = percent_decode(&req.param("value").replace('+', " "))
        .ok_or_else(|| RestError::bad_request("invalid percent-encoding in the path"))?;
    rest.namespaces.settings().set(req.param("name"), Some(&value)).await?;
    Ok(EmptyOk)
}

async fn reset(rest: &Rest, req: &Request, _: &()) -> RestResult<EmptyOk> {
    rest.namespaces.settings().set(req.param("name"), None).await?;
    Ok(EmptyOk)
}
