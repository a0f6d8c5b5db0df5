//! Tests of the policy table and of the syntax of values.

use super::*;
use crate::units::tests::seeded;
use proptest::prelude::*;
use std::collections::BTreeSet;

fn policy(name: &str) -> &'static Policy {
    POLICIES.iter().find(|policy| policy.name == name).unwrap()
}

#[test]
fn the_table_has_exactly_the_enforced_policies() {
    let source = include_str!("../../../../broker/admin/src/enforced_policies.rs");
    // Lists of clusters have their own routes, so that file does not name them.
    let enforced = |list: &str, clusters: &[&'static str]| -> BTreeSet<&str> {
        let (_, rest) = source.split_once(&format!("const {list}:")).unwrap();
        rest.split_once("];")
            .unwrap()
            .0
            .split('"')
            .skip(1)
            .step_by(2)
            .chain(clusters.iter().copied())
            .collect()
    };
    assert_eq!(
        enforced("NAMESPACE", &["allowedClusters", "replication"]),
        POLICIES.iter().filter_map(|it| it.namespace_path).collect()
    );
    assert_eq!(enforced("TOPIC", &["replication"]), POLICIES.iter().filter_map(|it| it.topic_path).collect());
}

#[test]
fn a_bare_value_goes_to_the_first_field_that_accepts_it() {
    for (text, time, size) in [
        ("7d", 10_080, -1),
        ("10MiB", -1, 10),
        ("size=10M", -1, 10),
        ("10m", 10, -1),
        ("1GB 1h", 60, 954),
        ("size=1GiB,time=1h", 60, 1024),
        ("off", 0, 0),
        ("0", 0, 0),
        ("unlimited", -1, -1),
    ] {
        let expected = json!({ "retentionTimeInMinutes": time, "retentionSizeInMB": size });
        assert_eq!(policy("retention").parse(text), Ok(expected), "{text}");
    }
    let rate = policy("publish-rate");
    assert_eq!(rate.format(&rate.parse("10MB").unwrap()), "messages=unlimited bytes=10MB");
}

#[test]
fn a_doubtful_value_is_refused() {
    for (name, text, reason) in [
        ("retention", "3600", "not a duration"),
        ("retention", "1M", "a time or a size"),
        ("retention", "30s", "not a multiple of 1m"),
        ("retention", "tim=1h", "no field 'tim'"),
        ("retention", "time=1h time=2h", "twice"),
        ("retention", "1h 1G 2h", "too many"),
        ("retention", " , ", "empty"),
        ("backlog-quota", "evict", "'size' is missing"),
        ("message-ttl", "60", "not a duration"),
        ("max-producers", "-2", "not a whole number"),
    ] {
        let error = policy(name).parse(text).unwrap_err();
        assert!(error.contains(reason), "{name} {text}: {error}");
    }
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn what_get_prints_sets_the_same_value(
        words in prop::collection::vec("[0-9]{1,5}(|k|s|m|h|d|MB|GiB)|on|off|unlimited|evict|full|shared|a=b|\\PC{1,4}", 1..4),
    ) {
        for policy in POLICIES.iter().filter(|policy| !matches!(policy.shape, Shape::Single(Kind::Pairs | Kind::Words))) {
            if let Ok(value) = policy.parse(&words.join(" ")) {
                prop_assert_eq!(policy.parse(&policy.format(&value)), Ok(value), "{}", policy.name);
            }
        }
    }
}
