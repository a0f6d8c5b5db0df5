//! Records this broker's traffic, and adds up the records of all brokers.

use super::overview::broker_activity;
use crate::every_broker::{self, LOCAL, TIMEOUT};
use crate::history::{History, INTERVAL_MS};
use crate::request::Request;
use crate::response::{Json, RestResult};
use crate::route::{GET, Route};
use crate::state::Rest;
use geminga_api::history::{ClusterHistory, Sample};
use geminga_broker_auth::Permission;
use geminga_broker_gateway::session::Admin;
use geminga_common::connections::ConnectionLimiter;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::sleep;

/// Counters are read this often, because a tenant counts as recently active for only a few seconds.
const READ_INTERVAL_MS: u64 = INTERVAL_MS / 2;
/// Counting the backlog asks every loaded topic, so it happens this rarely, and only after traffic.
const BACKLOG_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(GET, "/admin/v2/history", Permission::SuperUser, of_cluster)
            .query(&[LOCAL])
            .doc("Get the traffic, backlog and publish latency of the last hour (Geminga extension)"),
    ]
}

/// Never returns.
pub(crate) async fn record(history: &History, admin: &Admin, clients: &ConnectionLimiter) {
    let clock = admin.clock();
    let had_traffic = AtomicBool::new(false);
    history.start(clock.wall_ms());
    let read_counters = async {
        loop {
            sleep(Duration::from_millis(READ_INTERVAL_MS - clock.wall_ms() % READ_INTERVAL_MS)).await;
            for (tenant, it) in admin.recent_activity() {
                let totals = [it.messages_in, it.messages_out, it.bytes_in, it.bytes_out];
                had_traffic.fetch_or(history.count(tenant, totals), Relaxed);
            }
            history.advance(clock.wall_ms(), clients.stats().open as u64, admin.publish_latency().buckets());
        }
    };
    let count_backlog = async {
        // The last acknowledgements and commits follow the last traffic.
        let mut was_active = false;
        loop {
            sleep(BACKLOG_INTERVAL).await;
            let is_active = had_traffic.swap(false, Relaxed);
            if std::mem::replace(&mut was_active, is_active) || is_active {
                history.set_backlog(broker_activity(admin).await.backlog_messages);
            }
        }
    };
    tokio::select! {
        () = read_counters => {}
        () = count_backlog => {}
    }
}

async fn of_cluster(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<ClusterHistory>> {
    let local = ClusterHistory { samples: rest.history.samples(), ..Default::default() };
    if req.flag(LOCAL) {
        return Ok(Json(local));
    }
    let answers = every_broker::ask(rest, "/admin/v2/history?local=true", TIMEOUT, async { local }).await?;
    let mut sums = BTreeMap::<u64, Sample>::new();
    let mut all = ClusterHistory::default();
    // The newest sample would be too low while a broker has yet to take its own.
    let ends = answers.iter().filter_map(|(_, answer)| Some(answer.as_ref().ok()?.samples.last()?.time));
    let end = ends.clone().min().max(ends.max().map(|it| it.saturating_sub(INTERVAL_MS)));
    for (member, answer) in answers {
        match answer {
            Ok(part) => part.samples.into_iter().filter(|it| Some(it.time) <= end).for_each(|it| {
                sums.entry(it.time).and_modify(|sum| sum.add(&it)).or_insert(it);
            }),
            Err(reason) => drop(all.unreachable_brokers.insert(member.name().to_owned(), reason)),
        }
    }
    all.samples = sums.into_values().collect();
    Ok(Json(all))
}
