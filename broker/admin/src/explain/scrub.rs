//! What `doctor` says about the bookies' scrubbers.

use super::facts::finding;
use crate::human::{count, duration};
use geminga_api::Finding;
use geminga_api::Severity::{Critical, Info, Warning};
use geminga_bookie_client::registry::settings::ScrubReport;
use std::collections::BTreeMap;

/// The age of the oldest pass, and the bookies that need attention. Without `is_replicated`, nothing repairs corruption.
pub(crate) fn findings(
    reports: &BTreeMap<String, ScrubReport>,
    is_replicated: bool,
    now_ms: u64,
) -> Vec<Finding> {
    let subject =
        |name: &str| if is_replicated { format!("bookie {name}") } else { "the stored data".to_owned() };
    let age_ms = |report: &ScrubReport| {
        now_ms.saturating_sub(if report.ended_ms == 0 { report.begun_ms } else { report.ended_ms })
    };
    let describe = |name: &str, report: &ScrubReport| match report.ended_ms {
        0 => format!("The first scrub of {} began {} ago.", subject(name), duration(age_ms(report))),
        _ => format!("The last scrub of {} ended {} ago.", subject(name), duration(age_ms(report))),
    };
    let mut findings = Vec::new();
    for (name, report) in reports.iter().filter(|(_, report)| age_ms(report) > 2 * report.period_ms) {
        let text = format!("{} Corruption may go unnoticed.", describe(name, report));
        findings.push(finding("scrub_overdue", Warning, text, None));
    }
    let oldest = reports.iter().max_by_key(|(_, report)| age_ms(report));
    if let Some((name, report)) = oldest.filter(|_| findings.is_empty()) {
        let others = if reports.len() > 1 { " No other bookie's is older." } else { "" };
        findings.push(finding("scrub", Info, format!("{}{others}", describe(name, report)), None));
    }
    let corrupt: u64 = reports.values().map(|report| report.corrupt).sum();
    if corrupt > 0 && !is_replicated {
        let text = format!(
            "The stored data has {}, and no other copy. Restore a backup, or stop the server and accept the loss.",
            count(corrupt, "corrupt block")
        );
        findings.push(finding("data_corrupt", Critical, text, Some("geminga admin accept-loss".to_owned())));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    fn causes(ended_days: &[u64], corrupt: u64, is_replicated: bool) -> Vec<(String, String)> {
        let report = |day: &u64| ScrubReport {
            begun_ms: DAY_MS,
            ended_ms: day * DAY_MS,
            period_ms: 14 * DAY_MS,
            corrupt,
        };
        let reports = ended_days.iter().map(|day| (format!("b{day}"), report(day))).collect();
        let found = findings(&reports, is_replicated, 100 * DAY_MS);
        found.into_iter().map(|finding| (finding.cause, finding.text)).collect()
    }

    #[test]
    fn the_oldest_pass_is_shown_and_a_late_one_is_a_warning() {
        let [(cause, text)] = &causes(&[99, 90], 1, true)[..] else { panic!() };
        assert!(cause == "scrub" && text.contains("bookie b90 ended 10"), "{cause}: {text}");
        let late: Vec<_> = causes(&[0, 60, 99], 0, true).into_iter().map(|(cause, _)| cause).collect();
        assert_eq!(late, ["scrub_overdue", "scrub_overdue"]);
    }

    #[test]
    fn corruption_of_the_only_copy_is_reported() {
        assert_eq!(causes(&[99], 2, false)[1].0, "data_corrupt");
    }
}
