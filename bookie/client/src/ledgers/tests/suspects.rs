//! Tests of when a bookie that may have failed makes an open ledger report that it needs repair.

use super::*;

/// Returns an open ledger with one entry, after its second bookie has left the ensemble.
async fn left_by_one(w: &World) -> Open {
    let mut o = open(w).await;
    o.append(&["a"]);
    o.until(|p| p.lafr == Some(EntryId(0))).await;
    let dead = &w.bookies.refs()[1];
    w.bookies.faults(&dead.id, |f| f.down = true);
    o.writer.probe(&[suspect(dead, Suspicion::Unreachable)]);
    o.until(|p| p.changing).await;
    o.until(Progress::drained).await;
    o
}

fn copies_after_probe(w: &World, o: &mut Open, bookie: usize, why: Suspicion) -> ReplicationStatus {
    o.writer.probe(&[suspect(&w.bookies.refs()[bookie], why)]);
    o.writer.progress().copies
}

#[tokio::test]
async fn repair_is_due_for_a_lost_former_member_but_not_for_an_unrelated_bookie() {
    let w = world(5, THREE);
    let mut o = left_by_one(&w).await;
    assert_eq!(copies_after_probe(&w, &mut o, 4, Suspicion::Lost), ReplicationStatus::Full);
    assert_eq!(copies_after_probe(&w, &mut o, 1, Suspicion::Lost), ReplicationStatus::RepairDue);
}

#[tokio::test]
async fn without_a_spare_lost_copies_wait_and_damaged_ones_do_not() {
    let w = world(3, THREE);
    let mut o = left_by_one(&w).await;
    assert_eq!(copies_after_probe(&w, &mut o, 1, Suspicion::Lost), ReplicationStatus::Vacant);
    assert_eq!(copies_after_probe(&w, &mut o, 0, Suspicion::Damaged), ReplicationStatus::RepairDue);
}
