//! Tests of repair rounds (scans of the ledgers) on in-memory bookies and metadata.

mod audit;
mod drain;
mod races;
mod rebalance;
mod relocate;

use super::owner_record::{self, Published};
use super::round::Round;
use super::{BookieAccess, Controller, Deps, Status};
use crate::cursor::ledger_list::Chain;
use bytes::Bytes;
use geminga_bookie_client::entry::{Entry, Header, Kind};
use geminga_bookie_client::in_memory_bookies::MemoryBookies;
use geminga_bookie_client::placement::zones::ZonePlacement;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::record::{
    ClosedLedger, Fragment, LedgerAttributes, LedgerKind, LedgerRecord, LedgerState, OpId, RepairRange,
};
use geminga_bookie_client::registry::record::{BookieRecord, Labels, LiveRecord, NodeState};
use geminga_bookie_client::registry::{BookieEntry, Registry, View};
use geminga_bookie_client::repair::status::Absences;
use geminga_bookie_client::rpc::{Add, BookieRef};
use geminga_common::clock::ManualClock;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex, OwnerEpoch, Term, TopicId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::session::{self, Session};
use geminga_common::metadata::{MetadataStore, Op, Txn};
use geminga_common::names::Bundle;
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const LAST: u64 = 29;
const BUNDLE: &str = "public/default/0x00000000_0x40000000";

/// The bookie failures and scan options with which a test runs one repair scan.
#[derive(Default)]
struct Scan<'l> {
    /// Bookies without a lease.
    dead: &'l [usize],
    /// A bookie that has found corruption in its store.
    damaged: Option<usize>,
    /// A bookie that has lost data.
    lost_data: Option<usize>,
    /// Bookies that are being drained.
    draining: &'l [usize],
    /// Whether the scan reads every topic and cursor log record.
    all: bool,
    /// Keys of the topic and cursor log records to recheck.
    again: BTreeSet<String>,
}

struct Scene {
    bookies: MemoryBookies,
    refs: Vec<BookieRef>,
    store: Arc<MemoryStore>,
    keys: Arc<Keys>,
    tasks: TaskGroup,
}

fn entry(ledger: LedgerId, id: u64) -> Entry {
    let messages = 1;
    let first_index = MessageIndex(id);
    let header = Header { kind: Kind::CursorLog, messages, first_index, timestamp_ms: 0, bytes_before: 0 };
    Entry::new(ledger, EntryId(id), header, Bytes::from(format!("{ledger} {id}")))
}

impl Scene {
    fn new(count: usize) -> Self {
        let bookies = MemoryBookies::new(count);
        let refs = bookies.refs();
        let store = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
        Self { bookies, refs, store, keys: Arc::new(Keys::new("test")), tasks: TaskGroup::new() }
    }

    fn give(&self, to: usize, ledger: u64, ids: impl Iterator<Item = u64>) {
        let ledger = LedgerId(ledger);
        let entries = ids.map(|id| entry(ledger, id)).collect();
        let add = Add { ledger, term: Term(1), lac: None, lafr: None, attributes: None, entries };
        let to = &self.refs[to];
        self.bookies.with_store(&to.id, |s| s.add(to, add)).unwrap().unwrap();
    }

    fn holds_all(&self, at: &BookieRef, ledger: u64) -> bool {
        let has = |id| {
            let found = self.bookies.with_store(&at.id, |s| s.entry(LedgerId(ledger), EntryId(id)).cloned());
            found.flatten() == Some(entry(LedgerId(ledger), id))
        };
        (0..=LAST).all(has)
    }

    fn record(&self, id: u64, members: Vec<Option<BookieRef>>, repair: Vec<RepairRange>) -> LedgerRecord {
        LedgerRecord {
            id: LedgerId(id),
            term: Term(1),
            state: LedgerState::Closed { last: Some(EntryId(LAST)), length: 9 },
            quorum: QuorumSpec::new(3, 3, 2).unwrap(),
            fragments: vec![Fragment { first: EntryId(0), ensemble: members }],
            repair,
            attributes: Arc::new(LedgerAttributes {
                kind: LedgerKind::CursorLog,
                owner: BUNDLE.into(),
                topic: TopicId(1),
                ordinal: 0,
                predecessor: None,
                owner_epoch: OwnerEpoch(1),
                first_index: MessageIndex(0),
            }),
            op_id: OpId(1),
            resumable: false,
        }
    }

    fn key(&self) -> String {
        self.keys.cursor_log(&Bundle::parse(BUNDLE).unwrap())
    }

    async fn put(&self, op: Op) {
        self.store.txn(Txn { compares: vec![], ops: vec![op] }).await.unwrap();
    }

    async fn chain(&self, closed: &[&LedgerRecord], open: Option<u64>) -> Chain {
        let closed = closed.iter().map(|r| r.closed().unwrap()).collect();
        let chain =
            Chain { op_id: 77, log_id: TopicId(1), next_ordinal: 4, closed, open: open.map(LedgerId) };
        self.put(Op::put(self.key(), chain.encode())).await;
        chain
    }

    async fn stored_chain(&self) -> Chain {
        Chain::decode(&self.store.get(&self.key()).await.unwrap().unwrap().value).unwrap()
    }

    /// Runs one full scan. `dead` lists the bookies without a lease.
    async fn round(&self, dead: &[usize]) -> (super::round::RoundResult, Arc<Status>) {
        self.look(&Scan { dead, all: true, ..Scan::default() }).await
    }

    async fn look(&self, look: &Scan<'_>) -> (super::round::RoundResult, Arc<Status>) {
        self.run(self.deps(look).await, look).await
    }

    async fn run(&self, deps: Deps, look: &Scan<'_>) -> (super::round::RoundResult, Arc<Status>) {
        let now = deps.clock.mono();
        let (statuses, _) = Absences::default().look(deps.bookies.registry.view(), now, deps.bookies.grace);
        let rng = Mutex::new(Rng::seeded(3));
        let found = Round::new(&deps, &rng, statuses).run(look.all, &look.again).await.unwrap();
        (found, deps.status)
    }

    async fn deps(&self, look: &Scan<'_>) -> Deps {
        let now = self.bookies.refs();
        let one = |(at, bookie): (usize, &BookieRef)| {
            let incarnation = bookie.incarnation;
            let address = "h:1".to_owned();
            let live = (!look.dead.contains(&at)).then(|| LiveRecord {
                incarnation,
                address: address.clone(),
                process: 1,
            });
            let lost = look.lost_data == Some(at);
            let state = if lost { NodeState::DataLoss } else { NodeState::ReadWrite };
            let state = if look.draining.contains(&at) { NodeState::Draining } else { state };
            let labels = Labels::default();
            let damage = u64::from(look.damaged == Some(at));
            let record = BookieRecord {
                incarnation,
                boot: 1,
                address,
                labels,
                state,
                capacity_bytes: 0,
                entry_bytes_max: None,
                damage,
                room: Default::default(),
            };
            (bookie.id.clone(), BookieEntry { record: Some(record), live })
        };
        let view = View { bookies: now.iter().enumerate().map(one).collect(), ..View::default() };
        let registry = Registry::fixed(view);
        let clock = Arc::new(ManualClock::default());
        let settings = session::Settings { ttl: Duration::from_secs(3600), keys: Vec::new() };
        let session = Session::start(self.store.clone(), clock.clone(), settings, &self.tasks).await.unwrap();
        Deps {
            bookies: BookieAccess {
                rpc: Arc::new(self.bookies.clone()),
                placement: Arc::new(ZonePlacement::new(registry.clone(), None, 3, Rng::seeded(1))),
                registry: registry.clone(),
                rebalance_rate: 1000,
                grace: Duration::from_secs(600),
            },
            clock,
            metadata: self.store.clone(),
            keys: self.keys.clone(),
            session,
            member: "b".into(),
            process: 1,
            status: Arc::default(),
        }
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        self.tasks.stop();
    }
}

fn range(first: u64, last: u64, slot: u32) -> RepairRange {
    RepairRange { first: EntryId(first), last: Some(EntryId(last)), slot }
}

#[tokio::test]
async fn a_ledger_with_repair_ranges_is_replicated_and_its_record_deleted() {
    let scene = Scene::new(3);
    scene.give(0, 5, 0..=LAST);
    scene.give(1, 5, 0..=LAST);
    scene.give(2, 5, 0..=9);
    let members = scene.refs.iter().cloned().map(Some).collect();
    let record = scene.record(5, members, vec![range(10, LAST, 2)]);
    scene.put(Op::put(scene.keys.ledger(LedgerId(5)), record.encode())).await;
    let before = scene.chain(&[&record], Some(9)).await;
    let (found, status) = scene.round(&[]).await;
    assert!(!found.stuck, "{:?}", status.stats());
    assert_eq!(status.stats().repaired, 1);
    assert_eq!(status.stats().entries, 20);
    assert!(scene.holds_all(&scene.refs[2], 5));
    assert_eq!(scene.store.get(&scene.keys.ledger(LedgerId(5))).await.unwrap(), None);
    // In the record that lists the ledger, only the range of entries marked for repair changed. The id of the
    // owner's last write is the same.
    let mut expected = before;
    expected.closed[0].repair.clear();
    assert_eq!(scene.stored_chain().await, expected);
    // A second round finds nothing to do.
    let (_, status) = scene.round(&[]).await;
    assert_eq!((status.stats().repaired, status.stats().due, status.stats().scanned), (0, 0, 1));
}

#[tokio::test]
async fn only_corruption_in_an_open_ledger_itself_makes_it_under_replicated() {
    let scene = Scene::new(3);
    for id in [5, 6, 7] {
        (0..3).for_each(|at| scene.give(at, id, 0..=LAST));
        let record = scene.record(id, scene.refs.iter().cloned().map(Some).collect(), vec![]);
        let record = LedgerRecord { state: LedgerState::Open, ..record };
        scene.put(Op::put(scene.keys.ledger(record.id), record.encode())).await;
    }
    // A bookie with corrupt data cannot tell whether it ever held an entry, even one that was never written.
    for (ledger, id) in [(5, LAST), (6, LAST + 1)] {
        scene.bookies.with_store(&scene.refs[1].id, |s| s.damage(LedgerId(ledger), EntryId(id)));
    }
    let look = Scan { damaged: Some(1), ..Scan::default() };
    let (found, status) = scene.look(&look).await;
    assert_eq!((found.open_on_lost, status.stats().open_due), ([LedgerId(5)].into(), 1));
    scene.bookies.faults(&scene.refs[1].id, |f| f.down = true);
    assert_eq!(scene.look(&look).await.0.open_due, 3, "what cannot be asked is not known to be whole");
}

#[tokio::test]
async fn the_cluster_is_not_fully_replicated_while_a_bookie_is_unreachable() {
    let scene = Scene::new(4);
    for (dead, whole) in [(&[][..], true), (&[2], false)] {
        let stats = super::RepairStats { leader: true, ..scene.round(dead).await.1.stats() };
        assert_eq!((stats.is_fully_replicated(), stats.unreachable.len()), (whole, dead.len()));
    }
}

#[tokio::test]
async fn a_wiped_store_is_found_in_every_record_and_replaced_by_itself_when_there_is_no_other() {
    let scene = Scene::new(3);
    let records: Vec<LedgerRecord> = [5, 6]
        .map(|id| {
            (0..3).for_each(|at| scene.give(at, id, 0..=LAST));
            scene.record(id, scene.refs.iter().cloned().map(Some).collect(), vec![])
        })
        .into();
    scene.chain(&records.iter().collect::<Vec<_>>(), None).await;
    scene.bookies.wipe(&scene.refs[1].id, true);
    let (found, status) = scene.round(&[]).await;
    assert!(!found.stuck, "{:?}", status.stats());
    let new = scene.bookies.refs()[1].clone();
    for ledger in &scene.stored_chain().await.closed {
        assert_eq!(ledger.fragments[0].ensemble[1], Some(new.clone()));
        assert!(scene.holds_all(&new, ledger.id.0));
    }
}

#[tokio::test]
async fn a_replaced_bookie_is_recorded_for_the_deletion() {
    let scene = Scene::new(4);
    scene.give(0, 5, 0..=LAST);
    scene.give(1, 5, 0..=LAST);
    // The third bookie has a new incarnation and is unreachable.
    let gone = BookieRef { incarnation: geminga_common::ids::Incarnation(99), ..scene.refs[3].clone() };
    let members = [&scene.refs[0], &scene.refs[1], &gone].map(|member| Some(member.clone())).into();
    let record = scene.record(5, members, vec![]);
    scene.chain(&[&record], None).await;
    let (found, status) = scene.round(&[3]).await;
    assert!(!found.stuck, "{:?}", status.stats());
    let noted = scene.store.get(&scene.keys.former_holder(LedgerId(5), &gone.id)).await.unwrap();
    assert_eq!(noted.unwrap().value, gone.incarnation.0.to_be_bytes().to_vec());
}

/// A repair may stop after copying some entries, and the next attempt may choose another bookie. The ledger's
/// deletion must still reach the first one.
#[tokio::test]
async fn a_copy_target_is_recorded_for_the_deletion_until_it_joins_the_ensemble() {
    let scene = Scene::new(3);
    scene.give(0, 5, 0..=LAST);
    scene.give(1, 5, 0..=LAST);
    let members = vec![Some(scene.refs[0].clone()), Some(scene.refs[1].clone()), None];
    let record = scene.record(5, members, vec![range(0, LAST, 2)]);
    scene.chain(&[&record], None).await;
    scene.bookies.faults(&scene.refs[2].id, |faults| faults.down = true);
    let (found, _) = scene.round(&[]).await;
    assert!(found.stuck, "nobody knows how far it came");
    let note = scene.keys.former_holder(LedgerId(5), &scene.refs[2].id);
    assert!(scene.store.get(&note).await.unwrap().is_some());
    scene.bookies.faults(&scene.refs[2].id, |faults| faults.down = false);
    let (found, status) = scene.round(&[]).await;
    assert!(!found.stuck, "{:?}", status.stats());
    assert!(scene.store.get(&note).await.unwrap().is_none(), "a member is told anyway");
}

#[tokio::test]
async fn corrupt_entries_are_copied_to_their_bookie_again() {
    let scene = Scene::new(3);
    scene.give(0, 5, 0..=LAST);
    scene.give(1, 5, 0..=LAST);
    scene.give(2, 5, (0..=9).chain(12..=LAST));
    let record = scene.record(5, scene.refs.iter().cloned().map(Some).collect(), vec![]);
    let before = scene.chain(&[&record], None).await;
    let (_, status) = scene.round(&[]).await;
    assert_eq!(status.stats().entries, 0, "nobody says that anything is lost");
    // While the bookies to copy from are unreachable, the ledger is rechecked without a full scan.
    let sources = [0, 1].map(|at| scene.refs[at].id.clone());
    sources.iter().for_each(|id| scene.bookies.faults(id, |faults| faults.down = true));
    let (found, _) = scene.look(&Scan { damaged: Some(2), all: true, ..Scan::default() }).await;
    assert!(found.stuck && found.stuck_owners.contains(&scene.key()));
    sources.iter().for_each(|id| scene.bookies.faults(id, |faults| faults.down = false));
    let again = Scan { damaged: Some(2), again: found.stuck_owners, ..Scan::default() };
    let (found, status) = scene.look(&again).await;
    assert!(!found.stuck && found.stuck_owners.is_empty(), "{:?}", status.stats());
    assert_eq!((status.stats().repaired, status.stats().entries), (1, 2));
    assert!(scene.holds_all(&scene.refs[2], 5));
    assert_eq!(scene.stored_chain().await, before);
}

impl Scene {
    /// A bookie's state in the registry.
    async fn state_of(&self, at: usize) -> NodeState {
        let stored = self.store.get(&self.keys.bookie(&self.refs[at].id)).await.unwrap().unwrap();
        BookieRecord::decode(&stored.value).unwrap().state
    }

    /// Registers a bookie as having lost data.
    async fn lost_data(&self, at: usize) {
        let record = BookieRecord {
            incarnation: self.refs[at].incarnation,
            boot: 1,
            address: "h:1".to_owned(),
            labels: Labels::default(),
            state: NodeState::DataLoss,
            capacity_bytes: 0,
            entry_bytes_max: None,
            damage: 0,
            room: Default::default(),
        };
        self.put(Op::put(self.keys.bookie(&self.refs[at].id), record.encode())).await;
    }
}

#[tokio::test]
async fn a_bookie_that_lost_data_is_released_when_no_ledger_depends_on_it() {
    let scene = Scene::new(3);
    scene.give(0, 5, 0..=LAST);
    // The other two bookies hold all entries between them, but neither does alone.
    scene.give(0, 6, 0..=19);
    scene.give(1, 6, 15..=LAST);
    scene.give(2, 6, 0..=LAST);
    let members: Vec<_> = scene.refs.iter().cloned().map(Some).collect();
    let five = scene.record(5, members.clone(), vec![]);
    let six = scene.record(6, members.clone(), vec![]);
    scene.chain(&[&five, &six], None).await;
    scene.lost_data(2).await;
    let look = Scan { lost_data: Some(2), all: true, ..Scan::default() };
    let (found, _) = scene.look(&look).await;
    assert!(found.stuck, "nobody else can take the copies");
    assert_eq!(scene.state_of(2).await, NodeState::Lost);

    // A partial scan cannot show that no ledger depends on the bookie.
    scene.lost_data(2).await;
    let part = Scan { lost_data: Some(2), again: BTreeSet::from([scene.key()]), ..Scan::default() };
    scene.look(&part).await;
    assert_eq!(scene.state_of(2).await, NodeState::DataLoss);

    // In an open ledger with a vacant slot, the bookie may hold the only other copy that recovery can ask
    // for.
    let vacant = vec![Some(scene.refs[0].clone()), None, Some(scene.refs[2].clone())];
    let open = LedgerRecord { state: LedgerState::Open, ..scene.record(9, vacant, vec![]) };
    scene.put(Op::put(scene.keys.ledger(LedgerId(9)), open.encode())).await;
    let (found, _) = scene.look(&look).await;
    assert!(found.any_needed);
    assert_eq!(scene.state_of(2).await, NodeState::DataLoss);
    // A vacancy in an earlier fragment does not matter: its acknowledged entries are on all other members.
    let mut open = open;
    open.fragments.push(Fragment { first: EntryId(5), ensemble: members.clone() });
    scene.put(Op::put(scene.keys.ledger(LedgerId(9)), open.encode())).await;

    // One entry exists only on this bookie.
    scene.give(2, 7, 0..=LAST);
    scene.give(0, 7, 0..=28);
    let seven = scene.record(7, members, vec![]);
    scene.chain(&[&five, &six, &seven], None).await;
    let (found, _) = scene.look(&look).await;
    assert!(found.any_needed);
    assert_eq!(scene.state_of(2).await, NodeState::DataLoss);
    scene.give(1, 7, 29..=LAST);
    let (found, _) = scene.look(&look).await;
    assert!(!found.any_needed);
    assert_eq!(scene.state_of(2).await, NodeState::Lost);
}

#[tokio::test]
async fn repair_waits_for_an_unreachable_bookie_and_skips_open_ledgers() {
    let scene = Scene::new(4);
    let members: Vec<_> = scene.refs[..3].iter().cloned().map(Some).collect();
    scene.give(0, 5, 0..=LAST);
    scene.give(1, 5, 0..=LAST);
    let record = scene.record(5, members.clone(), vec![range(0, LAST, 2)]);
    scene.put(Op::put(scene.keys.ledger(LedgerId(5)), record.encode())).await;
    let lost = BookieRef { incarnation: geminga_common::ids::Incarnation(99), ..scene.refs[3].clone() };
    let open = LedgerRecord {
        state: LedgerState::Open,
        ..scene.record(9, vec![Some(lost), members[0].clone(), members[1].clone()], vec![])
    };
    scene.put(Op::put(scene.keys.ledger(LedgerId(9)), open.encode())).await;
    let before = scene.chain(&[&record], Some(9)).await;
    let (found, status) = scene.round(&[2]).await;
    assert!(found.stuck);
    assert_eq!(found.open_on_lost.into_iter().collect::<Vec<_>>(), [LedgerId(9)]);
    assert!(status.stats().stuck[&LedgerId(5)].contains("unreachable"), "{:?}", status.stats());
    let (_, status) = scene.look(&Scan { dead: &[2], all: true, ..Scan::default() }).await;
    assert_eq!(status.stats().due, 1, "it is met in its own record and in its topic's");
    assert_eq!(scene.stored_chain().await, before);
    let stored = scene.store.get(&scene.keys.ledger(LedgerId(9))).await.unwrap().unwrap();
    assert_eq!(stored.value, open.encode());
}

#[tokio::test]
async fn a_ledger_that_its_owner_changed_meanwhile_is_left_alone() {
    let scene = Scene::new(3);
    let members: Vec<_> = scene.refs.iter().cloned().map(Some).collect();
    let old = scene.record(5, members.clone(), vec![range(0, 3, 2)]);
    let whole = scene.record(5, members.clone(), vec![]);
    let other = scene.record(5, members, vec![range(0, 1, 2)]);
    let change = |from: &LedgerRecord| (from.closed().unwrap(), whole.closed().unwrap());
    let publish = async |(from, to): (ClosedLedger, ClosedLedger)| {
        let changes = [owner_record::Change { old: from, new: to, surplus: None }];
        owner_record::publish(&*scene.store, &scene.keys, &scene.key(), &changes, OpId(8))
            .await
            .unwrap()
            .remove(0)
    };
    assert_eq!(publish(change(&old)).await, Published::Absent, "no owner's record");
    scene.chain(&[], Some(5)).await;
    assert_eq!(publish(change(&old)).await, Published::Absent, "not folded yet");
    scene.chain(&[&other], None).await;
    assert_eq!(publish(change(&old)).await, Published::Moved);
    scene.chain(&[&old], None).await;
    // The ledger's record says that it is being recovered, so repair leaves it alone.
    let recovering = LedgerRecord { state: LedgerState::Recovering, ..old.clone() };
    scene.put(Op::put(scene.keys.ledger(LedgerId(5)), recovering.encode())).await;
    assert_eq!(publish(change(&old)).await, Published::Moved);
    scene.put(Op::delete(scene.keys.ledger(LedgerId(5)))).await;
    assert_eq!(publish(change(&old)).await, Published::Done);
    assert_eq!(publish(change(&old)).await, Published::Done, "twice is once");
}

#[tokio::test]
async fn new_copies_of_a_concurrently_deleted_ledger_are_deleted() {
    let scene = Scene::new(4);
    scene.give(0, 5, 0..=LAST);
    scene.give(1, 5, 0..=LAST);
    let members = vec![Some(scene.refs[0].clone()), Some(scene.refs[1].clone()), None];
    let record = scene.record(5, members, vec![range(0, LAST, 2)]);
    scene.put(Op::put(scene.keys.ledger(LedgerId(5)), record.encode())).await;
    // The owner has dropped the ledger, and the ledger's record is not deleted yet.
    scene.chain(&[], None).await;
    let (_, status) = scene.round(&[]).await;
    assert_eq!((status.stats().repaired, status.stats().entries), (0, LAST + 1));
    assert!(!scene.holds_all(&scene.refs[2], 5) && !scene.holds_all(&scene.refs[3], 5));
    assert!(scene.holds_all(&scene.refs[0], 5), "its deletion is the owner's");
    let notes = scene.store.list(&scene.keys.former_holders_prefix(LedgerId(5)), None, 10).await.unwrap();
    assert!(notes.is_empty(), "{notes:?}");
    // A ledger that its owner is about to close keeps the new copies.
    scene.give(0, 6, 0..=LAST);
    scene.give(1, 6, 0..=LAST);
    let record =
        scene.record(6, scene.refs[..3].iter().cloned().map(Some).collect(), vec![range(0, LAST, 2)]);
    scene.put(Op::put(scene.keys.ledger(LedgerId(6)), record.encode())).await;
    scene.chain(&[], Some(6)).await;
    scene.round(&[]).await;
    assert!(scene.holds_all(&scene.refs[2], 6));
}

/// While a repair keeps failing, scans are seconds apart. No metadata watch sees a ledger that closes between
/// them.
#[tokio::test]
async fn a_ledger_that_closes_unobserved_is_found_in_its_owners_record() {
    let scene = Scene::new(3);
    (0..2).for_each(|at| scene.give(at, 5, 0..=LAST));
    (0..2).for_each(|at| scene.give(at, 9, 0..=LAST));
    let members: Vec<_> = scene.refs.iter().cloned().map(Some).collect();
    // A bookie that is unreachable and has a newer incarnation than the ledgers name.
    let mut gone = members;
    gone[2].as_mut().unwrap().incarnation.0 += 1;
    let five = scene.record(5, gone.clone(), vec![range(0, LAST, 2)]);
    let nine = scene.record(9, gone, vec![]);
    // The ledger has a separate owner, whose record would not otherwise be rechecked.
    let owner = "public/default/0x40000000_0x80000000";
    let attributes = Arc::new(LedgerAttributes { owner: owner.into(), ..(*nine.attributes).clone() });
    let open = LedgerRecord { state: LedgerState::Open, attributes, ..nine.clone() };
    scene.put(Op::put(scene.keys.ledger(LedgerId(5)), five.encode())).await;
    scene.put(Op::put(scene.keys.ledger(LedgerId(9)), open.encode())).await;
    let deps = scene.deps(&Scan { dead: &[2], ..Scan::default() }).await;
    let status = deps.status.clone();
    let stuck = |id| status.stats().stuck.contains_key(&LedgerId(id));
    Controller::start(deps, &scene.tasks);
    let until = async |id| {
        let there = async {
            while !stuck(id) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let waited = tokio::time::timeout(Duration::from_secs(30), there).await;
        waited.unwrap_or_else(|_| panic!("{id} is not seen: {:?}", status.stats()));
    };
    until(5).await;
    assert!(!stuck(9), "{:?}", status.stats());
    // Trigger the watch, then close the ledger during the pause that follows.
    tokio::time::sleep(Duration::from_millis(500)).await;
    scene.put(Op::put(scene.keys.ledger(LedgerId(5)), five.encode())).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    let log_id = TopicId(2);
    let closed = vec![nine.closed().unwrap()];
    let folded = Chain { op_id: 78, log_id, next_ordinal: 1, closed, open: None };
    let key = scene.keys.cursor_log(&Bundle::parse(owner).unwrap());
    scene.put(Op::put(key, folded.encode())).await;
    scene.put(Op::Delete { key: scene.keys.ledger(LedgerId(9)) }).await;
    until(9).await;
}

/// A starting bookie writes its record before it takes its lease, and a scan may run between the two.
#[tokio::test]
async fn a_bookie_that_lost_data_is_released_even_if_its_lease_appears_after_the_scan() {
    let scene = Scene::new(3);
    scene.lost_data(2).await;
    let mut deps = scene.deps(&Scan::default()).await;
    deps.bookies.registry =
        Registry::start(scene.store.clone(), Keys::clone(&scene.keys), &scene.tasks).await.unwrap();
    let status = deps.status.clone();
    Controller::start(deps, &scene.tasks);
    let released = async {
        while !status.stats().leader || status.stats().scanning {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(scene.state_of(2).await, NodeState::DataLoss);
        let live =
            LiveRecord { incarnation: scene.refs[2].incarnation, address: "h:1".to_owned(), process: 1 };
        scene.put(Op::put(scene.keys.live_bookie(&scene.refs[2].id), live.encode())).await;
        while scene.state_of(2).await != NodeState::Lost {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(15), released).await.expect("the bookie is released");
}
