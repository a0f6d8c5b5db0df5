//! Searches use the publish time from the producer's clock.

use super::*;
use geminga_common::clock::Clock as _;

/// Publishes entries with the given times, then searches for each time.
async fn found_at(clock_ahead_ms: i64, from_now_ms: &[u64]) -> Vec<usize> {
    let rig = Rig::new(small());
    let mut owner = rig.open().await;
    let at = |after: u64| (rig.clock.wall_ms() + after).saturating_add_signed(clock_ahead_ms);
    let times: Vec<u64> = from_now_ms.iter().map(|after| at(*after)).collect();
    let entry = |(n, publish_ms): (u32, &u64)| Append { publish_ms: *publish_ms, ..append(n) };
    owner.ml.append((0..).zip(&times).map(entry).collect()).unwrap();
    let stored = owner.acked(times.len()).await;
    let mut found = Vec::new();
    for time in times {
        let token = owner.ml.find_by_time(time);
        let position = owner.found(token).await.expect("nothing that was published then is passed over");
        found.push(stored.iter().position(|at| *at == position).unwrap());
    }
    found
}

#[tokio::test]
async fn an_entry_is_found_by_the_time_of_its_producer() {
    let sent = [0, 5, 10, 10, 20, 30, 40, 50, 60, 70, 80, 90];
    let exact = [0, 1, 2, 2, 4, 5, 6, 7, 8, 9, 10, 11];
    for ahead in [0, 3000, 29_000, -3000, -29_000] {
        assert_eq!(found_at(ahead, &sent).await, exact, "{ahead} ms ahead");
    }
    // With two producers whose clocks differ, a seek may start early but never late.
    let found = found_at(0, &[0, 20_000, 5, 20_010, 10, 20_020]).await;
    assert_eq!(found, [0, 1, 1, 3, 1, 5]);
    // A producer's time is ignored if it is off by more than the allowed skew.
    let found = found_at(-3_600_000, &[0, 10]).await;
    assert_eq!(found, [0, 0]);
}
