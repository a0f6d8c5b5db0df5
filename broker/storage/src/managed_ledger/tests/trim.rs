//! Trimming removes only ledgers that no cursor needs.

use super::*;

#[tokio::test]
async fn trimming_takes_whole_closed_ledgers_below_the_floor_and_their_bytes() {
    let rig = Rig::new(small());
    let mut owner = rig.open().await;
    let p = owner.append(0..35).await;
    owner.ml.trim(Some(p[9]), Retention::NONE);
    owner.ml.trim(Some(p[25]), Retention::FOREVER);
    assert_eq!(owner.ml.first_position(), p[0], "the floor is the last entry of the first ledger");
    // A trim that found nothing does not block the next one.
    owner.ml.trim(Some(p[25]), Retention::NONE);
    let first = owner
        .until(|o| match o {
            Output::Trimmed { first, ledgers } => Some((first, ledgers)),
            _ => None,
        })
        .await;
    assert_eq!(first, (p[20], 2));
    assert_eq!(owner.ml.clamp(p[3]), p[20]);
    assert_entries(&owner.read_all(p[0]).await, 20, 15);
    let tombstones = rig.deps.keys.tombstones_prefix();
    for _ in 0..1000 {
        if rig.meta.list(&tombstones, None, 10).await.unwrap().is_empty() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
        sweep_tombstones(&rig.deps, Duration::ZERO).await.unwrap();
    }
    assert!(rig.meta.list(&tombstones, None, 10).await.unwrap().is_empty());
    let held = |l: LedgerId| {
        rig.bookies
            .refs()
            .iter()
            .filter(|b| {
                rig.bookies.with_store(&b.id, |s| s.entry(l, EntryId(0)).is_some()).unwrap_or_default()
            })
            .count()
    };
    assert_eq!(held(p[0].ledger), 0);
    assert!(held(p[20].ledger) >= 2);
}

/// The trim needs several transactions, and a cursor seeks back during the first.
#[tokio::test]
async fn a_trim_in_progress_uses_the_current_floor() {
    let rig = Rig::new(small());
    let mut owner = rig.open().await;
    let p = owner.append(0..800).await;
    owner.ml.trim(Some(p[795]), Retention::NONE);
    // The trim's first metadata transaction is now in flight.
    owner.ml.trim(Some(p[655]), Retention::NONE);
    let trimmed = |o| match o {
        Output::Trimmed { first, .. } => Some(first),
        _ => None,
    };
    assert_eq!(owner.until(trimmed).await, p[600]);
    assert_eq!(owner.until(trimmed).await, p[650]);
    // This property change completes only after all queued trims, so waiting for it waits for them.
    let token = owner.ml.set_properties(BTreeMap::new());
    owner.changed(token).await.unwrap();
    assert_eq!(owner.ml.first_position(), p[650]);
    assert_entries(&owner.read_all(p[650]).await, 650, 150);
}
