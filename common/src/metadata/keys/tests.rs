//! Tests of the metadata key paths.

use super::*;
use crate::ids::{BookieId, LedgerId, TopicId};
use crate::metadata::Record;
use crate::names::{Bundle, Bundles, topic_hash};

fn topic(text: &str) -> TopicName {
    TopicName::parse(text).unwrap()
}

#[test]
fn keys_match_the_documented_layout() {
    let keys = Keys::new("c1");
    let name = topic("a/b/x y");
    let hash = format!("{:08x}", topic_hash(&name));
    assert_eq!(keys.topic(&name), format!("/geminga/c1/v1/t/a/b/{hash}/x%20y"));
    assert_eq!(keys.partitioned(&topic("non-persistent://a/b/x")), "/geminga/c1/v1/pt/a/b/x~np");
    assert_eq!(keys.ledger(LedgerId(7)), "/geminga/c1/v1/l/00000000000000000007");
    assert_eq!(keys.object_store(), "/geminga/c1/v1/store");
    assert_eq!(keys.object_garbage(7), "/geminga/c1/v1/dob/00000000000000000007");
    let bundle = Bundles::default_of(4).bundle_of(&name);
    assert_eq!(keys.owner(&bundle), format!("/geminga/c1/v1/owner/a/b/{}", bundle.range));
    assert_eq!(keys.schema(&name.partition(2)), keys.schema(&name));
    assert_eq!(Keys::new("a/b").root(), "/geminga/a%2Fb/v1/");
}

#[test]
fn keys_round_trip() {
    let keys = Keys::new("c1");
    for text in ["a/b/c", "non-persistent://a/b/c~np", "a/b/c~np", "a/b/.. %zz", "x-partition-3"] {
        let name = topic(text);
        assert_eq!(keys.topic_of_key(&keys.topic(&name)), Some(name.clone()));
        assert_eq!(keys.partitioned_of_key(&keys.partitioned(&name)), Some(name.clone()));
        let bundle = Bundles::default_of(3).bundle_of(&name);
        assert_eq!(keys.bundle_of_owner_key(&keys.owner(&bundle)), Some(bundle.clone()));
        assert_eq!(keys.bundle_of_cursor_log_key(&keys.cursor_log(&bundle)), Some(bundle));
        assert_eq!(keys.namespace_of_key(&keys.namespace(name.namespace())).as_ref(), Some(name.namespace()));
        assert_eq!(keys.tenant_of_key(&keys.tenant(name.tenant())).as_ref(), Some(name.tenant()));
    }
    let bookie = BookieId::new("host:3181").unwrap();
    assert_eq!(keys.bookie_of_key(&keys.bookie(&bookie)), Some(bookie.clone()));
    assert_eq!(keys.bookie_of_seen_key(&keys.seen(&bookie)), Some(bookie.clone()));
    assert_eq!(keys.live_bookie_of_key(&keys.live_bookie(&bookie)), Some(bookie));
    assert_eq!(keys.live_broker_of_key(&keys.live_broker("h:1/x")).as_deref(), Some("h:1/x"));
    assert_eq!(keys.cfg_of_key(&keys.cfg("a/b")).as_deref(), Some("a/b"));
    let ledger = LedgerId(u64::MAX >> 1);
    assert_eq!(keys.ledger_of_key(&keys.ledger(ledger)), Some(ledger));
    assert_eq!(keys.tombstone_of_key(&keys.tombstone(ledger)), Some(ledger));
    let bookie = BookieId::new("b1").unwrap();
    assert_eq!(keys.surplus_copy_of_key(&keys.surplus_copy(ledger, &bookie)), Some((ledger, bookie.clone())));
    let former = keys.former_holder(ledger, &bookie);
    assert!(former.starts_with(&keys.former_holders_prefix(ledger)));
    assert_eq!(keys.former_holder_of_key(&former), Some((ledger, bookie)));
    assert_eq!(keys.ledger_of_key(&keys.tombstone(ledger)), None);
    assert_eq!(keys.ledger_of_key("/geminga/c1/v1/l/7"), None);
    assert_eq!(Keys::new("c2").ledger_of_key(&keys.ledger(ledger)), None);
}

#[test]
fn a_bundle_is_a_key_range() {
    let keys = Keys::new("c1");
    let namespace = NamespaceName::public_default();
    for bundles in [Bundles::default_of(1), Bundles::default_of(4), Bundles::default_of(7)] {
        for i in 0..200 {
            let name = TopicName::new(Domain::Persistent, namespace.clone(), &format!("t{i}")).unwrap();
            let key = keys.topic(&name);
            for range in bundles.ranges() {
                let key_range = keys.topics_of_bundle(&Bundle { namespace: namespace.clone(), range });
                let record =
                    Record { key: key.clone(), value: Default::default(), mod_revision: Default::default() };
                let inside = key.starts_with(&key_range.prefix)
                    && key > key_range.after
                    && key_range.contains(&record);
                assert_eq!(inside, range.contains(topic_hash(&name)), "{key} in {range}");
            }
        }
    }
}

#[test]
fn fixed_width_keeps_number_order() {
    let keys = Keys::new("c1");
    assert!(keys.ledger(LedgerId(9)) < keys.ledger(LedgerId(10)));
    assert!(keys.ledger_page((TopicId(1), 5), 2) < keys.ledger_page((TopicId(1), 5), 10));
}
