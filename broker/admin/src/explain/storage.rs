//! Why data is not deleted, or not as safe as it should be.

use super::facts::{Facts, finding};
use crate::human::{count, duration, shell_word, size};
use geminga_api::Finding;
use geminga_api::Severity::{Info, Warning};
use geminga_bookie_client::ledgers::StorageClass;
use geminga_broker_storage::managed_ledger::Retention;
use geminga_broker_topic::is_reserved;
use geminga_common::ids::Position;

pub(super) fn explain(facts: &Facts) -> Vec<Finding> {
    let topic = &facts.topic;
    let doctor = || Some("geminga admin doctor".to_owned());
    let at_risk = topic.ledger.ledgers.iter().filter(|ledger| ledger.under_replicated).count() as u64;
    let replication = (at_risk > 0).then(|| {
        let text = format!(
            "Copies are missing in {} of the topic, until repair restores them.",
            count(at_risk, "ledger")
        );
        finding("under_replicated", Warning, text, doctor())
    });
    let offload = topic.offload.wait.as_ref().map(|reason| {
        let place = if facts.rules.storage_class == StorageClass::Object {
            "in the write-ahead log"
        } else {
            "on the bookies"
        };
        let text = format!("Data stays {place} because offloading is delayed: {reason}.");
        finding("offload_delayed", Warning, text, doctor())
    });
    let set_aside = topic.set_aside.as_ref().map(|it| {
let text = format!(
            "Clients of other protocols have not received {} that cannot be decoded: {}. The first is {}. A Pulsar \
             client can still read them. They stay in the backlog, or move to the topic __unreadable-NAME.",
count(it.entries, "entry"), it.reason, it.first);
finding("entries_set_aside", Warning, text, facts.command("admin topics browse", ""))
});
    [set_aside, kept(facts), replication, offload].into_iter().flatten().collect()
}

/// Why the topic's oldest ledger still exists.
fn kept(facts: &Facts) -> Option<Finding> {
    let topic = &facts.topic;
    let rules = &facts.rules;
    let first =
        topic.ledger.ledgers.iter().find(|ledger| ledger.entries > 0 && facts.name.is_persistent())?;
    let needs_first = |position: Position| (position.ledger, position.entry.0) < (first.id, first.entries);
    let holder = topic.oldest_backlog.as_ref().filter(|oldest| needs_first(oldest.position));
    let stored = size(topic.ledger.bytes);
    let (cause, reason, command) = if let Some(oldest) = holder {
        let name = &oldest.subscription;
        let only_waits =
            topic.subscriptions.iter().any(|it| it.name == *name && it.delayed >= it.backlog.max(1));
        let is_deletable = !only_waits && !is_reserved(name);
        let advice = if is_deletable {
            ". Consume its backlog, or delete the subscription if it is abandoned"
        } else {
            ""
        };
        let reason = format!(
            "subscription {name} has not acknowledged a message that is {} old{advice}",
            facts.since(oldest.time.ms)
        );
        let arguments = format!("{} --dry-run", shell_word(name.as_str()));
        (
            "kept_for_subscription",
            reason,
            facts.command("admin subscriptions delete", &arguments).filter(|_| is_deletable),
        )
    } else if rules.retention != Retention::NONE {
        let limits = [
            rules.retention.time_ms.map(|ms| format!("for {}", duration(ms))),
            rules.retention.size_bytes.map(|bytes| format!("up to {}", size(bytes))),
        ];
        let limits: Vec<_> = limits.into_iter().flatten().collect();
        let limits = if limits.is_empty() { "forever".to_owned() } else { limits.join(" and ") };
        let reason = format!("the retention policy keeps acknowledged messages {limits}");
        ("kept_by_retention", reason, facts.command("admin topics policies get", "retention"))
    } else if rules.compaction_hold.is_some_and(needs_first) {
        let reason = "its messages have not been compacted yet".to_owned();
        ("kept_for_compaction", reason, facts.command("admin topics compact", ""))
    } else if !topic.subscriptions.iter().any(|sub| sub.durable) {
        let text = format!(
            "The topic has no subscription and no retention, so its {stored} will be deleted unread when their ledger is \
             closed."
        );
        return Some(finding(
            "no_subscription",
            Warning,
            text,
            facts.command("admin subscriptions create", "NAME"),
        ));
    } else if first.closed_ms.is_none() {
        let reason =
            "storage is freed one whole ledger at a time, and its only ledger is still open".to_owned();
        ("kept_in_open_ledger", reason, None)
    } else {
        let reason = "its oldest ledger is deleted only after acknowledgements and producer state are stored"
            .to_owned();
        ("deletion_pending", reason, facts.command("admin topics trim", ""))
    };
    Some(finding(cause, Info, format!("The topic keeps {stored} because {reason}."), command))
}
