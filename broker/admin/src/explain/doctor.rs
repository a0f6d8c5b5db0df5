//! The checks of the cluster. Each broker checks itself and its topics; the one that was asked adds the bookies.

use super::facts::finding;
use super::subscription::STUCK_MS;
use crate::bookie_status::BookieStatus;
use crate::concurrent::join_all;
use crate::human::{count, shell_word, size};
use crate::response::RestResult;
use crate::state::Rest;
use geminga_broker_cluster::ownership::Member;
use geminga_broker_core::topic::snapshot::Snapshot;
use geminga_broker_storage::repair::RepairStats;
use geminga_proto::admin::Severity::{self, Critical, Info, Warning};
use geminga_proto::admin::{Diagnosis, Finding};
use std::cmp::Reverse;

/// The most topics that one broker explains.
const TOPICS_MAX: usize = 10;
/// The age at which a backlog is worth a look.
const OLD_BACKLOG_MS: u64 = 10 * 60_000;

fn list_bookies() -> Option<String> {
    Some("geminga admin bookies list".to_owned())
}

/// The findings of this broker; none if all is well.
pub(crate) async fn this_broker(rest: &Rest) -> Diagnosis {
    let (name, mut findings) = (rest.backend.this_broker().broker_id, Vec::new());
    let (health, topics) = tokio::join!(rest.backend.health(), topics(rest));
    if let Err(error) = health {
        let text = format!("Broker {name} cannot write a message and read it back: {error}.");
        findings.push(finding("broker_unhealthy", Critical, text, list_bookies()));
    }
    if let Some(degraded) = rest.backend.0.cluster().placement().and_then(|placement| placement.degraded) {
        let text = format!("Broker {name} last placed a ledger on only {degraded}.");
        findings.push(finding("placement_degraded", Warning, text, list_bookies()));
    }
    findings.extend(
        rest.backend.0.cluster().repairs().filter(|stats| stats.leader).and_then(|stats| repair(&stats)),
    );
    findings.extend(topics);
    Diagnosis { findings }
}

fn repair(stats: &RepairStats) -> Option<Finding> {
    if let Some((ledger, reason)) = stats.stuck.first_key_value() {
        let stuck = count(stats.stuck.len() as u64, "ledger");
        let text = format!("Repair fails for {stuck}, such as ledger {ledger}: {reason}.");
        return Some(finding("repair_stuck", Critical, text, list_bookies()));
    }
    let due = stats.due + stats.open_due;
    let text = format!(
        "Copies are missing in {}. Repair has copied {} so far.",
        count(due, "ledger"),
        size(stats.bytes)
    );
    (due > 0).then(|| finding("under_replicated", Warning, text, list_bookies()))
}

/// Whether a topic deserves an explanation, and a rank that puts blocked topics before large backlogs.
fn suspicion(topic: &Snapshot, now_ms: u64) -> Option<(bool, u64)> {
    let is_blocked = topic.publish_wait().is_some()
        || topic.replicators.iter().any(|replicator| replicator.stall.is_some())
        || topic.offload.wait.is_some()
        || topic.first_open_transaction.as_ref().is_some_and(|open| open.enrolled_ms + STUCK_MS < now_ms)
        || topic.subscriptions.iter().any(|sub| {
            let consumers = &sub.dispatcher.consumers;
            sub.read_error.is_some()
                || sub.dispatcher.blocked_on_unacked
                || consumers.iter().any(|it| it.blocked_on_unacked)
        });
    let is_old = topic.oldest_backlog.as_ref().is_some_and(|oldest| oldest.time.ms + OLD_BACKLOG_MS < now_ms);
    (is_blocked || is_old)
        .then(|| (is_blocked, topic.subscriptions.iter().map(|sub| sub.backlog_bytes).sum()))
}

/// The main finding of each suspicious topic. One tenant's problem is at most a warning for the cluster.
async fn topics(rest: &Rest) -> Vec<Finding> {
    let (now_ms, mut suspects) = (rest.clock.wall_ms(), Vec::new());
    let rank = |name: &_, topic| {
        suspects.extend(suspicion(&topic, now_ms).map(|rank| (Reverse(rank), Clone::clone(name))))
    };
    let unanswered = rest.backend.0.snapshot_each(rest.backend.0.loaded_topics(), rank).await;
    suspects.sort();
    let explained: Vec<_> = suspects
        .iter()
        .take(TOPICS_MAX)
        .map(async |(_, name)| {
            let all = super::topic(&rest.backend, name, None).await.ok()?.findings;
            let main =
                all.into_iter().filter(|it| it.severity >= Warning).min_by_key(|it| Reverse(it.severity))?;
            let command = Some(format!("geminga admin explain {}", shell_word(name.as_str())));
            Some(Finding { severity: Warning, text: format!("{name}: {}", main.text), command, ..main })
        })
        .collect();
    let mut findings: Vec<_> = join_all(explained).await.into_iter().flatten().collect();
    if unanswered > 0 {
        let (topics, broker) = (count(unanswered as u64, "topic"), rest.backend.this_broker().broker_id);
        let text =
            format!("Broker {broker} has {topics} that did not answer in time and could not be checked.");
        findings.push(finding("topics_unresponsive", Warning, text, None));
    }
    if let Some(more) = suspects.len().checked_sub(TOPICS_MAX).filter(|more| *more > 0) {
        let (more, broker) = (count(more as u64, "more topic"), rest.backend.this_broker().broker_id);
        let text = format!("Broker {broker} has {more} with a limit reached or an old backlog.");
        findings.push(finding("more_topics", Info, text, None));
    }
    findings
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

/// Combines the brokers' findings with the state of the bookies. A standalone server reports no bookies.
pub(crate) fn cluster(
    brokers: RestResult<Vec<(Member, Result<Diagnosis, String>)>>,
    bookies: RestResult<Vec<BookieStatus>>,
) -> Diagnosis {
    let (brokers, bookies) = match (brokers, bookies) {
        (Ok(brokers), Ok(bookies)) => (brokers, bookies),
        (Err(error), _) | (_, Err(error)) => {
            let text = format!("The metadata store cannot be read: {}.", error.reason.trim_end_matches('.'));
            return Diagnosis { findings: vec![finding("metadata_unavailable", Critical, text, None)] };
        }
    };
    let checked = match bookies.len() as u64 {
        0 => "The server writes a message and reads it back.".to_owned(),
        n => format!("Checked {} and {}.", count(brokers.len() as u64, "broker"), count(n, "bookie")),
    };
    let mut findings: Vec<_> = bookies.iter().filter_map(bookie).collect();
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
