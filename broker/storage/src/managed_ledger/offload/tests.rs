//! Which ledgers are due for offloading by size, by age and by manual request.

use super::super::state::Segment;
use super::*;
use crate::managed_ledger::history::LedgerList;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::record::ClosedLedger;
use geminga_bookie_client::record::Fragment;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex, WalId};
use geminga_common::ids::{OwnerEpoch, Term};
use geminga_offload::config::{COMPOUND_LEDGERS_MAX, CompoundPolicy};
use geminga_offload::key::AttemptId;
use geminga_offload::state::OffloadState;
use geminga_offload::state::{Attempt, ObjectRef};
use geminga_offload::writer::ObjectLayout;

const NOTHING: Rules = Rules {
    bytes_max: None,
    age_max_ms: None,
    lag_ms: 100,
    before: None,
    again: None,
    through: None,
    uploading: None,
    compound_policy: CompoundPolicy { below: 0, size: 0, age_ms: 0 },
};

/// Calls the offload policy's `due` for a topic that has no failed uploads.
fn due(segments: &[Segment], open_bytes: u64, rules: &Rules, now_ms: u64) -> Due {
    super::due(LedgerList::of(segments.to_vec()).segments(), open_bytes, rules, now_ms, |_| None)
}

/// Ledgers 1 to 4 of 100 bytes each, closed at 1000, 2000, ….
fn chain() -> Vec<Segment> {
    let closed = |id: u64| ClosedLedger {
        id: LedgerId(id),
        last: Some(EntryId(0)),
        length: 100,
        term: Term(1),
        quorum: QuorumSpec::SINGLE,
        fragments: vec![Fragment { first: EntryId(0), ensemble: vec![None] }],
        repair: Vec::new(),
        wal: None,
    };
    let segments = (1..=4).filter_map(|id| Segment::new(closed(id), MessageIndex(id), 0, id * 1000));
    LedgerList::of(segments.collect()).segments().to_vec()
}

fn attempt() -> Attempt {
    Attempt {
        id: AttemptId(9),
        begun_ms: 0,
        settled_ms: 0,
        owner_epoch: OwnerEpoch(1),
        compound_first: None,
        store: Default::default(),
    }
}

fn object() -> ObjectRef {
    let shape = ObjectLayout { size: 1, footer_offset: 0, footer_crc: 0 };
    ObjectRef { attempt: AttemptId(9), begun_ms: 0, shape, part: None, store: Default::default() }
}

#[test]
fn the_size_threshold_offloads_the_oldest_ledgers() {
    let due_over = |bytes| due(&chain(), 50, &Rules { bytes_max: Some(bytes), ..NOTHING }, 0).upload;
    // The topic holds 450 bytes, of which ledger 4 and the open ledger hold 150.
    assert_eq!(due_over(450), []);
    assert_eq!(due_over(449), [LedgerId(1)]);
    let mut chain = chain();
    chain[0].offload = OffloadState::Released(object());
    let rules = Rules { bytes_max: Some(249), ..NOTHING };
    assert_eq!(due(&chain, 50, &rules, 0).upload, [LedgerId(2)]);
    assert_eq!(due(&chain, 50, &Rules { bytes_max: Some(350), ..NOTHING }, 0).upload, []);
    assert_eq!(due(&chain, 0, &Rules { bytes_max: Some(0), ..NOTHING }, 0).upload, [LedgerId(2)]);
}

#[test]
fn the_age_threshold_offloads_each_ledger_when_it_is_old_enough() {
    let rules = Rules { age_max_ms: Some(500), ..NOTHING };
    assert_eq!(due(&chain(), 0, &rules, 1499), Due { wake_ms: Some(1500), ..Due::default() });
    let now = due(&chain(), 0, &rules, 1500);
    assert_eq!((now.upload, now.wake_ms), (vec![LedgerId(1)], Some(2500)));
}

#[test]
fn a_manual_request_offloads_earlier_ledgers_one_at_a_time() {
    let rules = Rules { before: Some(LedgerId(3)), ..NOTHING };
    assert_eq!(due(&chain(), 0, &rules, 0).upload, [LedgerId(1)]);
    let busy = Rules { uploading: Some((LedgerId(1), LedgerId(1))), ..rules };
    assert_eq!(due(&chain(), 0, &busy, 0), Due::default());
    let mut chain = chain();
    chain[0].offload = OffloadState::Committed(object(), 0);
    chain[1].offload = OffloadState::Committed(object(), 0);
    assert_eq!(due(&chain, 0, &rules, 50), Due { wake_ms: Some(100), ..Due::default() });
}

#[test]
fn an_interrupted_upload_is_finished_and_bookie_copies_are_released_after_the_lag() {
    let mut chain = chain();
    chain[0].offload = OffloadState::Committed(object(), 1000);
    chain[1].offload = OffloadState::Prepared(attempt());
    let early = due(&chain, 0, &NOTHING, 1099);
    assert_eq!((early.unfinished, early.wake_ms), (vec![ids(&[2])], Some(1100)));
    let mine = Rules { uploading: Some((LedgerId(2), LedgerId(2))), ..NOTHING };
    let late = due(&chain, 0, &mine, 1100);
    assert_eq!((late.unfinished, late.releases, late.wake_ms), (vec![], vec![LedgerId(1)], None));
}

/// Ledgers of 100 bytes are packed together until there are 250 bytes or 10 seconds have passed.
const TOGETHER: Rules =
    Rules { compound_policy: CompoundPolicy { below: 101, size: 250, age_ms: 10_000 }, ..NOTHING };

fn ids(ids: &[u64]) -> Vec<LedgerId> {
    ids.iter().map(|id| LedgerId(*id)).collect()
}

#[test]
fn small_ledgers_wait_for_each_other_until_there_are_enough_or_time_has_passed() {
    let rules = Rules { bytes_max: Some(0), ..TOGETHER };
    assert_eq!(due(&chain(), 0, &rules, 5000).upload, ids(&[1, 2, 3]), "enough for an object");
    let mut chain = chain();
    chain.truncate(2);
    let early = due(&chain, 0, &rules, 10_999);
    assert_eq!((early.upload, early.wake_ms), (vec![], Some(11_000)));
    assert_eq!(due(&chain, 0, &rules, 11_000).upload, ids(&[1, 2]));
    // A manual request does not wait for more ledgers, and neither does a rule without a delay.
    let asked = Rules { before: Some(LedgerId(3)), ..TOGETHER };
    assert_eq!(due(&chain, 0, &asked, 5000).upload, ids(&[1, 2]));
    let at_once =
        Rules { compound_policy: CompoundPolicy { age_ms: 0, ..TOGETHER.compound_policy }, ..rules };
    assert_eq!(due(&chain, 0, &at_once, 5000).upload, ids(&[1, 2]));
    let busy = Rules { uploading: Some((LedgerId(1), LedgerId(2))), ..rules };
    assert_eq!(due(&chain, 0, &busy, 99_000), Due::default());
}

#[test]
fn a_large_or_offloaded_ledger_ends_a_group() {
    let off = Rules {
        bytes_max: Some(0),
        compound_policy: CompoundPolicy { below: 100, ..TOGETHER.compound_policy },
        ..NOTHING
    };
    assert_eq!(due(&chain(), 0, &off, 5000).upload, ids(&[1]), "a ledger as large as the bound goes alone");
    let rules = Rules { bytes_max: Some(0), ..TOGETHER };
    let mut chain = chain();
    chain[0].offload = OffloadState::Released(object());
    chain[2].offload = OffloadState::Committed(object(), 5000);
    assert_eq!(due(&chain, 0, &rules, 5000).upload, ids(&[2]), "nothing can be added to it");
    // The oldest ledger waits, because the others may become due in time to join it.
    let old = Rules { age_max_ms: Some(500), ..TOGETHER };
    let now = due(&self::chain(), 0, &old, 1500);
    assert_eq!((now.upload, now.wake_ms), (vec![], Some(2500)));
}

#[test]
fn a_group_of_ledgers_fits_into_one_transaction() {
    let one = &chain()[0];
    let many = (1..=COMPOUND_LEDGERS_MAX as u64 + 5).map(|id| {
        let ledger = ClosedLedger { id: LedgerId(id), ..one.ledger().clone() };
        Segment::new(ledger, MessageIndex(id), 0, 0)
    });
    let many: Vec<_> = many.flatten().collect();
    let rules = Rules {
        compound_policy: CompoundPolicy { size: u64::MAX, ..TOGETHER.compound_policy },
        bytes_max: Some(0),
        ..TOGETHER
    };
    assert_eq!(due(&many, 0, &rules, 0).upload.len(), COMPOUND_LEDGERS_MAX);
}

#[test]
fn an_interrupted_upload_of_several_ledgers_is_finished_for_all_at_once() {
    let mut chain = chain();
    let shared = OffloadState::Prepared(Attempt { compound_first: Some(LedgerId(1)), ..attempt() });
    for segment in &mut chain[..3] {
        segment.offload = shared.clone();
    }
    assert_eq!(due(&chain, 0, &NOTHING, 0).unfinished, vec![ids(&[1, 2, 3])]);
    let mine = Rules { uploading: Some((LedgerId(1), LedgerId(3))), ..NOTHING };
    assert_eq!(due(&chain, 0, &mine, 0), Due::default());
}

#[test]
fn a_failed_upload_blocks_no_newer_ledger_and_is_retried_alone_after_its_backoff() {
    let failed = |ledger| (ledger == LedgerId(2)).then_some(7000);
    let due_at = |chain: &[Segment], rules: &Rules, now_ms| super::due(chain, 0, rules, now_ms, failed);
    let rules = Rules { bytes_max: Some(0), ..TOGETHER };
    assert_eq!(due_at(&chain(), &rules, 5000).upload, ids(&[1]), "what goes together is consecutive");
    let mut chain = chain();
    chain[0].offload = OffloadState::Released(object());
    let early = due_at(&chain, &Rules { bytes_max: Some(0), ..NOTHING }, 5000);
    assert_eq!((early.upload, early.wake_ms), (ids(&[3]), Some(7000)));
    assert_eq!(
        due_at(&chain, &rules, 13_000).upload,
        ids(&[3, 4]),
        "others come before it, also when it may go"
    );
    chain[2].offload = OffloadState::Released(object());
    chain[3].offload = OffloadState::Released(object());
    assert_eq!(due_at(&chain, &rules, 6999), Due { wake_ms: Some(7000), ..Due::default() });
    assert_eq!(due_at(&chain, &rules, 7000).upload, ids(&[2]));
    // The failed upload is not retried during a manual offload, or when no offload threshold is set.
    assert_eq!(due_at(&chain, &Rules { before: Some(LedgerId(5)), ..rules }, 7000), Due::default());
    assert_eq!(due_at(&chain, &TOGETHER, 6999), Due::default());
}

#[test]
fn a_ledger_leaves_its_write_ahead_log_after_a_minute_with_all_older_ones() {
    let mut chain = chain();
    let in_log = ClosedLedger { wal: Some(WalId(7)), fragments: Vec::new(), ..chain[1].ledger().clone() };
    chain[1] = Segment::new(in_log, MessageIndex(2), 0, 2000).unwrap();
    let rules = Rules { lag_ms: 3_600_000, ..NOTHING };
    let early = due(&chain, 0, &rules, 61_999);
    assert_eq!((early.upload, early.wake_ms), (Vec::new(), Some(62_000)));
    assert_eq!(due(&chain, 0, &rules, 62_000).upload, [LedgerId(1)]);
    chain[0].offload = OffloadState::Committed(object(), 62_000);
    assert_eq!(due(&chain, 0, &rules, 62_000).upload, [LedgerId(2)]);
    chain[1].offload = OffloadState::Committed(object(), 62_000);
    let last = due(&chain, 0, &rules, 62_000);
    assert_eq!((last.upload, last.releases), (Vec::new(), vec![LedgerId(2)]));
}
