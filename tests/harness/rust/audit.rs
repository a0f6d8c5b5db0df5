//! Audits a cluster's replication by comparing metadata with the entries that bookies hold, without asking a
//! broker. Used by the cluster tests and by `examples/audit`.
#![allow(clippy::disallowed_methods)] // real processes and clocks

use anyhow::{Context as _, Result, ensure};
use geminga_bookie_client::grpc::link::MutualTls;
use geminga_bookie_client::grpc::{self, GrpcBookies};
use geminga_bookie_client::record::{ClosedLedger, LedgerRecord};
use geminga_bookie_client::registry::record::NodeState;
use geminga_bookie_client::registry::{BookieEntry, Registry};
use geminga_bookie_client::repair::plan::{Job, MemberStatus, first_missing, ids_of, needs};
use geminga_bookie_client::rpc::{BookieRef, BookieRpc, IdRange, Read, ReadAnswer, ReadClass, Skipped};
use geminga_broker::cursor::ledger_list::Chain;
use geminga_broker::repair::closed_ledgers;
use geminga_common::ids::{BookieId, EntryId, Incarnation, LedgerId};
use geminga_common::metadata::etcd::{Config, EtcdStore};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::list_all;
use geminga_common::tasks::TaskGroup;
use geminga_common::tls;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum bytes per read.
const READ_BYTES: usize = 256 << 10;

/// A client of the cluster's metadata and bookies.
pub struct Auditor {
    store: Arc<EtcdStore>,
    registry: Registry,
    bookies: GrpcBookies,
    keys: Keys,
    _tasks: TaskGroup,
}

/// The result of reading and comparing all copies of all closed ledgers.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Bytes {
    /// Number of closed ledgers that were checked.
    pub ledgers: u64,
    /// Copies of entries that were read and compared.
    pub copies: u64,
    /// Copies that could not be read. They are unavailable, not wrong.
    pub unreadable: Vec<String>,
    /// Copies with a checksum mismatch, or that differ from another copy.
    pub wrong: Vec<String>,
}

impl Auditor {
    /// Connects to the cluster named `local` in this etcd.
    ///
    /// # Errors
    /// etcd is unreachable.
    pub async fn new(etcd: String) -> Result<Self> {
        Self::with_tls(etcd, &tls::Settings::default()).await
    }

    /// Like [`Self::new`], for bookies that require mutual TLS.
    ///
    /// # Errors
    /// etcd is unreachable, or a certificate is unusable.
    pub async fn with_tls(etcd: String, tls: &tls::Settings) -> Result<Self> {
        let rpc = grpc::Config { tls: MutualTls::load(tls)?, ..grpc::Config::new("local", "audit") };
        let tasks = TaskGroup::new();
        let keys = Keys::new("local");
        let store = Arc::new(EtcdStore::connect(Config::plain(vec![etcd]), &tasks).await?);
        let registry = Registry::start(store.clone(), keys.clone(), &tasks).await?;
        let bookies = GrpcBookies::new(rpc, registry.resolve(), tasks.clone());
        Ok(Self { store, registry, bookies, keys, _tasks: tasks })
    }

    /// The incarnation and state that each bookie is registered with.
    #[must_use]
    pub fn states(&self) -> BTreeMap<String, (Incarnation, NodeState)> {
        let view = self.registry.view();
        let one = |(id, known): (&BookieId, &BookieEntry)| {
            let record = known.record.as_ref()?;
            Some((id.to_string(), (record.incarnation, record.state)))
        };
        view.bookies.iter().filter_map(one).collect()
    }

    /// Every closed ledger of a topic or a cursor log.
    ///
    /// # Errors
    /// Metadata cannot be read.
    pub async fn ledgers(&self) -> Result<Vec<ClosedLedger>> {
        let mut all = Vec::new();
        for record in list_all(&*self.store, &self.keys.all_topics_prefix()).await? {
            all.extend(closed_ledgers(&*self.store, &self.keys, &record).await?.context("a corrupt record")?);
        }
        for record in list_all(&*self.store, &self.keys.all_cursor_logs_prefix()).await? {
            all.extend(Chain::decode(&record.value)?.closed);
        }
        Ok(all)
    }

    /// Brokers keep running, and may have deleted a ledger since it was listed.
    async fn is_deleted(&self, ledger: &ClosedLedger) -> Result<bool> {
        Ok(self.ledgers().await?.iter().all(|it| it.id != ledger.id))
    }

    /// Describes one replication problem. Returns `None` if every closed ledger is fully replicated and no
    /// ledger has entries recorded as needing repair.
    ///
    /// # Errors
    /// Metadata cannot be read.
    pub async fn wrong(&self) -> Result<Option<String>> {
        for record in list_all(&*self.store, &self.keys.ledgers_prefix()).await? {
            let record = LedgerRecord::decode(&record.value)?;
            if !record.repair.is_empty() {
                return Ok(Some(format!("ledger {} has repair recorded: {:?}", record.id, record.state)));
            }
        }
        let view = self.registry.view();
        let standing = |member: &BookieRef| {
            let record = view.bookies.get(&member.id).and_then(|known| known.record.as_ref());
            match record {
                Some(record) if record.incarnation != member.incarnation => MemberStatus::Gone,
                Some(record) if record.state == NodeState::ReadWrite => MemberStatus::Healthy,
                Some(_) => MemberStatus::Damaged,
                None => MemberStatus::Gone,
            }
        };
        for ledger in self.ledgers().await? {
            if !needs(&ledger, standing).none() {
                return Ok(Some(format!("ledger {} needs {:?}", ledger.id, needs(&ledger, standing))));
            }
            if let Some(wrong) = self.copies_lack(&ledger).await?
                && !self.is_deleted(&ledger).await?
            {
                return Ok(Some(wrong));
            }
        }
        Ok(None)
    }

    /// Asks each ensemble member for the entries that it should hold, and describes the first one missing.
    async fn copies_lack(&self, ledger: &ClosedLedger) -> Result<Option<String>> {
        for (at, fragment) in ledger.fragments.iter().enumerate() {
            let Some(ids) = ids_of(ledger, at) else { continue };
            for (slot, member) in fragment.ensemble.iter().enumerate() {
                let member = member.as_ref().context("a vacancy")?;
                let held = match self.bookies.presence(member, ledger.id, ids).await {
                    Ok(held) => held,
                    Err(error) => {
                        return Ok(Some(format!("cannot ask {member} about ledger {}: {error}", ledger.id)));
                    }
                };
                let job = Job { fragment: at, slot: slot as u32, ids, keep: None, copies: 0 };
                if let Some(id) = first_missing(ledger.quorum, &job, &held.present) {
                    return Ok(Some(format!("{member} lacks entry {id} of ledger {}", ledger.id)));
                }
            }
        }
        Ok(None)
    }

    /// Waits until all ledgers are fully replicated, and returns the elapsed time.
    ///
    /// # Errors
    /// A problem remains after `limit`.
    pub async fn whole(&self, limit: Duration) -> Result<Duration> {
        let begun = Instant::now();
        loop {
            match self.wrong().await? {
                None => return Ok(begun.elapsed()),
                Some(wrong) => ensure!(begun.elapsed() < limit, "still not whole: {wrong}"),
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Reads every copy of every closed ledger, verifies its checksum, and compares it with the other copies.
    ///
    /// # Errors
    /// Metadata cannot be read.
    pub async fn bytes(&self) -> Result<Bytes> {
        let mut seen = Bytes::default();
        for ledger in self.ledgers().await? {
            seen.ledgers += 1;
            let mut known = BTreeMap::new();
            let unreadable = seen.unreadable.len();
            for (at, fragment) in ledger.fragments.iter().enumerate() {
                let Some(ids) = ids_of(&ledger, at) else { continue };
                for (slot, member) in fragment.ensemble.iter().enumerate() {
                    let Some(member) = member else { continue };
                    self.copies(&ledger, ids, slot as u32, member, &mut known, &mut seen).await;
                }
            }
            if seen.unreadable.len() > unreadable && self.is_deleted(&ledger).await? {
                seen.unreadable.truncate(unreadable);
            }
        }
        Ok(seen)
    }

    /// Reads and checks one bookie's copies of a fragment (a ledger's range of entries with one ensemble).
    async fn copies(
        &self,
        ledger: &ClosedLedger,
        ids: IdRange,
        slot: u32,
        member: &BookieRef,
        known: &mut BTreeMap<EntryId, (u32, usize)>,
        seen: &mut Bytes,
    ) {
        let mut id = ids.first;
        while id <= ids.last {
            if !ledger.quorum.write_set(id).contains(slot) {
                id = id.next();
                continue;
            }
            let read = Read {
                ledger: ledger.id,
                first: id,
                last: ids.last,
                bytes_max: READ_BYTES,
                class: ReadClass::Repair,
                skipped: Skipped::NONE,
            };
            let entries = match self.bookies.read(member, read).await {
                ReadAnswer::Found(entries) => entries,
                other => {
                    seen.unreadable.push(format!("{member}: entry {id} of ledger {}: {other:?}", ledger.id));
                    id = id.next();
                    continue;
                }
            };
            for entry in entries {
                seen.copies += 1;
                let this = (entry.crc, entry.payload.len());
                let other = *known.entry(entry.id).or_insert(this);
                if entry.id != id || !entry.verify(ledger.id) || other != this {
                    seen.wrong.push(told(member, entry.id, ledger.id));
                }
                id = entry.id.next();
            }
        }
    }
}

fn told(member: &BookieRef, id: EntryId, ledger: LedgerId) -> String {
    format!("{member}: entry {id} of ledger {ledger} is not what was written")
}
