//! Bookies, their drains, and the repair of their ledgers.

use crate::request::Request;
use crate::response::{Json, RestError, RestResult};
use crate::route::{DELETE, GET, PUT, Route};
use crate::state::Rest;
use axum::http::StatusCode;
use geminga_api::bookies::{BookieStatus, DrainStatus};
use geminga_bookie_client::registry::View;
use geminga_bookie_client::registry::record::{DiskSpace, NodeState};
use geminga_bookie_client::repair::drain::DrainRecord;
use geminga_broker_auth::Permission;
use geminga_broker_cluster::bookies::{BookieAdmin, BookieError, find};
use geminga_common::error::Coded as _;
use geminga_common::names::percent_decode;
use schemars::JsonSchema;
use serde::Serialize;

pub(crate) fn routes() -> Vec<Route> {
    use Permission::SuperUser;
    let at = |suffix: &str| format!("/admin/v2/bookies{suffix}");
    vec![
        Route::new(GET, at("/all"), SuperUser, list).doc("List bookies"),
        Route::new(GET, at("/repair"), SuperUser, repair)
            .doc("Get the state of ledger repair in a cluster (Geminga extension)"),
        Route::new(GET, at("/status"), SuperUser, status_of_all)
            .doc("Get the state of all bookies (Geminga extension)"),
        Route::new(GET, at("/status/{bookie}"), SuperUser, status)
            .doc("Get the state of a bookie (Geminga extension)"),
        Route::new(PUT, at("/drain/{bookie}"), SuperUser, drain)
            .doc("Start to empty a bookie (Geminga extension)"),
        Route::new(DELETE, at("/drain/{bookie}"), SuperUser, undrain)
            .doc("Let a bookie take new ledgers again (Geminga extension)"),
    ]
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct BookieList {
    bookies: Vec<BookieInfo>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct BookieInfo {
    bookie_id: String,
}

/// The state of ledger repair.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct RepairReport {
    /// Unreachable bookies.
    bookies_away: Vec<String>,
    bytes_copied: u64,
    entries_copied: u64,
    /// Whether this broker runs the repair.
    leader: bool,
    /// Ledgers that need repair.
    ledgers_due: u64,
    /// Ledgers scanned.
    ledgers_looked_at: u64,
    ledgers_repaired: u64,
    /// Whether a scan is in progress.
    looking: bool,
    open_ledgers_due: u64,
    stuck: Vec<StuckLedger>,
    /// Why the replication state is unknown, if it is.
    unknown_because: Option<String>,
    /// Whether all ledgers are fully replicated.
    whole: bool,
}

/// A ledger whose repair fails.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct StuckLedger {
    ledger_id: u64,
    reason: String,
}

async fn list(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<BookieList>> {
    let ids = rest.backend.bookies().await?;
    Ok(Json(BookieList { bookies: ids.into_iter().map(|bookie_id| BookieInfo { bookie_id }).collect() }))
}

async fn repair(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<RepairReport>> {
    let missing = || RestError::not_implemented("ledger repair on a standalone server");
    let stats = rest.backend.0.cluster().audit_repairs().await.ok_or_else(missing)?;
    let whole = stats.is_fully_replicated();
    let stuck = stats.stuck.into_iter().map(|(ledger, reason)| StuckLedger { ledger_id: ledger.0, reason });
    Ok(Json(RepairReport {
        bookies_away: stats.unreachable.iter().map(ToString::to_string).collect(),
        bytes_copied: stats.bytes,
        entries_copied: stats.entries,
        leader: stats.leader,
        ledgers_due: stats.due,
        ledgers_looked_at: stats.scanned,
        ledgers_repaired: stats.repaired,
        looking: stats.scanning,
        open_ledgers_due: stats.open_due,
        stuck: stuck.collect(),
        unknown_because: stats.unknown,
        whole,
    }))
}

impl From<BookieError> for RestError {
    fn from(error: BookieError) -> Self {
        let status = match error {
            BookieError::Unknown(_) => StatusCode::NOT_FOUND,
            BookieError::TooFewBookies(_) | BookieError::Refused(_) => StatusCode::PRECONDITION_FAILED,
            BookieError::Conflict => StatusCode::CONFLICT,
            BookieError::Unreadable(_) => StatusCode::INTERNAL_SERVER_ERROR,
            BookieError::Metadata(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, format!("{}: {error}", error.code()))
    }
}

pub(super) fn admin(rest: &Rest) -> RestResult<&BookieAdmin> {
    let why = "a standalone server has one built-in bookie. Send this request to a broker of a cluster";
    rest.backend.0.cluster().bookie_admin().ok_or_else(|| BookieError::Refused(why.to_owned()).into())
}

/// The id or address of the bookie that the path names.
pub(super) fn bookie_name(req: &Request) -> RestResult<String> {
    percent_decode(req.param("bookie"))
        .ok_or_else(|| RestError::bad_request("invalid percent-encoding in the bookie's name"))
}

async fn describe(admin: &BookieAdmin, view: &View, name: &str) -> Result<BookieStatus, BookieError> {
    let (id, record) = find(view, name)?;
    let key = admin.keys.rebalance(id);
    let rebalance = admin.metadata.get(&key).await?.map(|stored| DrainRecord::from_bytes(&stored.value));
    let rebalance = rebalance.transpose().map_err(|_| BookieError::Unreadable(key))?;
    let status = |drain: DrainRecord| DrainStatus {
        started_ms: drain.started_ms,
        drained: drain.drained,
        ledgers_moved: drain.ledgers_moved,
        bytes_moved: drain.bytes_moved,
        ledgers_left: drain.ledgers_left,
        bytes_left: drain.bytes_left,
        open_ledgers: drain.open_ledgers,
        seconds_left: drain.seconds_left,
        problem: drain.problem,
    };
    let drain = admin.progress(id, record).await?.map(status);
    let state = match (record.state, record.room) {
        (NodeState::ReadWrite, DiskSpace::Open) => "writable",
        (NodeState::ReadWrite, DiskSpace::NoNewLedgers) => "nearly_full",
        (NodeState::ReadWrite, _) => "full",
        (NodeState::Draining, _) if drain.as_ref().is_some_and(|drain| drain.drained) => "drained",
        (NodeState::Draining, _) => "draining",
        (NodeState::DataLoss | NodeState::Lost, _) => "data_loss",
        (NodeState::Provisioning | NodeState::ReadOnly | NodeState::Gone, _) => "read_only",
    };
    let labels = view.labels(id);
    Ok(BookieStatus {
        bookie_id: id.to_string(),
        address: record.address.clone(),
        state: state.to_owned(),
        running: view.bookies[id].live.is_some(),
        zone: labels.zone,
        rack: labels.rack,
        group: view.settings.racks.get(id).map(|rack| rack.group.clone()),
        free_bytes: view.settings.free_space.get(id).map(|free| free.bytes),
        drain,
        rebalance: rebalance.map(status),
    })
}

async fn status_of_all(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<Vec<BookieStatus>>> {
    describe_all(admin(rest)?).await.map(Json)
}

pub(super) async fn describe_all(admin: &BookieAdmin) -> RestResult<Vec<BookieStatus>> {
    let view = admin.view().await?;
    let mut all = Vec::new();
    for id in view.bookies.keys().filter(|id| view.record(id).is_some_and(|it| it.state != NodeState::Gone)) {
        all.push(describe(admin, &view, id.as_str()).await?);
    }
    Ok(all)
}

async fn status(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<BookieStatus>> {
    let admin = admin(rest)?;
    let name = bookie_name(req)?;
    Ok(Json(describe(admin, &admin.view().await?, &name).await?))
}

async fn drain(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<BookieStatus>> {
    admin(rest)?.drain(&bookie_name(req)?).await?;
    status(rest, req, &()).await
}

async fn undrain(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<BookieStatus>> {
    admin(rest)?.undrain(&bookie_name(req)?).await?;
    status(rest, req, &()).await
}
