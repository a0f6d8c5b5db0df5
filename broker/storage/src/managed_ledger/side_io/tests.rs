//! Writing, reading, repairing and deleting side ledgers.

use crate::managed_ledger::fixture::{Owner, Rig, small};
use crate::managed_ledger::record;
use crate::managed_ledger::side::FinishedSide;
use crate::managed_ledger::side::*;
use crate::managed_ledger::side_io::abandoned::delete_abandoned;
use bytes::Bytes;
use geminga_common::ids::LedgerId;
use geminga_common::metadata::{MetadataStore as _, Op, Txn};
use geminga_common::names::TopicName;

async fn write(owner: &Owner, blocks: &[Bytes]) -> FinishedSide {
    let mut writer = owner.ml.side_factory().create().await.unwrap();
    for block in blocks {
        writer.block(block.clone()).await.unwrap();
    }
    writer.finish(Purpose::DelayRun, b"trailer", Bytes::new()).await.unwrap()
}

async fn change(owner: &mut Owner, add: Option<FinishedSide>, remove: Vec<LedgerId>) {
    let token = owner.ml.change_side(SideChange { add, remove, objects: None });
    owner.changed(token).await.unwrap();
}

#[tokio::test]
async fn a_listed_ledger_is_read_counted_and_repaired_with_its_topic() {
    let rig = Rig::new(small());
    let mut owner = rig.open().await;
    let blocks = [Bytes::from(vec![1; 2 << 20]), Bytes::from_static(b"small")];
    let side = write(&owner, &blocks).await;
    let id = side.id();
    change(&mut owner, Some(side), Vec::new()).await;
    delete_abandoned(&rig.deps).await.unwrap();

    let mut owner = rig.open().await;
    assert!(owner.ml.stored_bytes() > 2 << 20);
    let reader = owner.ml.side_reader(id).unwrap();
    let (footer, trailer) = reader.footer().await.unwrap();
    assert_eq!((footer.blocks(), &trailer[..]), (2, &b"trailer"[..]));
    for (index, block) in blocks.iter().enumerate() {
        assert_eq!(reader.block(&footer, index).await.unwrap(), block);
    }

    // Repair finds the ledger in the topic record and changes it there. The owner's next write keeps that.
    let key = rig.deps.keys.topic(&TopicName::parse("persistent://public/default/story").unwrap());
    let stored = async || rig.meta.get(&key).await.unwrap().unwrap().value;
    let closed =
        async || record::decode(&stored().await).unwrap().0.closed_ledgers().cloned().collect::<Vec<_>>();
    let mut repaired = closed().await.remove(0);
    repaired.fragments[0].ensemble.reverse();
    let put = Op::put(key.clone(), record::with_ledgers(&stored().await, &[&repaired]).unwrap());
    rig.meta.txn(Txn { compares: Vec::new(), ops: vec![put] }).await.unwrap();
    let second = write(&owner, &[]).await;
    change(&mut owner, Some(second), Vec::new()).await;
    assert_eq!(closed().await[0], repaired);
    change(&mut owner, None, vec![id]).await;
    assert_eq!(closed().await.len(), 1);
}

#[tokio::test]
async fn a_ledger_is_deleted_if_its_writer_fails_but_not_while_it_is_written() {
    let rig = Rig::new(small());
    let mut owner = rig.open().await;
    let keys = &rig.deps.keys;
    let count = async |prefix: String| rig.meta.list(&prefix, None, 10).await.unwrap().len();
    let dropped = write(&owner, &[]).await;
    let of_dead_broker = write(&owner, &[]).await;
    delete_abandoned(&rig.deps).await.unwrap();
    assert_eq!(count(keys.side_writers_prefix()).await, 2);
    drop(dropped);
    delete_abandoned(&rig.deps).await.unwrap();
    assert_eq!(count(keys.side_writers_prefix()).await, 1);

    // Another broker takes the writer for dead, after which the ledger can no longer be listed.
    let other = crate::managed_ledger::Deps {
        side_writers: SideWriters::new("other".to_owned()),
        ..rig.deps.clone()
    };
    delete_abandoned(&other).await.unwrap();
    assert_eq!((count(keys.side_writers_prefix()).await, count(keys.ledgers_prefix()).await), (0, 0));
    let token =
        owner.ml.change_side(SideChange { add: Some(of_dead_broker), remove: Vec::new(), objects: None });
    assert!(owner.changed(token).await.is_err());
    assert_eq!(rig.open().await.ml.side_ledgers(), []);
}
