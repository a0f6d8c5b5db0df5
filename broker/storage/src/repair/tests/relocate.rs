//! Tests of ledgers that have moved since the backup from which their metadata was restored.

use super::*;
use crate::repair::{Relocation, surplus};
use geminga_bookie_client::repair::locate::Locator;
use geminga_bookie_client::rpc::BookieRpc as _;

/// Relocates an open ledger on the bookies 0 to 2, and returns its last entry, ensemble and slots to repair. Each
/// bookie holds the slot of its digit, the first (`<`) or second (`>`) half, nothing (`.`), a tombstone (`x`), or is down (`?`).
async fn relocated(write_quorum: u32, holdings: &str) -> Option<(u64, String, Vec<u32>)> {
    let scene = Scene::new(holdings.len());
    let id = LedgerId(5);
    let mut record = scene.record(5, scene.refs[..3].iter().cloned().map(Some).collect(), vec![]);
    record.state = LedgerState::Open;
    record.quorum = QuorumSpec::new(3, write_quorum, 2).unwrap();
    Arc::make_mut(&mut record.attributes).kind = LedgerKind::TopicData;
    scene.put(Op::put(scene.keys.ledger(id), record.encode())).await;
    scene.put(surplus::schedule(&scene.keys, id, &scene.refs[3])).await;
    let mut bookies = BTreeSet::new();
    for ((at, holding), bookie) in holdings.char_indices().zip(&scene.refs).filter(|((_, it), _)| *it != '?')
    {
        bookies.insert(bookie.clone());
        let holds = |entry: &u64| match holding.to_digit(10) {
            Some(slot) => record.quorum.write_set(EntryId(*entry)).contains(slot),
            None => (*entry < 15) == (holding == '<'),
        };
        if holding == 'x' {
            scene.bookies.delete(bookie, id).await.unwrap();
        } else if holding != '.' {
            scene.give(at, 5, (0..=LAST).filter(holds));
            scene.bookies.seal(bookie, id, Some(EntryId(LAST))).await.unwrap();
        }
    }
    let locator = Locator { rpc: &scene.bookies, bookies, is_complete: !holdings.contains('?') };
    let relocation = Relocation { locator, metadata: &*scene.store, keys: &scene.keys, op_id: OpId(2) };
    relocation.run().await.unwrap();
    assert_eq!(relocation.run().await.unwrap(), 0, "a second run changes nothing: {holdings}");
    let stored = scene.store.get(&scene.keys.ledger(id)).await.unwrap().unwrap();
    let ledger = LedgerRecord::decode(&stored.value).unwrap().closed()?;
    let number = |member: &Option<BookieRef>| scene.refs.iter().position(|it| Some(it) == member.as_ref());
    let ensemble: String = ledger.fragments[0]
        .ensemble
        .iter()
        .map(|it| number(it).map_or("-".into(), |at| at.to_string()))
        .collect();
    let deletion = scene.store.get(&scene.keys.surplus_copy(id, &scene.refs[3].id)).await.unwrap();
    assert_eq!(deletion.is_none(), ensemble.contains('3'));
    Some((ledger.last?.0, ensemble, ledger.repair.iter().map(|range| range.slot).collect()))
}

#[tokio::test]
async fn a_ledger_gets_the_bookies_that_hold_it() {
    for (write_quorum, holdings, last, ensemble, repair) in [
        (3, "0x21", LAST, "032", &[][..]),
        (3, "x..012", LAST, "543", &[]),
        (3, "?120", LAST, "312", &[]),
        (3, "?12<", LAST, "012", &[]),
        (3, "0x2?", LAST, "0-2", &[1]),
        (3, "<x21>", LAST, "302", &[1]),
        (3, "<<x<>>>", 14, "013", &[]),
        (2, "1x20", LAST, "302", &[]),
        (2, "xx21", LAST, "-32", &[0]),
    ] {
        let expected = Some((last, ensemble.to_owned(), repair.to_vec()));
        assert_eq!(relocated(write_quorum, holdings).await, expected, "{holdings}");
    }
    for holdings in ["xxx.", "xx?.", "<<x>?>"] {
        assert_eq!(relocated(2, holdings).await, None, "{holdings}");
    }
}

#[tokio::test]
async fn a_repair_is_retried_while_the_owner_lists_the_ledger_as_open() {
    let scene = Scene::new(3);
    let record = scene.record(5, scene.refs.iter().cloned().map(Some).collect(), vec![range(0, LAST, 2)]);
    scene.give(0, 5, 0..=LAST);
    scene.put(Op::put(scene.keys.ledger(record.id), record.encode())).await;
    scene.chain(&[], Some(5)).await;
    assert!(scene.round(&[]).await.0.stuck);
}
