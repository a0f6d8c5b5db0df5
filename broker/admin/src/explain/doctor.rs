//! The checks of the cluster. Each broker checks itself and its topics; the one that was asked adds the bookies.
//!
//! Every check has a deadline, and one that fails or misses it is at least a warning.

use super::facts::finding;
use super::topic_checks::{self, Explain};
use super::write_ahead_log;
use crate::human::{count, size};
use crate::response::RestResult;
use crate::state::Rest;
use geminga_api::Severity::{self, Critical, Info, Warning};
use geminga_api::bookies::BookieStatus;
use geminga_api::{Diagnosis, Finding};
use geminga_bookie_client::ledgers::StorageClass;
use geminga_broker_cluster::ownership::Member;
use geminga_broker_storage::repair::RepairStats;
use geminga_common::metadata::StoreSize;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// The time for the whole answer.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(4500);
/// The time for another broker's answer.
pub(crate) const BROKER_TIMEOUT: Duration = Duration::from_secs(4);
/// The time for the checks on one broker.
const CHECK_TIMEOUT: Duration = Duration::from_millis(3500);
const SCAN_POLL: Duration = Duration::from_millis(50);

fn list_bookies() -> Option<String> {
    Some("geminga admin bookies list".to_owned())
}

/// The findings of this broker; none if all is well.
pub(crate) async fn this_broker(rest: &Rest, explain: Explain) -> Diagnosis {
    let name = rest.backend.this_broker().broker_id;
    let mut findings = Vec::new();
    let deadline = Instant::now() + CHECK_TIMEOUT;
    let object_store = async {
        let Some(tier) = rest.backend.0.tier() else { return Ok(()) };
        tier.probe().await
    };
    let is_store_slow = || rest.backend.0.cluster().wal_stats().is_some_and(|stats| stats.slowness.is_some());
    let is_health_slow = || rest.backend.0.default_class() == StorageClass::Object && is_store_slow();
    let (health, store, silent, topics) = tokio::join!(
        failure(deadline, is_health_slow, rest.backend.health()),
        failure(deadline, is_store_slow, object_store),
        rest.backend.0.cluster().silent_bookies(CHECK_TIMEOUT),
        topic_checks::check(rest, explain, &name, deadline)
    );
    for bookie in silent {
        let text = format!("Bookie {bookie} is registered, but does not answer broker {name}.");
        findings.push(finding("bookie_unreachable", Warning, text, list_bookies()));
    }
    if let Some(error) = store {
        let text = format!("Broker {name} cannot use the object store: {error}.");
        findings.push(finding("object_store_unavailable", Warning, text, None));
    }
    if let Some(error) = health {
        let text = format!("Broker {name} cannot write a message and read it back: {error}.");
        let command = list_bookies().filter(|_| rest.backend.0.default_class() == StorageClass::Bookkeeper);
        findings.push(finding("broker_unhealthy", Critical, text, command));
    }
    findings
        .extend(rest.backend.0.cluster().wal_stats().and_then(|stats| write_ahead_log::check(&name, &stats)));
    if let Some(degraded) = rest.backend.0.cluster().placement().and_then(|placement| placement.degraded) {
        let text = format!("Broker {name} last placed a ledger on only {degraded}.");
        findings.push(finding("placement_degraded", Warning, text, list_bookies()));
    }
    let repairs = || rest.backend.0.cluster().repairs().filter(|stats| stats.leader);
    while repairs().is_some_and(|stats| stats.scanning) && Instant::now() < deadline {
        sleep(SCAN_POLL).await;
    }
    findings.extend(repairs().and_then(|stats| repair(&stats)));
    // Only one broker reports it.
    if repairs().is_some()
        && let [(namespace, zone), ..] = &rest.backend.0.zones_without_brokers()[..]
    {
        let text = format!("Namespace {namespace} prefers the zone {zone:?}, which has no running broker.");
        findings.push(finding("zone_without_brokers", Warning, text, None));
    }
    findings.extend(topics);
    Diagnosis { findings }
}

/// Why a check did not succeed by the deadline. If it `may_be_slow`, only an error counts.
async fn failure(
    deadline: Instant,
    may_be_slow: impl Fn() -> bool,
    check: impl Future<Output = Result<(), impl ToString>>,
) -> Option<String> {
    match timeout_at(deadline, check).await {
        Ok(result) => result.err().map(|error| error.to_string()),
        Err(_) if may_be_slow() => None,
        Err(_) => Some(format!("no answer within {} s", CHECK_TIMEOUT.as_secs_f32())),
    }
}

fn repair(stats: &RepairStats) -> Option<Finding> {
    if let Some((ledger, reason)) = stats.stuck.first_key_value() {
        let stuck = count(stats.stuck.len() as u64, "ledger");
        let text = format!("Repair fails for {stuck}, such as ledger {ledger}: {reason}.");
        return Some(finding("repair_stuck", Critical, text, list_bookies()));
    }
    let due = stats.due + stats.open_due;
    if due == 0 && stats.scanning {
        let text =
            "Repair has not finished its scan, so it is not known whether copies are missing.".to_owned();
        return Some(finding("repair_unchecked", Warning, text, list_bookies()));
    }
    let text = format!(
        "Copies are missing in {}. Repair has copied {} so far.",
        count(due, "ledger"),
        size(stats.bytes)
    );
    (due > 0).then(|| finding("under_replicated", Warning, text, list_bookies()))
}

fn bookie(bookie: &BookieStatus) -> Option<Finding> {
    let free = bookie.free_bytes.map(|bytes| format!(", with {} free", size(bytes))).unwrap_or_default();
    let (cause, severity, text) = match (bookie.state.as_str(), &bookie.drain) {
        ("drained", _) => ("bookie_drained", Info, "is drained and can be removed".to_owned()),
        _ if !bookie.running => ("bookie_down", Warning, "is not running".to_owned()),
        ("data_loss", _) => {
            ("bookie_data_loss", Warning, "has lost data, which repair restores from other copies".to_owned())
        }
        ("full", _) => ("bookie_full", Critical, format!("is full and refuses writes{free}")),
        ("nearly_full", _) => {
            ("bookie_nearly_full", Warning, format!("is nearly full and takes no new ledgers{free}"))
        }
        ("read_only", _) => ("bookie_read_only", Warning, "is read-only".to_owned()),
        ("draining", Some(drain)) => match &drain.problem {
            Some(problem) => ("drain_stuck", Warning, format!("cannot finish its drain: {problem}")),
            None => {
                ("bookie_draining", Info, format!("is being drained, with {} left", size(drain.bytes_left)))
            }
        },
        _ => return None,
    };
    Some(finding(
        cause,
        severity,
        format!("Bookie {} at {} {text}.", bookie.bookie_id, bookie.address),
        list_bookies(),
    ))
}

fn rebalance(bookie: &BookieStatus) -> Option<Finding> {
    let id = &bookie.bookie_id;
    let moves = bookie.rebalance.as_ref()?;
    let (severity, text) = match &moves.problem {
        Some(problem) => (Warning, format!("Ledgers are moving off bookie {id}, but {problem}.")),
        None => (Info, format!("Ledgers are moving off bookie {id}, with {} left.", size(moves.bytes_left))),
    };
    Some(finding("bookie_rebalancing", severity, text, list_bookies()))
}

/// etcd's quota applies to its file, but the file grows only once its free pages are used.
fn metadata_size(StoreSize { used, file, quota, .. }: StoreSize) -> Option<Finding> {
    let reaches = |bytes, percent| bytes >= quota / 100 * percent;
    let advice = match (reaches(used, 50), reaches(file, 80)) {
        (true, _) => "Check that it is compacted, and then offload old ledgers or raise the quota",
        (false, true) => "Defragment it",
        (false, false) => return None,
    };
    let severity = if reaches(used, 80) || reaches(file, 95) { Critical } else { Warning };
    let [used, file, quota] = [used, file, quota].map(size);
    let text = format!("etcd uses {used} in a file of {file}, and refuses writes at {quota}. {advice}.");
    Some(finding("metadata_nearly_full", severity, text, None))
}

/// Adds the brokers' answers and the state of the bookies to `findings`. A standalone server reports no bookies.
pub(crate) fn cluster(
    brokers: RestResult<Vec<(Member, Result<Diagnosis, String>)>>,
    bookies: RestResult<Vec<BookieStatus>>,
    leader: RestResult<Option<Member>>,
    store: RestResult<Option<StoreSize>>,
    mut findings: Vec<Finding>,
) -> Diagnosis {
    let (brokers, bookies, leader) = match (brokers, bookies, leader) {
        (Ok(brokers), Ok(bookies), Ok(leader)) => (brokers, bookies, leader),
        (Err(error), ..) | (_, Err(error), _) | (.., Err(error)) => {
            let text = format!("The metadata store cannot be read: {}.", error.reason.trim_end_matches('.'));
            findings.insert(0, finding("metadata_unavailable", Critical, text, None));
            super::sort_by_severity(&mut findings);
            return Diagnosis { findings };
        }
    };
    let checked = match bookies.len() as u64 {
        0 if brokers.len() > 1 => format!("Checked {}.", count(brokers.len() as u64, "broker")),
        0 => "The server writes a message and reads it back.".to_owned(),
        n => format!("Checked {} and {}.", count(brokers.len() as u64, "broker"), count(n, "bookie")),
    };
    findings.extend(bookies.iter().filter_map(bookie));
    findings.extend(bookies.iter().filter_map(rebalance));
    if matches!(store, Ok(Some(StoreSize { may_skip_events: true, .. }))) {
        let text = "This release of etcd can skip watch events at a compaction, so nodes may use outdated metadata for some \
                    seconds. Upgrade it to 3.4.36, 3.5.18 or later.";
        findings.push(finding("metadata_release_faulty", Warning, text.to_owned(), None));
    }
    findings.extend(match store {
        Ok(None) if bookies.is_empty() => None,
        Ok(None) => {
            let text = "The etcd user may not read etcd's size. Monitor it with etcd's own metrics.";
            Some(finding("metadata_size_unchecked", Info, text.to_owned(), None))
        }
        Ok(Some(store)) => metadata_size(store),
        Err(error) => {
            let text = format!("The size of etcd is not known: {}.", error.reason.trim_end_matches('.'));
            Some(finding("metadata_size_unchecked", Warning, text, None))
        }
    });
    if leader.is_none() {
        let text = "No broker leads repair, so it is not known whether copies are missing.".to_owned();
        findings.push(finding("repair_unchecked", Warning, text, None));
    }
    for (member, answer) in brokers {
        findings.extend(answer.map_or_else(
            |reason| {
                let text = format!("Broker {} is registered but was not checked: {reason}.", member.name());
                vec![finding(
                    "broker_unreachable",
                    Warning,
                    text,
                    Some("geminga admin brokers list".to_owned()),
                )]
            },
            |diagnosis| diagnosis.findings,
        ));
    }
    if findings.iter().all(|finding| finding.severity < Warning) {
        findings.push(finding("healthy", Severity::Ok, format!("No problem was found. {checked}"), None));
    }
    super::sort_by_severity(&mut findings);
    Diagnosis { findings }
}
