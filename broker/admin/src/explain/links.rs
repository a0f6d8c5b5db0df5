//! Names the broken links between nodes, from the brokers' reports.

use super::facts::finding;
use geminga_api::Finding;
use geminga_api::Severity::{Critical, Warning};
use geminga_broker_cluster::reachability::{Node, Quorums, Report};
use std::collections::BTreeSet;
use std::sync::Arc;

/// `members` are the registered brokers.
pub(crate) fn explain(reports: &[Arc<Report>], members: &BTreeSet<Node>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut silent = BTreeSet::new();
    let mut add = |cause, severity, text, list| {
        findings.push(finding(cause, severity, text, Some(format!("geminga admin {list} list"))));
    };
    for report in reports {
        let name = &report.broker.name;
        if report.is_isolated {
            let text = format!(
                "Broker {name} has released its topics and refuses clients. It rejoins when its links have worked for \
                 3 to 60 s."
            );
            add("broker_isolated", Warning, text, "brokers");
        }
        if let Some(brokers) = names("broker", report.unreachable_brokers.iter().map(|it| &it.name)) {
            add(
                "broker_link_broken",
                Warning,
                format!("Broker {name} cannot reach {brokers} on the link port."),
                "brokers",
            );
        }
        if let Some(bookies) = names("bookie", report.unreachable_bookies.iter()) {
            let lacks = report.quorums == Quorums::Unreachable;
            let severity = if lacks && !report.is_isolated { Critical } else { Warning };
            let effect = if lacks { ", which leaves too few for its quorums" } else { "" };
            let text = format!("Broker {name} cannot reach {bookies}{effect}.");
            add("bookie_link_broken", severity, text, "bookies");
        }
        silent.extend(report.unreachable_brokers.difference(members));
    }
    // The last report of an evicted broker stays until its own lease expires.
    let is_isolated = |node: &Node| reports.iter().any(|it| it.broker == *node && it.is_isolated);
    for node in silent.into_iter().filter(|node| !is_isolated(node)) {
        let text = format!(
            "Broker {} has lost its lease and does not answer. Its process is frozen, or its host is down or cut off.",
            node.name
        );
        add("broker_evicted", Warning, text, "brokers");
    }
    findings
}

fn names<'a>(kind: &str, names: impl Iterator<Item = &'a String>) -> Option<String> {
    let names: Vec<_> = names.map(String::as_str).collect();
    Some(match names.split_last()? {
        (only, []) => format!("{kind} {only}"),
        (last, others) => format!("{kind}s {} and {last}", others.join(", ")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_counts_as_evicted_although_its_last_report_is_stored() {
        let [observer, gone] = [1, 2].map(|process| Node { name: format!("broker-{process}"), process });
        for is_isolated in [false, true] {
            let reports = [
                Report {
                    broker: observer.clone(),
                    unreachable_brokers: [gone.clone()].into(),
                    ..Report::default()
                },
                Report {
                    broker: gone.clone(),
                    quorums: Quorums::Reachable,
                    is_isolated,
                    ..Report::default()
                },
            ];
            let findings = explain(&reports.map(Arc::new), &[observer.clone()].into());
            assert_eq!(findings.iter().any(|it| it.cause == "broker_evicted"), !is_isolated);
        }
    }
}
