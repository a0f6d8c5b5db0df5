//! A long-lived topic's record stays within the metadata size limit.

use super::*;

#[tokio::test]
async fn without_pages_a_larger_record_makes_larger_ledgers() {
    let mut rig = Rig::new(small());
    rig.deps.may_page = Arc::new(|| false);
    let ledgers =
        |p: &[Position]| p.iter().map(|p| p.ledger).collect::<std::collections::BTreeSet<_>>().len();
    let mut owner = rig.open().await;
    assert_eq!(ledgers(&owner.append(0..40).await), 4);
    // A large property makes the record as large as that of a topic with many ledgers.
    let token = owner.ml.set_properties(BTreeMap::from([("p".to_owned(), "x".repeat(450_000))]));
    owner.changed(token).await.unwrap();
    owner.append(40..50).await;
    assert_eq!(ledgers(&owner.append(50..90).await), 2);
    // The next owner uses the larger limits too.
    let mut owner = rig.open().await;
    assert_eq!(ledgers(&owner.append(90..130).await), 2);
    let first = owner.ml.first_position();
    assert_entries(&owner.read_all(first).await, 0, 130);
}

#[test]
fn a_long_lived_topic_stays_below_the_record_size_limit() {
    let config = Config::default();
    let hour = Duration::from_secs(3600);
    assert_eq!(config.rolls_at(400_000), config);
    // One burst every 15 minutes, each in a ledger that closes as idle. A ledger with three bookies and an
    // object takes about 250 bytes of the record.
    let mut bytes = 0;
    let mut age = Duration::ZERO;
    while age < 20 * 365 * 24 * hour {
        let idle = config.rolls_at(bytes).idle_close;
        age += idle.max(hour / 4);
        bytes += 250;
    }
    assert!(bytes < 1_200_000, "{bytes}");
}
