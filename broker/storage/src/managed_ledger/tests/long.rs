//! A topic that lives long.

use super::*;

#[tokio::test]
async fn the_larger_the_record_the_larger_the_ledgers() {
    let rig = Rig::new(small());
    let ledgers =
        |p: &[Position]| p.iter().map(|p| p.ledger).collect::<std::collections::BTreeSet<_>>().len();
    let mut owner = rig.open().await;
    assert_eq!(ledgers(&owner.append(0..40).await), 4);
    // As large as that of many ledgers.
    let token = owner.ml.set_properties(BTreeMap::from([("p".to_owned(), "x".repeat(450_000))]));
    owner.changed(token).await.unwrap();
    owner.append(40..50).await;
    assert_eq!(ledgers(&owner.append(50..90).await), 2);
    // Whoever opens it next sees that as well.
    let mut owner = rig.open().await;
    assert_eq!(ledgers(&owner.append(90..130).await), 2);
    let first = owner.ml.first_position();
    assert_story(&owner.read_all(first).await, 0, 130);
}

#[test]
fn no_topic_fills_its_record_by_living_long() {
    let (config, hour) = (Config::default(), Duration::from_secs(3600));
    assert_eq!(config.rolls_at(400_000), config);
    // One burst in a quarter of an hour, each closed for idleness; a ledger with three bookies and an object takes some 250 bytes.
    let (mut bytes, mut age) = (0, Duration::ZERO);
    while age < 20 * 365 * 24 * hour {
        let idle = config.rolls_at(bytes).idle_close;
        age += idle.max(hour / 4);
        bytes += 250;
    }
    assert!(bytes < 1_200_000, "{bytes}");
}
