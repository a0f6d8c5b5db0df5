//! Bookies and the repair of their ledgers.

use super::EmptyObject;
use crate::request::Request;
use crate::response::{Json, RestError, RestResult};
use crate::route::{ANY, GET, Route};
use crate::state::Rest;
use geminga_broker_core::auth::Permission;
use schemars::JsonSchema;
use serde::Serialize;

pub(crate) fn routes() -> Vec<Route> {
    use Permission::SuperUser;
    let at = |suffix: &str| format!("/admin/v2/bookies{suffix}");
    vec![
        Route::new(GET, at("/all"), SuperUser, list).doc("List bookies"),
        Route::new(GET, at("/repair"), SuperUser, repair)
            .doc("Get the state of ledger repair in a cluster (Geminga extension)"),
        Route::new(GET, at("/racks-info"), SuperUser, racks).doc("Get rack information (always empty)"),
        Route::unsupported::<()>(ANY, at("/racks-info/*"), SuperUser, "rack information over REST"),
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
    let ids = rest.broker.bookies().await?;
    Ok(Json(BookieList { bookies: ids.into_iter().map(|bookie_id| BookieInfo { bookie_id }).collect() }))
}

async fn repair(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<RepairReport>> {
    let missing = || RestError::not_implemented("ledger repair on a standalone server");
    let stats = rest.broker.audit_repairs().await.ok_or_else(missing)?;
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

async fn racks(_: &Rest, _: &Request, _: &()) -> RestResult<Json<EmptyObject>> {
    Ok(Json(EmptyObject {}))
}
