//! Tests with a bookie whose disk is too full for messages.

use super::*;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A placement that reports one bookie as full while the flag is set.
struct LastIsFull(StaticPlacement, BookieRef, AtomicBool);

impl crate::placement::Placement for LastIsFull {
    fn choose(&self, count: usize, exclude: &[BookieRef]) -> Vec<BookieRef> {
        self.0.choose(count, exclude)
    }

    fn full(&self, bookie: &BookieRef) -> bool {
        *bookie == self.1 && self.2.load(Relaxed)
    }
}

fn with_a_full_one(quorum: (u32, u32, u32)) -> (World, Arc<LastIsFull>) {
    let mut w = world(3, quorum);
    let refs = w.bookies.refs();
    let last = refs[2].clone();
    let placement = Arc::new(LastIsFull(StaticPlacement::new(refs), last, AtomicBool::new(true)));
    w.client = placing(&w.bookies, w.meta.clone(), &w.keys, quorum, placement.clone());
    (w, placement)
}

#[tokio::test]
async fn topic_ledgers_skip_a_full_bookie_if_the_ack_quorum_remains() {
    let members = |quorum, kind| {
        let (w, _) = with_a_full_one(quorum);
        let plan = w.client.plan_create(LedgerId(1), LedgerAttributes { kind, ..attributes() }).unwrap();
        plan.fragment.ensemble.iter().flatten().count()
    };
    assert_eq!(members(THREE, LedgerKind::TopicData), 2);
    assert_eq!(members(THREE, LedgerKind::CursorLog), 3, "it still takes cursor logs");
    assert_eq!(members((3, 3, 3), LedgerKind::TopicData), 3, "producers see the disk-full error");
}

#[tokio::test]
async fn an_open_ledger_takes_a_bookie_in_again_once_it_has_room() {
    let (w, placement) = with_a_full_one(THREE);
    let mut o = open(&w).await;
    o.append(&["a"]);
    o.readmission().await;
    o.append(&["b"]);
    o.until(|p| p.lac == Some(EntryId(1))).await;
    assert_eq!(o.writer.view().fragments.len(), 1, "no change to a bookie that refuses");
    placement.2.store(false, Relaxed);
    o.readmission().await;
    o.until(|p| !p.changing).await;
    let fragments = o.writer.view().fragments;
    assert_eq!((fragments.len(), fragments[1].ensemble.iter().flatten().count()), (2, 3));
}
