//! Where ledgers are stored: the racks and groups of bookies, the bookie affinity of namespaces, and the checks
//! of persistence policies.

use super::bookies::{admin, bookie_name};
use super::namespace_path;
use crate::extract::KnownNamespace;
use crate::maps::JsonMap;
use crate::query::{Query, QueryKind};
use crate::request::{Request, typed};
use crate::response::{Json, NoContent, RestError, RestResult, Retry};
use crate::route::{DELETE, GET, POST, Route};
use crate::state::Rest;
use geminga_bookie_client::ledgers::{StorageClass, StoreFailure};
use geminga_bookie_client::quorum::{ENSEMBLE_MAX, QuorumSpec};
use geminga_bookie_client::registry::View;
use geminga_bookie_client::registry::record::Labels;
use geminga_bookie_client::registry::settings::{Affinity, Rack};
use geminga_broker_auth::Permission;
use geminga_broker_catalog::Persistence;
use geminga_broker_cluster::bookies::{BookieAdmin, BookieError, find};
use geminga_common::error::Code;
use geminga_common::ids::BookieId;
use geminga_common::names::NamespaceName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const GROUP: Query = Query::new("group", QueryKind::Text, "The bookie's group. Required.");
/// The longest group, rack or host name, in bytes. Every node keeps them all in memory.
const NAME_MAX: usize = 255;

pub(crate) fn routes() -> Vec<Route> {
    use Permission::SuperUser;
    let rack = "/admin/v2/bookies/racks-info/{bookie}";
    let affinity = namespace_path("/persistence/bookieAffinity");
    vec![
        Route::new(GET, "/admin/v2/bookies/racks-info", SuperUser, racks)
            .doc("Get the rack settings of all bookies, by group"),
        Route::new(GET, rack, SuperUser, get_rack).doc("Get the rack setting of a bookie"),
        Route::new(POST, rack, SuperUser, set_rack)
            .query(&[GROUP])
            .body::<RackInfo>()
            .doc("Set the group and rack of a bookie"),
        Route::new(DELETE, rack, SuperUser, remove_rack).doc("Remove the group and rack setting of a bookie"),
        Route::new(GET, &affinity, SuperUser, get_affinity)
            .doc("Get the bookie affinity groups of a namespace"),
        Route::new(POST, &affinity, SuperUser, set_affinity)
            .body::<AffinityGroups>()
            .doc("Set the bookie affinity groups of a namespace"),
        Route::new(DELETE, &affinity, SuperUser, remove_affinity)
            .doc("Remove the bookie affinity groups of a namespace"),
    ]
}

/// The location of a bookie.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RackInfo {
    /// `RACK` or `ZONE/RACK`. If empty, the bookie's own configuration applies.
    rack: Option<String>,
    /// Only stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    hostname: Option<String>,
}

impl From<&Rack> for RackInfo {
    fn from(rack: &Rack) -> Self {
        Self { rack: Some(rack.rack.clone()), hostname: rack.hostname.clone() }
    }
}

/// The bookie groups of a namespace.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct AffinityGroups {
    /// The groups that store the ledgers, separated by commas.
    #[serde(rename = "bookkeeperAffinityGroupPrimary")]
    primary: Option<String>,
    /// The groups to use when the primary ones have too few bookies, separated by commas.
    #[serde(rename = "bookkeeperAffinityGroupSecondary", skip_serializing_if = "Option::is_none")]
    secondary: Option<String>,
}

/// The bookies and their settings. A standalone server has no settings.
async fn view(rest: &Rest) -> RestResult<View> {
    let Some(admin) = rest.backend.0.cluster().bookie_admin() else { return Ok(View::default()) };
    Ok(admin.view().await?)
}

async fn racks(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<JsonMap<JsonMap<RackInfo>>>> {
    let mut groups: JsonMap<JsonMap<RackInfo>> = JsonMap::default();
    for (id, rack) in &view(rest).await?.settings.racks {
        groups.get_or_default(rack.group.clone()).insert(id.to_string(), rack.into());
    }
    Ok(Json(groups))
}

/// The rack setting of the bookie that the path names. The setting outlives the bookie's removal.
async fn stored_rack(rest: &Rest, req: &Request) -> RestResult<(BookieId, Rack)> {
    let name = bookie_name(req)?;
    let mut view = view(rest).await?;
    let id = find(&view, &name).ok().map(|(id, _)| id.clone()).or_else(|| BookieId::new(&name));
    let stored = id.and_then(|id| view.settings.racks.remove_entry(&id));
    stored
        .ok_or_else(|| RestError::not_found(format!("Bookie rack placement configuration not found: {name}")))
}

async fn get_rack(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<RackInfo>> {
    Ok(Json((&stored_rack(rest, req).await?.1).into()))
}

async fn set_rack(rest: &Rest, req: &Request, _: &()) -> RestResult {
    let admin = admin(rest)?;
    let RackInfo { rack, hostname } = typed(req.json_required()?)?;
    let group = req.query(GROUP).unwrap_or_default().to_owned();
    if group.is_empty() || group.contains(|c: char| c == ',' || c.is_whitespace()) {
        return Err(RestError::precondition(
            "pass the bookie's group as ?group=NAME, without commas or spaces",
        ));
    }
    let rack = Rack { group, rack: rack.unwrap_or_default(), hostname };
    if [&rack.group, &rack.rack].into_iter().chain(&rack.hostname).any(|name| name.len() > NAME_MAX) {
        return Err(RestError::precondition(format!(
            "group, rack and hostname may have at most {NAME_MAX} bytes"
        )));
    }
    if rack.labels(&Labels::default()).is_none() {
        return Err(RestError::precondition(format!(
            "the rack is {:?}; expected RACK or ZONE/RACK",
            rack.rack
        )));
    }
    let view = admin.view().await?;
    admin.set_rack(find(&view, &bookie_name(req)?)?.0, Some(&rack)).await?;
    Ok(NoContent)
}

async fn remove_rack(rest: &Rest, req: &Request, _: &()) -> RestResult {
    let (id, _) = stored_rack(rest, req).await?;
    admin(rest)?.set_rack(&id, None).await?;
    Ok(NoContent)
}

async fn get_affinity(
    rest: &Rest,
    _: &Request,
    namespace: &NamespaceName,
) -> RestResult<Json<AffinityGroups>> {
    let affinity = view(rest).await?.settings.affinities.remove(&namespace.to_string());
    let affinity = affinity.ok_or_else(|| RestError::not_found("Namespace local-policies does not exist"))?;
    let joined = |groups: Vec<String>| Some(groups.join(",")).filter(|text| !text.is_empty());
    Ok(Json(AffinityGroups { primary: joined(affinity.primary), secondary: joined(affinity.secondary) }))
}

async fn set_affinity(rest: &Rest, req: &Request, namespace: &KnownNamespace) -> RestResult {
    let admin = admin(rest)?;
    let AffinityGroups { primary, secondary } = typed(req.json_required()?)?;
    let split = |text: Option<String>| -> Vec<String> {
        let text = text.unwrap_or_default();
        let mut groups: Vec<String> = text.split(',').map(|group| group.trim().to_owned()).collect();
        groups.retain(|group| !group.is_empty());
        groups.sort();
        groups.dedup();
        groups
    };
    let affinity = Affinity { primary: split(primary), secondary: split(secondary) };
    if affinity.primary.is_empty() {
        return Err(RestError::precondition("bookkeeperAffinityGroupPrimary must name at least one group"));
    }
    admin.set_affinity(&namespace.name, Some(&affinity)).await?;
    Ok(NoContent)
}

async fn remove_affinity(rest: &Rest, _: &Request, namespace: &KnownNamespace) -> RestResult {
    if let Some(admin) = rest.backend.0.cluster().bookie_admin() {
        admin.set_affinity(&namespace.name, None).await?;
    }
    Ok(NoContent)
}

/// Refuses a persistence policy that the object store, or the bookies of `namespace`, cannot fulfil. `None` checks the default quorum,
/// which applies once the namespace's policy is removed.
pub(super) async fn check_persistence(
    rest: &Rest,
    namespace: &NamespaceName,
    policy: Option<&Persistence>,
) -> RestResult<()> {
    let class = match policy.and_then(|it| it.storage_class.as_deref()).filter(|it| !it.is_empty()) {
        Some(name) => StorageClass::parse(name).ok_or_else(|| {
            RestError::bad_request(format!(
                "the storage class is {name:?}; expected `bookkeeper` or `object`"
            ))
        })?,
        None => rest.backend.0.default_class(),
    };
    if class == StorageClass::Object {
        return rest.backend.0.check_object_class().await.map_err(|StoreFailure { code, reason }| {
            let text = format!("{code}: {reason}");
            if code == Code::OBJECT_STORE_UNAVAILABLE {
                RestError::unavailable(Retry::Never, text)
            } else {
                RestError::precondition(text)
            }
        });
    }
    let ensemble = policy.map(checked_quorum).transpose()?.map(QuorumSpec::ensemble);
    match (rest.backend.0.cluster().bookie_admin(), ensemble) {
        (Some(admin), _) => Ok(admin.check_ensemble(namespace, ensemble).await?),
        (None, None | Some(1)) => Ok(()),
        (None, Some(ensemble)) => {
            let why =
                format!("the policy needs {ensemble} bookies, but a standalone server has one. Use 1/1/1");
            Err(BookieError::Refused(why).into())
        }
    }
}

fn checked_quorum(policy: &Persistence) -> RestResult<QuorumSpec> {
    let invalid = || RestError::bad_request(format!("the ensemble may have at most {ENSEMBLE_MAX} bookies"));
    policy.quorum().ok_or_else(invalid)
}

/// The persistence policy that applies where none is set.
pub(super) fn default_persistence(rest: &Rest) -> Value {
    let quorum =
        rest.backend.0.cluster().bookie_admin().map_or(QuorumSpec::SINGLE, BookieAdmin::default_quorum);
    let [ensemble, write_quorum, ack_quorum] =
        [quorum.ensemble(), quorum.write(), quorum.ack()].map(u32::cast_signed);
    let class = Some(rest.backend.0.default_class()).filter(|class| *class != StorageClass::default());
    let storage_class = class.map(|class| class.name().to_owned());
    json!(Persistence { ensemble, write_quorum, ack_quorum, mark_delete_rate_max: 0.0, storage_class })
}
