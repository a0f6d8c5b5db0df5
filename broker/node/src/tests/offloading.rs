//! Topics whose closed ledgers go to an object store in memory.

use crate::maintenance::apply_policies as scan;
use crate::node::Node;
use crate::testing::{TestCluster, TestNode, topic};
use bytes::Bytes;
use geminga_bookie_client::entry::Kind;
use geminga_broker_catalog::Retention;
use geminga_broker_rules::Config;
use geminga_broker_rules::format::{
    EntryFormat, EntryFormats, EntryInfo, Message as Unpacked, Opaque, Removal,
};
use geminga_broker_storage::managed_ledger::{self as ml, CreateMode, ManagedLedger, Output};
use geminga_broker_topic::loading::Plugins;
use geminga_broker_topic::snapshot::{OffloadProgress, OffloadStatus, Snapshot};
use geminga_broker_topic::testing::{is_on_bookies, set_truncated};
use geminga_broker_topic::{AdminRequest, SeekTarget, TopicHandle};
use geminga_common::ids::{EntryId, LedgerId, OwnerEpoch, Position};
use geminga_common::names::{SubscriptionName, TopicName};
use geminga_common::rng::Rng;
use geminga_offload::Tier;
use geminga_offload::blob::BlobStore as _;
use geminga_offload::blob::sim::{Faults, SimBlobs};
use std::sync::Arc;
use std::time::Duration;

/// A test entry format in which the payload's first byte is the batch size.
struct FirstByteFormat;

impl EntryFormat for FirstByteFormat {
    fn decode(
        &self,
        _: &Bytes,
        _: u32,
        _: &mut dyn FnMut(&geminga_broker_rules::format::Record<'_>),
    ) -> Result<(), Opaque> {
        Err(Opaque::Encrypted)
    }

    fn encoder(
        &self,
        _: &geminga_bookie_client::entry::Header,
    ) -> Box<dyn geminga_broker_rules::format::EntryEncoder> {
        unreachable!("there is no other format")
    }

    fn kind(&self) -> Kind {
        Kind::Messages
    }

    fn inspect(&self, payload: &Bytes, _: bool) -> Option<EntryInfo> {
        Some(EntryInfo { batch_size: u32::from(*payload.first()?), ..EntryInfo::default() })
    }

    fn origin(&self, _: &Bytes) -> Option<(String, i64)> {
        None
    }

    fn unpack(&self, _: &Bytes, _: u32, _: &mut dyn FnMut(u32, &dyn Unpacked)) -> Result<(), Opaque> {
        Err(Opaque::Encrypted)
    }

    fn repack(&self, _: &Bytes, _: u32, _: &dyn Fn(u32) -> bool, _: Removal) -> Result<Bytes, Opaque> {
        Err(Opaque::Encrypted)
    }
}

struct Fixture {
    cluster: TestCluster,
    blobs: SimBlobs,
    server: TestNode,
    name: TopicName,
}

impl Fixture {
    /// A core with an object store, two entries per ledger and unlimited retention.
    async fn new() -> Self {
        let cluster = TestCluster::new(1);
        let blobs = SimBlobs::new(Faults::default());
        let mut deps = cluster.deps().await;
        let offload = geminga_offload::Config { deletion_lag_s: 0, ..Default::default() };
        let store = Arc::new(blobs.clone());
        deps.tier =
            Some(Tier::over(store, offload, "test", deps.clock.clone(), Rng::seeded(2), &cluster.tasks));
        let plugins =
            Plugins { formats: EntryFormats(vec![Arc::new(FirstByteFormat)]), ..Plugins::default() };
        let node =
            Node::start(Config { ledger_entries: 2, ..Config::default() }, deps, plugins).await.unwrap();
        let fixture = Self { cluster, blobs, server: TestNode::new(node), name: topic("story") };
        fixture.set_retention(-1).await;
        fixture
    }

    /// Sets retention to `amount` minutes and `amount` megabytes; -1 is unlimited.
    async fn set_retention(&self, amount: i32) {
        let retention = Retention { time_minutes: amount, size_mb: amount.into() };
        self.server.set_policies(|policies| policies.retention_policies = Some(retention)).await;
    }

    /// Creates the topic without loading it, with one entry for each batch size. Returns its ledgers, all closed.
    async fn fill(&self, batch_sizes: &[u8]) -> Vec<LedgerId> {
        let (sender, mut events) = tokio::sync::mpsc::channel(100);
        let on_event: ml::Events = Arc::new(move |event| assert!(sender.try_send(event).is_ok()));
        let deps = self.server.node.topics.storage.ledger_deps(OwnerEpoch(1), Vec::new());
        let create = CreateMode::CreateIfMissing(Default::default(), Vec::new());
        let mut ledger = ManagedLedger::open(deps, self.name.clone(), create, on_event).await.unwrap();
        let entry = |size: &u8| ml::Append {
            kind: Kind::Messages,
            payload: vec![*size; 7].into(),
            messages: 1,
            publish_ms: 0,
            gap: 0,
        };
        ledger.append(batch_sizes.iter().map(entry).collect()).unwrap();
        let closed = ledger.close();
        let mut outputs = Vec::new();
        while !outputs
            .iter()
            .any(|output| matches!(output, Output::RecordChanged { token, .. } if *token == closed))
        {
            ledger.on_event(events.recv().await.unwrap(), &mut outputs);
        }
        ledger.stats().ledgers.iter().map(|ledger| ledger.id).collect()
    }

    async fn open(&self) -> TopicHandle {
        self.server.admin.topic(&self.name).await.unwrap()
    }

    async fn scan_loads_topic(&self) -> Option<TopicHandle> {
        scan(&self.server.node.topics).await.unwrap();
        self.server.admin.loaded_topic(&self.name)
    }
}

async fn snapshot(topic: &TopicHandle) -> Snapshot {
    topic.admin(AdminRequest::Snapshot).await.unwrap()
}

async fn eventually(what: &str, holds: impl AsyncFn() -> bool) {
    for _ in 0..4000 {
        if holds().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("timed out: {what}");
}

async fn start_offload(topic: &TopicHandle, before: LedgerId) {
    topic.admin(|reply| AdminRequest::Offload(Position::new(before, EntryId(0)), reply)).await.unwrap();
}

/// Waits for the end of a manual offload. Returns its status, and the wait reason in the stats.
async fn offload_result(topic: &TopicHandle) -> (OffloadStatus, Option<String>) {
    let status = async || topic.admin(AdminRequest::OffloadStatus).await.unwrap().0;
    eventually("the offload ends", async || status().await != OffloadStatus::Running).await;
    (status().await, snapshot(topic).await.offload.wait)
}

async fn offload(topic: &TopicHandle, before: LedgerId) -> (OffloadStatus, Option<String>) {
    start_offload(topic, before).await;
    offload_result(topic).await
}

async fn wait_for_remaining(topic: &TopicHandle, ledgers: &[LedgerId], count: usize) {
    let remaining =
        async || snapshot(topic).await.ledger.ledgers.iter().filter(|l| ledgers.contains(&l.id)).count();
    eventually(&format!("{count} ledgers remain"), async || remaining().await == count).await;
}

#[tokio::test]
async fn an_unreadable_ledger_is_reported_and_delays_no_other() {
    let fixture = Fixture::new().await;
    let ledgers = fixture.fill(&[1; 8]).await;
    let bookies = &fixture.cluster.bookies;
    let bookie = bookies.refs().remove(0).id;
    let bad = ledgers[1];
    let end = ledgers[3].next();
    let intact = bookies.with_store(&bookie, |store| store.clone()).unwrap();
    bookies.with_store(&bookie, |store| store.damage(bad, EntryId(1)));
    let topic = fixture.open().await;
    for _ in 0..2 {
        let (status, wait) = offload(&topic, end).await;
        let OffloadStatus::Error(reason) = &status else { panic!("{status:?}") };
        assert!(reason.contains(&format!("ledger {bad}")), "{reason}");
        assert_eq!(wait.as_ref(), Some(reason));
        let stats = snapshot(&topic).await.ledger;
        let left: Vec<_> =
            stats.ledgers.iter().filter(|ledger| !ledger.offloaded).map(|ledger| ledger.id).collect();
        assert_eq!(left, [bad]);
    }
    bookies.with_store(&bookie, |store| *store = intact);
    assert_eq!(offload(&topic, end).await, (OffloadStatus::Success(None), None));
}

#[tokio::test]
async fn the_status_shows_progress_and_the_wait_reason() {
    let fixture = Fixture::new().await;
    let ledgers = fixture.fill(&[1; 8]).await;
    let bookies = &fixture.cluster.bookies;
    let bad = ledgers[1];
    bookies.with_store(&bookies.refs()[0].id, |store| store.damage(bad, EntryId(1)));
    let topic = fixture.open().await;
    let progress = async || topic.admin(AdminRequest::OffloadStatus).await.unwrap().1;
    assert_eq!(progress().await, OffloadProgress::default());
    offload(&topic, ledgers[3]).await;
    let OffloadProgress { requested, left, wait } = progress().await;
    assert_eq!((requested.ledgers, left.ledgers, requested.bytes), (3, 1, 3 * left.bytes));
    assert!(wait.is_some_and(|reason| reason.contains(&format!("ledger {bad}"))));
}

#[tokio::test]
async fn the_last_message_id_of_an_idle_topic_is_known_without_the_object_store() {
    let fixture = Fixture::new().await;
    let last = *fixture.fill(&[3, 4, 5]).await.last().unwrap();
    let mut topic = fixture.open().await;
    assert_eq!(offload(&topic, last.next()).await.0, OffloadStatus::Success(None));
    eventually("the bookie copies are released", async || !is_on_bookies(&topic, last).await).await;
    for key in fixture.blobs.keys() {
        fixture.blobs.observer().remove(&key).await.unwrap();
    }
    // The second round shows that the last message id is still known after the topic is loaded again.
    for _ in 0..2 {
        let message = topic.admin(AdminRequest::LastMessage).await.unwrap();
        assert_eq!((message.position, message.batch_index), (Some(Position::new(last, EntryId(0))), Some(4)));
        topic.unload().await;
        topic = fixture.open().await;
    }
}

#[tokio::test]
async fn an_unloaded_topic_is_loaded_when_an_offload_is_due() {
    let fixture = Fixture::new().await;
    fixture.fill(&[1; 8]).await;
    // The scan of unloaded topics covers only bundles that have had an owner.
    fixture.server.admin.owner(&fixture.name).await.unwrap();
    assert!(fixture.scan_loads_topic().await.is_none());
    fixture.server.set_policies(|policies| policies.offload_threshold = 0).await;
    let topic = fixture.scan_loads_topic().await.expect("its ledgers are due");
    eventually("all is offloaded", async || {
        snapshot(&topic).await.ledger.ledgers.iter().all(|l| l.offloaded)
    })
    .await;
}

#[tokio::test]
async fn truncation_overrides_retention() {
    let fixture = Fixture::new().await;
    let ledgers = fixture.fill(&[1; 8]).await;
    let topic = fixture.open().await;
    assert_eq!(snapshot(&topic).await.ledger.ledgers.len(), ledgers.len());
    topic.admin(AdminRequest::Truncate).await.unwrap();
    wait_for_remaining(&topic, &ledgers, 0).await;
}

#[tokio::test]
async fn trimming_a_ledger_during_its_upload_is_not_a_failure() {
    for _ in 0..20 {
        let fixture = Fixture::new().await;
        let ledgers = fixture.fill(&[1; 8]).await;
        let topic = fixture.open().await;
        start_offload(&topic, ledgers[3]).await;
        topic.admin(AdminRequest::Truncate).await.unwrap();
        let result = offload_result(&topic).await;
        assert!(matches!(result, (OffloadStatus::Success(_), None)), "{result:?}");
        assert_eq!(snapshot(&topic).await.offload.last_failure_ms, 0);
    }
}

#[tokio::test]
async fn an_unloaded_topic_is_loaded_for_retention_unless_a_subscription_needs_all_of_it() {
    for is_needed in [false, true] {
        let fixture = Fixture::new().await;
        fixture.fill(&[1; 8]).await;
        let topic = fixture.open().await;
        if is_needed {
            let name = SubscriptionName::parse("far-behind").unwrap();
            let create = |reply| {
                AdminRequest::CreateSubscription(name, SeekTarget::Earliest, Default::default(), reply)
            };
            topic.admin(create).await.unwrap();
        }
        topic.unload().await;
        fixture.set_retention(0).await;
        assert_eq!(fixture.scan_loads_topic().await.is_none(), is_needed);
    }
}

#[tokio::test]
async fn a_ledger_that_was_truncated_in_its_middle_follows_retention() {
    let fixture = Fixture::new().await;
    let ledgers = fixture.fill(&[1; 8]).await;
    let topic = fixture.open().await;
    // A position in the middle of a ledger arises when a producer publishes during a truncation.
    let middle = Position::new(ledgers[1], EntryId(1));
    set_truncated(&topic, middle);
    wait_for_remaining(&topic, &ledgers, 3).await;
    fixture.set_retention(0).await;
    wait_for_remaining(&topic, &ledgers, 0).await;
}
