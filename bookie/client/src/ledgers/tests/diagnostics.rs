//! Tests that a recovery that cannot determine the last entry names exactly the bookies that block it.

use super::*;
use geminga_common::ids::BookieId;

/// Applies `harm` to the bookies of a one-entry ledger and returns the reason why recovery cannot close it.
/// The bookies are named A, B and C in the result.
async fn undecided_reason_after(harm: impl AsyncFnOnce(&World, LedgerId, &[BookieId])) -> String {
    let w = world(3, THREE);
    let mut o = open(&w).await;
    o.append(&["a"]);
    o.until(|p| p.lafr == Some(EntryId(0))).await;
    let names: Vec<BookieId> = w.bookies.refs().into_iter().map(|bookie| bookie.id).collect();
    harm(&w, o.writer.ledger(), &names).await;
    let error = w.client.recover(o.writer.ledger()).await.unwrap_err();
    let RecoverError::Undecided(_, why) = &error else { panic!("{error}") };
    assert!(error.to_string().contains(why));
    names
        .iter()
        .zip(["A", "B", "C"])
        .fold(why.clone(), |why, (name, short)| why.replace(&name.to_string(), short))
}

#[tokio::test]
async fn hung_and_wiped_bookies_are_named() {
    let reason = undecided_reason_after(async |w, _, names| {
        w.bookies.faults(&names[0], |f| f.hold_answers = true);
        w.bookies.wipe(&names[2], true);
    });
    assert_eq!(reason.await, "A has not answered, C has lost its data (incarnation mismatch)");
}

#[tokio::test]
async fn corrupt_and_unreachable_bookies_are_named() {
    let reason = undecided_reason_after(async |w, ledger, names| {
        w.bookies.with_store(&names[1], |store| store.damage(ledger, EntryId(1)));
        w.bookies.faults(&names[2], |f| f.down = true);
    });
    let reason = reason.await;
    assert!(
        reason.starts_with(
            "B has corrupt or missing data at the end of the ledger, C has not confirmed the fence ("
        ),
        "{reason}"
    );
}

#[tokio::test]
async fn the_holders_of_a_last_entry_that_cannot_be_read_are_named() {
    let reason = undecided_reason_after(async |w, ledger, names| {
        w.client.recover(ledger).await.unwrap();
        names.iter().for_each(|name| w.bookies.faults(name, |f| f.down = true));
    });
    assert_eq!(reason.await, "entry 0 cannot be read from A or B or C");
}
