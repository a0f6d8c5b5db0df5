//! The compatibility level and the mode, of the namespace or of one subject.

use super::access::{Registry, subject};
use super::bodies::{Answer, object};
use super::errors::{INVALID_LEVEL, INVALID_MODE, NO_LEVEL, NO_MODE, coded};
use super::{ADMINISTRATOR, CLIENT, path};
use crate::query::Query;
use crate::request::Request;
use crate::response::{Json, RestResult};
use crate::route::{DELETE, GET, PUT, Route};
use crate::state::Rest;
use geminga_broker_schema::subjects::{Compatibility, Mode, Settings, settings};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const INHERITED: Query =
    Query::flag("defaultToGlobal", "Return the namespace's value if the subject has none.");
const FORCE: Query = Query::flag("force", "Allow the mode IMPORT although versions exist.");

pub(super) fn routes() -> Vec<Route> {
    let mut routes = Vec::new();
    for (suffix, owner) in [("", "the namespace"), ("/{subject}", "a subject")] {
        let config = path(&format!("/config{suffix}"));
        let mode = path(&format!("/mode{suffix}"));
        routes.extend([
            Route::new(GET, &config, CLIENT, get_config)
                .query(&[INHERITED])
                .doc(format!("Get the compatibility level of {owner}")),
            Route::new(PUT, &config, ADMINISTRATOR, set_config)
                .body::<Value>()
                .doc(format!("Set the compatibility level of {owner}")),
            Route::new(DELETE, &config, ADMINISTRATOR, remove_config)
                .doc(format!("Remove the compatibility level of {owner}")),
            Route::new(GET, &mode, CLIENT, get_mode)
                .query(&[INHERITED])
                .doc(format!("Get the registry mode of {owner}")),
            Route::new(PUT, &mode, ADMINISTRATOR, set_mode)
                .query(&[FORCE])
                .body::<Value>()
                .doc(format!("Set the registry mode of {owner}")),
            Route::new(DELETE, &mode, ADMINISTRATOR, remove_mode)
                .doc(format!("Remove the registry mode of {owner}")),
        ]);
    }
    routes
}

/// The settings of the path's subject or namespace, and whether a missing one is answered with its default.
async fn read(rest: &Rest, req: &Request, registry: &Registry) -> RestResult<(Settings, bool)> {
    let shared = settings::settings(&registry.subjects, None).await?;
    if !req.has_param("subject") {
        return Ok((shared, true));
    }
    let own = settings::settings(&registry.subjects, Some(&registry.readable(rest, req)?)).await?;
    let own = Settings { mode: shared.mode.filter(|it| *it == Mode::ReadOnlyOverride).or(own.mode), ..own };
    Ok(if req.flag(INHERITED) { (own.within(shared), true) } else { (own, false) })
}

/// Returns the earlier settings.
async fn change(
    req: &Request,
    registry: &Registry,
    edit: &(dyn Fn(&mut Settings) + Sync),
) -> RestResult<Settings> {
    let name = req.has_param("subject").then(|| subject(req)).transpose()?;
    Ok(settings::configure(&registry.subjects, name.as_deref(), req.flag(FORCE), edit).await?)
}

fn config(settings: Settings, has_default: bool) -> Answer {
    if !has_default && settings.compatibility.is_none() && settings.normalize.is_none() {
        return Err(coded(NO_LEVEL, "the subject has no compatibility level of its own"));
    }
    let level = settings.compatibility.or(has_default.then(Compatibility::default));
    let fields = [("compatibilityLevel", json!(level)), ("normalize", json!(settings.normalize))];
    Ok(Json(fields.into_iter().filter(|(_, value)| !value.is_null()).collect()))
}

fn mode(settings: Settings, has_default: bool) -> Answer {
    let mode = settings.mode.or(has_default.then(Mode::default));
    Ok(Json(json!({ "mode": mode.ok_or_else(|| coded(NO_MODE, "the subject has no mode of its own"))? })))
}

/// Parses a name in any case.
fn named<T: DeserializeOwned>(value: &Value) -> Option<T> {
    serde_json::from_value(value.as_str()?.to_ascii_uppercase().into()).ok()
}

async fn get_config(rest: &Rest, req: &Request, registry: &Registry) -> Answer {
    read(rest, req, registry).await.and_then(|(settings, has_default)| config(settings, has_default))
}

async fn set_config(_: &Rest, req: &Request, registry: &Registry) -> Answer {
    let body = object(req.body())?;
    let mut given = Settings::default();
    let levels = "the level must be NONE, BACKWARD, FORWARD or FULL; the last three may end in _TRANSITIVE";
    for (field, value) in &body {
        match (field.as_str(), value) {
            ("compatibility", _) => {
                given.compatibility = Some(named(value).ok_or_else(|| coded(INVALID_LEVEL, levels))?)
            }
            ("normalize", Value::Bool(flag)) => given.normalize = Some(*flag),
            _ => {
                return Err(coded(
                    INVALID_LEVEL,
                    "only the settings compatibility and normalize are supported",
                ));
            }
        }
    }
    if given == Settings::default() {
        return Err(coded(INVALID_LEVEL, levels));
    }
    change(req, registry, &|settings| *settings = given.within(*settings)).await?;
    Ok(Json(body.into()))
}

async fn remove_config(_: &Rest, req: &Request, registry: &Registry) -> Answer {
    let before = change(req, registry, &|it| (it.compatibility, it.normalize) = (None, None)).await?;
    config(before, !req.has_param("subject"))
}

async fn get_mode(rest: &Rest, req: &Request, registry: &Registry) -> Answer {
    read(rest, req, registry).await.and_then(|(settings, has_default)| mode(settings, has_default))
}

async fn set_mode(_: &Rest, req: &Request, registry: &Registry) -> Answer {
    let invalid = || coded(INVALID_MODE, "the mode must be READWRITE, READONLY, READONLY_OVERRIDE or IMPORT");
    let given: Mode = object(req.body())?.get("mode").and_then(named).ok_or_else(invalid)?;
    change(req, registry, &|settings| settings.mode = Some(given)).await?;
    Ok(Json(json!({ "mode": given })))
}

async fn remove_mode(_: &Rest, req: &Request, registry: &Registry) -> Answer {
    mode(change(req, registry, &|settings| settings.mode = None).await?, !req.has_param("subject"))
}
