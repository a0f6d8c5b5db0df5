//! Why producers are refused or slow.

use super::facts::{Facts, STALL_TIME, finding};
use super::kafka_window::REQUESTS_IN_FLIGHT;
use super::write_ahead_log;
use crate::human::{count, duration, size};
use geminga_api::Finding;
use geminga_api::Severity::{self, Critical, Info, Warning};
use geminga_bookie_client::ledgers::StorageClass;
use geminga_broker_rules::policies::Exceeded;
use geminga_broker_rules::quota::RateScope;

/// A failed ledger creation is reported for this long.
const FAILURE_SHOWN_MS: u64 = 60_000;

pub(super) fn explain(facts: &Facts) -> Vec<Finding> {
    let causes = [
        refused(facts),
        storage_fails(facts),
        store_is_slow(facts),
        throttled(facts),
        window_is_full(facts),
        excluded(facts),
    ];
    let mut findings: Vec<_> = causes.into_iter().flatten().collect();
    if findings.is_empty() {
        let publishing = &facts.topic.publishing;
        let text = match publishing.publishers.len() as u64 {
            0 => "No producer is connected, and nothing would hold one back.".to_owned(),
            n => format!(
                "Nothing holds back publishing: {}, {:.0} messages per second.",
                count(n, "producer"),
                publishing.rates[0]
            ),
        };
        let wait = match facts.rules.storage_class {
            StorageClass::Bookkeeper => "",
            StorageClass::Object => " Each receipt waits for a write to the object store.",
        };
        findings.push(finding("publishing", Severity::Ok, text + wait, None));
    }
    findings
}

fn refused(facts: &Facts) -> Option<Finding> {
    let topic = &facts.topic;
    let slowest = topic.oldest_backlog.as_ref();
    let slowest =
        slowest.and_then(|oldest| Some((oldest, facts.selected(Some(&oldest.subscription)).next()?)));
    let (cause, reason, command) = if topic.ledger.state == "Terminated" {
        ("terminated", "the topic is terminated. Consumers can still read its messages".to_owned(), None)
    } else if topic.publishing.disk_full {
        ("disk_full", "the disks of the bookies are full".to_owned(), Some("geminga admin doctor".to_owned()))
    } else if let Some((exceeded, (oldest, sub))) = topic.quota.exceeded.zip(slowest) {
        let (backlog, quota) = match exceeded {
            Exceeded::Size(_) => (size(sub.backlog_bytes), size(topic.quota.size_limit?)),
            Exceeded::Age(_) => (facts.since(oldest.time.ms), duration(topic.quota.age_limit_ms?)),
        };
        let reason = format!(
            "subscription {} has a backlog of {backlog}, and the backlog quota is {quota}. Consume the backlog, skip \
             it or raise the quota",
            sub.name
        );
        ("backlog_quota", reason, facts.command("admin topics policies get", "backlog-quota"))
    } else if topic.publishing.storage_quota_reached {
        let quota = size(facts.rules.tenant_storage_max?);
        let reason = format!("tenant {} has reached its storage quota of {quota}", facts.name.tenant());
        ("tenant_storage_quota", reason, facts.tenant_command("usage"))
    } else {
        return None;
    };
    let severity = if cause == "terminated" { Warning } else { Critical };
    Some(finding(cause, severity, format!("Producers are refused: {reason}."), command))
}

fn storage_fails(facts: &Facts) -> Option<Finding> {
    let ledger = &facts.topic.ledger;
    let wal = facts.wal.as_ref();
    let failed_ms = ledger.last_ledger_creation_failure_ms;
    let reason = if failed_ms > ledger.last_ledger_created_ms
        && facts.now_ms.saturating_sub(failed_ms) < FAILURE_SHOWN_MS
    {
        format!("creating a ledger failed {} ago", facts.since(failed_ms))
    } else if facts.is_storage_stalled && wal.is_none_or(|stats| stats.slowness.is_none()) {
        let writes = count(ledger.pending_appends as u64, "waiting write");
        format!("it has confirmed nothing for {} s, with {writes}", STALL_TIME.as_secs())
    } else if let Some(stats) = wal.filter(|stats| write_ahead_log::is_stalled(stats)) {
        // A protocol may wait for its own state, before the topic sees a message.
        format!("the write-ahead log has stored nothing for {} s", stats.waiting.as_secs())
    } else {
        return None;
    };
    let cause = match (facts.rules.storage_class, wal.and_then(|stats| stats.failure.as_ref())) {
        (StorageClass::Bookkeeper, _) => "Bookies or the metadata store are down, full or slow".to_owned(),
        (StorageClass::Object, None) => "The object store or the metadata store is down or slow".to_owned(),
        (StorageClass::Object, Some(failure)) => {
            format!("A request of the write-ahead log has failed: {failure}")
        }
    };
    let text = format!("Producers wait for storage: {reason}. {cause}.");
    Some(finding("storage_stalled", Critical, text, Some("geminga admin doctor".to_owned())))
}

fn store_is_slow(facts: &Facts) -> Option<Finding> {
    let reason = write_ahead_log::describe(facts.wal.as_ref()?.slowness?);
    let text = format!("Each receipt waits for the object store, which is slow: {reason}.");
    Some(finding("object_store_slow", Warning, text, None))
}

fn window_is_full(facts: &Facts) -> Option<Finding> {
    let batch_bytes = facts.limited_batch_bytes.filter(|_| !facts.is_storage_stalled)?;
    let text = format!(
        "Kafka producers are limited by their own {REQUESTS_IN_FLIGHT} requests in flight \
         (max.in.flight.requests.per.connection), which each wait for the object store. A batch has {} on average. Set \
         batch.size=1000000 and linger.ms=25 in the client. More partitions help only the Java client.",
        size(batch_bytes)
    );
    Some(finding("kafka_requests_in_flight", Info, text, None))
}

fn throttled(facts: &Facts) -> Option<Finding> {
    let publishing = &facts.topic.publishing;
    let (limit, command) = match publishing.throttled_by? {
        RateScope::Subscription | RateScope::Topic => {
            let rate = facts.rules.publish_rate().map(|rate| format!(" of {rate}")).unwrap_or_default();
            (format!("the topic's publish rate limit{rate}"), facts.set_policy("publish-rate RATE"))
        }
        RateScope::ResourceGroup => {
            ("the publish rate limit of the namespace's resource group".to_owned(), None)
        }
        RateScope::Tenant => {
            ("the tenant's publish rate quota".to_owned(), facts.tenant_command("quota get"))
        }
    };
    let text = format!(
        "Producers are slowed by {limit}. They were paused {}.",
        count(publishing.throttled_times, "time")
    );
    Some(finding("publish_rate_limit", Warning, text, command))
}

fn excluded(facts: &Facts) -> Option<Finding> {
    let publishing = &facts.topic.publishing;
    let connected = publishing.publishers.len() as u64;
    let waiting = publishing.waiting_producers as u64;
    if waiting > 0 {
        let holder = &publishing.publishers.first()?.name;
        let text = format!(
            "Exclusive access is awaited by {} while producer {holder} is connected.",
            count(waiting, "producer")
        );
        return Some(finding("waiting_for_exclusive", Info, text, facts.command("admin topics stats", "")));
    }
    let text =
        format!("New producers are refused: the topic has {}, its limit.", count(connected, "producer"));
    let is_full = connected >= facts.rules.producers_max?;
    is_full.then(|| finding("producer_limit", Warning, text, facts.set_policy("max-producers COUNT")))
}
