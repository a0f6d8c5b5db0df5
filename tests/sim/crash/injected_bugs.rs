//! Injects known bugs into the store, to show that the crash tests detect each one.

use crate::config;
use crate::damage::{unlisted_files_stay, unparsed_segments_stay};
use crate::enumerate;
use geminga_bookie::injected_bugs::InjectedBug;
use geminga_common::museum::inject;

/// Asserts that the crash tests detect the bug `mutant`, trying workload seeds from `first`. For a bug that
/// few workloads expose, `first` is a seed that does. `GEMINGA_CRASH_FROM` overrides it.
fn caught(mutant: InjectedBug, first: u64) {
    let _back = inject(mutant);
    let first = std::env::var("GEMINGA_CRASH_FROM").ok().and_then(|n| n.parse().ok()).unwrap_or(first);
    let (report, seed) = enumerate(&config(), 100_000, first, None);
    assert!(!report.violations.is_empty(), "{mutant:?} was not caught in {} states", report.states);
    println!(
        "figure: {mutant:?} caught after {} states from workload {first} to {}: {}",
        report.states,
        seed - 1,
        report.violations[0]
    );
}

#[test]
fn removing_an_unparsable_segment_is_caught() {
    let _back = inject(InjectedBug::UnparsedCollected);
    assert!(!unparsed_segments_stay(&config()).is_empty());
}

#[test]
fn removing_an_unlisted_segment_is_caught() {
    let _back = inject(InjectedBug::UnlistedRemoved);
    assert!(!unlisted_files_stay(&config()).is_empty());
}

#[test]
fn forgetting_an_accepted_loss_is_caught() {
    let _back = inject(InjectedBug::LossForgotten);
    let mut report = crate::Report::default();
    crate::rare_operations::ceremonies(&config(), 3, &mut report);
    assert!(!report.violations.is_empty(), "not caught in {} states", report.states);
    println!("figure: LossForgotten caught after {} states: {}", report.states, report.violations[0]);
}

#[test]
fn readmitting_a_ledger_over_its_holes_is_caught() {
    let _back = inject(InjectedBug::ReadmittedOverHoles);
    assert!(!crate::moved_ledgers::enumerate().violations.is_empty());
}

macro_rules! caught {
    ($($test:ident: $mutant:ident from $first:literal)*) => {
        $(#[test]
        fn $test() {
            caught(InjectedBug::$mutant, $first);
        })*
    };
}

caught! {
    amnesiac_answers_not_found: AmnesiacNotFound from 1
    unreadable_segment_is_not_found: UnreadableNotFound from 1
    fence_lost_on_restart: FenceLost from 1
    bad_record_skipped: BadRecordSkipped from 1
    failed_sync_retried: SyncRetried from 4
    checksum_failure_truncates: ChecksumTruncates from 1
    duplicate_acked_early: DuplicateAckedEarly from 2
    replayed_file_appended: ReplayedFileAppended from 49
    unparsed_segment_is_collected: UnparsedCollected from 1
    merge_skips_what_it_cannot_read: MergeSkipsBad from 32
    tombstone_forgotten_early: TombstoneForgotten from 1
    mark_shared_between_shards: MarkShared from 2
    missing_identity_taken_back: IdentityMissingOk from 1
    lost_journal_unnoticed: JournalLossUnnoticed from 1
    incarnation_kept_after_loss: IncarnationKept from 1
}
