//! Concurrent calls keep their own results when they share requests.

use super::*;
use futures::future::join_all;

#[tokio::test]
async fn concurrent_transactions_and_reads_share_requests_but_not_outcomes() {
    for binary in ["3.4", "3.6"].into_iter().filter_map(|version| find("batching", Some(version))) {
        let etcd = LocalEtcd::start(&binary);
        let tasks = TaskGroup::new();
        let store = connect(&etcd, &tasks).await;
        // Two transactions compete for each key, and a third has a condition that never holds.
        let create = |n: usize| {
            let key = format!("/batch/{}", n / 3);
            let condition =
                if n % 3 == 2 { Compare::Exists("/none".into()) } else { Compare::Absent(key.clone()) };
            let below = Compare::ValueBelow("/bound".into(), "x".into());
            store.txn(Txn { compares: vec![condition, below], ops: vec![Op::put(key, n.to_string())] })
        };
        let outcomes: Vec<_> = join_all((0..300).map(create)).await.into_iter().map(Result::unwrap).collect();
        let keys: Vec<String> = (0..=100).map(|n| format!("/batch/{n}")).collect();
        let mut records = join_all(keys.iter().map(|key| store.get(key))).await;
        assert_eq!(records.pop(), Some(Ok(None)));
        for (n, record) in records.into_iter().enumerate() {
            let record = record.unwrap().unwrap();
            let winner: usize = str::from_utf8(&record.value).unwrap().parse().unwrap();
            let mut expected = [TxnOutcome::CompareFailed; 3];
            expected[winner - 3 * n] = TxnOutcome::Committed(record.mod_revision);
            assert_eq!(outcomes[3 * n..3 * n + 3], expected, "key {n}");
        }
        // Each of these reads the key that the next one writes. In any order, they cannot all commit.
        let link = |n: usize| {
            let compares = vec![Compare::Absent(format!("/ring/{}", (n + 1) % 50))];
            store.txn(Txn { compares, ops: vec![Op::put(format!("/ring/{n}"), "")] })
        };
        assert!(join_all((0..50).map(link)).await.contains(&Ok(TxnOutcome::CompareFailed)));

        let before = store.revision().await.unwrap();
        let put = |n| store.txn(Txn { compares: Vec::new(), ops: vec![Op::put(format!("/many/{n}"), "")] });
        assert!(join_all((0..200).map(put)).await.iter().all(Result::is_ok));
        assert!(store.revision().await.unwrap().0 < before.0 + 200, "no transactions shared a revision");
        tasks.stop();
    }
}
