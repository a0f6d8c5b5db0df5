//! Tests that the writer records a bookie's data loss for repair, whenever it learns of the loss.

use super::*;

fn range(first: u64, last: u64, slot: u32) -> RepairRange {
    RepairRange { first: EntryId(first), last: Some(EntryId(last)), slot }
}

/// Returns a writer whose entries 0 and 1 are stored on all three bookies.
fn of_three_with_two_entries() -> Harness {
    let mut s = Harness::of_three();
    s.append(&[1, 1]).unwrap();
    (0..3).for_each(|slot| s.acks(slot, 0, 0, 1));
    s
}

/// Returns a writer whose third bookie was unreachable and then, while its replacement was being committed,
/// reported a data loss by answering with a new incarnation.
fn loss_reported_during_commit() -> Harness {
    let mut s = of_three_with_two_entries();
    s.fails(2, GONE);
    assert_eq!(s.replaced_by(&[(2, 7)]).unwrap().repair, [], "an unreachable bookie keeps its data");
    s.fails(2, AddError::WrongIncarnation);
    assert_eq!(s.asks_for(), None, "one change at a time");
    s.outcome(ChangeOutcome::Committed(Revision(2)));
    assert_eq!(s.state.record().repair, [], "it came too late for this change");
    s
}

#[test]
fn late_loss_is_recorded_by_the_close() {
    let mut s = loss_reported_during_commit();
    assert_eq!((s.asks_for(), s.state.changing()), (None, false), "no write of metadata for this alone");
    assert_eq!(s.state.copies(), ReplicationStatus::RepairDue, "its owner closes it early");
    s.append(&[1]).unwrap();
    (0..2).for_each(|slot| s.acks(slot, 0, 2, 2));
    s.acks(2, 1, 2, 2);
    assert_eq!(s.bounds(), (Some(2), Some(2)), "nothing waits for it");
    assert_eq!(s.state.close().unwrap().repair, [range(0, 1, 2)], "the replacement needs no repair");
}

#[test]
fn late_loss_is_recorded_once_by_the_next_change() {
    let mut s = loss_reported_during_commit();
    s.fails(0, GONE);
    assert_eq!(s.replaced_by(&[(0, 8)]).unwrap().repair, [range(0, 1, 2)]);
    s.outcome(ChangeOutcome::Committed(Revision(3)));
    s.fails(1, GONE);
    assert_eq!(s.replaced_by(&[(1, 9)]).unwrap().repair, [range(0, 1, 2)]);
}

#[test]
fn late_loss_survives_a_race_with_repair() {
    let mut s = loss_reported_during_commit();
    s.fails(0, GONE);
    s.replaced_by(&[(0, 8)]).unwrap();
    let swapped = Box::new(s.state.record().clone());
    s.outcome(ChangeOutcome::Lost(Some((swapped, Revision(9)))));
    assert_eq!(s.replaced_by(&[(0, 8)]).unwrap().repair, [range(0, 1, 2)]);
}

#[test]
fn late_loss_is_recorded_by_an_already_queued_change() {
    let mut s = of_three_with_two_entries();
    s.fails(2, GONE);
    s.replaced_by(&[(2, 7)]).unwrap();
    s.fails(0, AddError::WrongIncarnation);
    s.fails(2, AddError::WrongIncarnation);
    s.outcome(ChangeOutcome::Committed(Revision(2)));
    assert_eq!(s.asks_for(), slots([0]));
    assert_eq!(s.replaced_by(&[(0, 8)]).unwrap().repair, [range(0, 1, 2), range(0, 1, 0)]);
}

#[test]
fn recorded_loss_is_not_recorded_again() {
    let mut s = of_three_with_two_entries();
    s.fails(2, AddError::WrongIncarnation);
    assert_eq!(s.replaced_by(&[(2, 7)]).unwrap().repair, [range(0, 1, 2)]);
    s.fails(2, AddError::WrongIncarnation);
    s.outcome(ChangeOutcome::Committed(Revision(2)));
    s.fails(0, GONE);
    assert_eq!(s.replaced_by(&[(0, 8)]).unwrap().repair, [range(0, 1, 2)]);
}

#[test]
fn data_loss_of_a_slow_bookie_marks_all_its_entries_for_repair() {
    let mut s = of_three_with_two_entries();
    s.out.clear();
    assert!(s.state.on_slow(2, bookie(7), &mut s.out));
    s.fails(2, AddError::WrongIncarnation);
    s.outcome(ChangeOutcome::Committed(Revision(2)));
    assert_eq!((s.asks_for(), s.state.copies()), (None, ReplicationStatus::RepairDue));
    assert_eq!(s.state.close().unwrap().repair, [range(0, 1, 2)]);
}

#[test]
fn late_loss_is_recorded_when_a_failed_writer_closes() {
    let mut s = of_three_with_two_entries();
    s.fails(2, GONE);
    s.replaced_by(&[(2, 7)]).unwrap();
    s.fails(2, AddError::WrongIncarnation);
    s.fails(0, AddError::TooLarge { id: EntryId(0), size: 9, limit: 8 });
    s.outcome(ChangeOutcome::Committed(Revision(2)));
    assert!(matches!(s.state.status(), Status::Failed(AppendError::TooLarge { .. })));
    assert_eq!(s.state.close().unwrap().repair, [range(0, 1, 2)]);
}

#[test]
fn loss_without_acknowledged_entries_needs_no_repair() {
    let mut s = Harness::of_three();
    s.append(&[1]).unwrap();
    s.fails(2, GONE);
    s.replaced_by(&[(2, 7)]).unwrap();
    s.fails(2, AddError::WrongIncarnation);
    s.outcome(ChangeOutcome::Committed(Revision(2)));
    assert_eq!(
        s.state.copies(),
        ReplicationStatus::Full,
        "its acks were void, and the entry is sent to its successor"
    );
    (0..2).for_each(|slot| s.acks(slot, 0, 0, 0));
    s.acks(2, 1, 0, 0);
    assert_eq!(s.state.close().unwrap().repair, []);
}

#[test]
fn data_loss_after_rejoining_also_covers_earlier_fragments() {
    let mut s = of_three_with_two_entries();
    s.fails(2, GONE);
    s.replaced_by(&[]).unwrap();
    s.outcome(ChangeOutcome::Committed(Revision(2)));
    s.append(&[1]).unwrap();
    (0..2).for_each(|slot| s.acks(slot, 0, 2, 2));
    s.out.clear();
    s.state.on_readmit(&mut s.out);
    s.replaced_by(&[(2, 2)]).unwrap();
    s.outcome(ChangeOutcome::Committed(Revision(3)));
    s.append(&[1]).unwrap();
    (0..2).for_each(|slot| s.acks(slot, 0, 3, 3));
    s.fails(2, AddError::WrongIncarnation);
    let planned = s.replaced_by(&[(2, 7)]).unwrap();
    assert_eq!(planned.repair, [range(2, 2, 2), range(0, 1, 2), range(3, 3, 2)]);
}
