//! Administers a cluster's bookies: drains, racks and affinity groups.
//!
//! A change is refused if it leaves too few bookies for a quorum in use (`quorums`). Every change rewrites one
//! guard key and is conditional on it, so that two changes cannot both count on the same spare bookie.

mod quorums;
pub mod reachable;
#[cfg(test)]
mod tests;

use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::registry::record::{BookieRecord, NodeState};
use geminga_bookie_client::registry::settings::{Affinity, Rack};
use geminga_bookie_client::registry::{self, View};
use geminga_bookie_client::repair::drain::DrainRecord;
use geminga_bookie_client::rpc::BookieRef;
use geminga_broker_storage::repair::Survey;
use geminga_common::clock::Clock;
use geminga_common::error::{Code, Coded};
use geminga_common::ids::BookieId;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Txn, TxnOutcome};
use geminga_common::names::NamespaceName;
use quorums::{Availability, Need};
use std::sync::Arc;

/// The name of the guard key, under `cfg/`.
const GUARD: &str = "bookies.guard";
/// Attempts of a change that keeps losing the race for the guard key.
const ATTEMPTS: usize = 16;
/// A drain whose progress is older than this has no leader working on it.
const REPORT_TIMEOUT_MS: u64 = 30_000;

/// Why a request about bookies failed. Except after a metadata error, nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BookieError {
    /// The bookie is not registered, or was removed.
    #[error("the cluster has no bookie {0}. List the bookies with `geminga admin bookies list`")]
    Unknown(String),
    /// A quorum would lack bookies.
    #[error("{0}. Add bookies or lower the quorum first")]
    TooFewBookies(String),
    /// The state of the cluster does not allow the request.
    #[error("{0}")]
    Refused(String),
    /// Other changes kept coming first.
    #[error("the bookies or their settings are being changed concurrently. Try again")]
    Conflict,
    /// A metadata record with this key cannot be decoded.
    #[error("cannot decode the metadata record {0}")]
    Unreadable(String),
    /// The metadata store returned an error.
    #[error(transparent)]
    Metadata(#[from] MetaError),
}

impl Coded for BookieError {
    fn code(&self) -> Code {
        match self {
            Self::Unknown(_) => Code::NOT_FOUND,
            Self::TooFewBookies(_) | Self::Refused(_) => Code::PRECONDITION_FAILED,
            Self::Conflict => Code::CONFLICT,
            Self::Unreadable(_) => Code::RECORD_UNREADABLE,
            Self::Metadata(error) => error.code(),
        }
    }
}

type Result<T> = std::result::Result<T, BookieError>;

/// Reads and changes the state of the bookies. It reads the metadata store, not a cache, so every broker gives
/// the same answer.
#[derive(Clone)]
pub struct BookieAdmin {
    /// The cluster's metadata store.
    pub metadata: Arc<dyn MetadataStore>,
    /// The cluster's keys in that store.
    pub keys: Arc<Keys>,
    /// The source of time.
    pub clock: Arc<dyn Clock>,
    /// The quorum of topics without a persistence policy.
    pub default_quorum: QuorumSpec,
}

/// One attempt of a change: the state that it has read, and the condition that this state still holds.
struct Attempt {
    view: View,
    guard: Compare,
}

/// Finds a bookie that has not been removed, by its id or its `host:port`.
pub fn find<'v>(view: &'v View, name: &str) -> Result<(&'v BookieId, &'v BookieRecord)> {
    let registered = view.bookies.iter().filter_map(|(id, known)| Some((id, known.record.as_ref()?)));
    let mut members = registered.filter(|(_, record)| record.state != NodeState::Gone);
    let found = members.clone().find(|(id, _)| id.as_str() == name);
    let found = found.or_else(|| view.bookie_at(name).and_then(|at| members.find(|(id, _)| *id == at)));
    found.ok_or_else(|| BookieError::Unknown(name.to_owned()))
}

impl BookieAdmin {
    /// The quorum of ledgers that no persistence policy applies to.
    #[must_use]
    pub fn default_quorum(&self) -> QuorumSpec {
        self.default_quorum
    }

    /// Reads all bookies and their settings.
    pub async fn view(&self) -> Result<View> {
        Ok(registry::list(&*self.metadata, &self.keys).await?)
    }

    /// The progress of the drain of a bookie with this record, if it is being drained or has been.
    pub async fn progress(&self, id: &BookieId, record: &BookieRecord) -> Result<Option<DrainRecord>> {
        if record.state != NodeState::Draining {
            return Ok(None);
        }
        let Some(stored) = self.metadata.get(&self.keys.drain(id)).await? else { return Ok(None) };
        let mut drain =
            DrainRecord::from_bytes(&stored.value).map_err(|_| BookieError::Unreadable(stored.key))?;
        if !drain.drained && self.clock.wall_ms() > drain.updated_ms + REPORT_TIMEOUT_MS {
            let why = "the repair leader reports no progress. Check that all brokers run this release";
            drain.problem = Some(why.to_owned());
            drain.seconds_left = None;
        }
        Ok(Some(drain))
    }

    /// Stops placing ledgers on a bookie, and has the repair leader empty it. Idempotent.
    pub async fn drain(&self, name: &str) -> Result<()> {
        for _ in 0..ATTEMPTS {
            let Attempt { mut view, guard } = self.begin().await?;
            let (id, record) = find(&view, name).map(|(id, record)| (id.clone(), record.clone()))?;
            if self.progress(&id, &record).await?.is_some() {
                return Ok(());
            }
            if matches!(record.state, NodeState::DataLoss | NodeState::Lost) {
                let why = format!("bookie {id} has lost data and is being repaired. Drain it afterwards");
                return Err(BookieError::Refused(why));
            }
            view.bookies.remove(&id);
            let drain =
                self.plan_drain(BookieRef { id: id.clone(), incarnation: record.incarnation }, &view).await?;
            let Some(mut txn) = self.set_state(&id, &record, NodeState::Draining).await? else { continue };
            txn.ops.push(Op::put(self.keys.drain(&id), drain.to_bytes()));
            if self.commit(guard, txn).await? {
                tracing::info!(bookie = %id, "draining a bookie");
                return Ok(());
            }
        }
        Err(BookieError::Conflict)
    }

    /// Checks that `others` can hold the bookie's ledgers and all new ones, and returns the work to do.
    async fn plan_drain(&self, bookie: BookieRef, others: &View) -> Result<DrainRecord> {
        let mut survey = Survey::of([bookie.clone()], &*self.metadata, &self.keys).await?;
        if let Some(key) = survey.unreadable {
            return Err(BookieError::Unreadable(key));
        }
        let held = survey.holdings.remove(&bookie).unwrap_or_default();
        let mut needs = self.needs(others).await?;
        needs.extend(held.ensembles.into_iter().map(Need::of_stored_ledgers));
        if let Some(why) = needs.iter().find_map(|need| need.unmet(others, Availability::Writable)) {
            return Err(BookieError::TooFewBookies(format!("cannot drain {}: {why}", bookie.id)));
        }
        let now_ms = self.clock.wall_ms();
        Ok(DrainRecord {
            started_ms: now_ms,
            updated_ms: now_ms,
            ledgers_left: held.ledgers,
            bytes_left: held.bytes,
            open_ledgers: held.open,
            ..DrainRecord::default()
        })
    }

    /// Lets a bookie take new ledgers again. Ledgers that have moved stay where they are. Idempotent.
    pub async fn undrain(&self, name: &str) -> Result<()> {
        for _ in 0..ATTEMPTS {
            let Attempt { view, guard } = self.begin().await?;
            let (id, record) = find(&view, name)?;
            if record.state != NodeState::Draining {
                return Ok(());
            }
            let Some(mut txn) = self.set_state(id, record, NodeState::ReadWrite).await? else { continue };
            txn.ops.push(Op::delete(self.keys.drain(id)));
            if self.commit(guard, txn).await? {
                tracing::info!(bookie = %id, "a bookie is no longer drained");
                return Ok(());
            }
        }
        Err(BookieError::Conflict)
    }

    /// Sets or removes a bookie's group and rack.
    pub async fn set_rack(&self, id: &BookieId, rack: Option<&Rack>) -> Result<()> {
        for _ in 0..ATTEMPTS {
            let Attempt { view: before, guard } = self.begin().await?;
            let mut after = before.clone();
            match rack {
                Some(rack) => after.settings.racks.insert(id.clone(), rack.clone()),
                None => after.settings.racks.remove(id),
            };
            // A quorum that already lacks bookies must not block the changes that mend it.
            let count = |need: &Need, view| need.count(view, Availability::Registered);
            let needs = self.needs(&after).await?;
            let mut worse = needs.iter().filter(|need| count(need, &after) < count(need, &before));
            if let Some(why) = worse.find_map(|need| need.unmet(&after, Availability::Registered)) {
                return Err(BookieError::TooFewBookies(format!("{id} cannot leave its group: {why}")));
            }
            let op = rack.map_or_else(|| Op::delete(Rack::key(&self.keys, id)), |it| it.put(&self.keys, id));
            if self.commit(guard, Txn { compares: Vec::new(), ops: vec![op] }).await? {
                return Ok(());
            }
        }
        Err(BookieError::Conflict)
    }

    /// Sets or removes the bookie groups of a namespace.
    pub async fn set_affinity(&self, namespace: &NamespaceName, affinity: Option<&Affinity>) -> Result<()> {
        let name = namespace.to_string();
        for _ in 0..ATTEMPTS {
            let Attempt { mut view, guard } = self.begin().await?;
            let mut txn =
                Txn { compares: Vec::new(), ops: vec![Op::delete(Affinity::key(&self.keys, &name))] };
            if let Some(affinity) = affinity {
                view.settings.affinities.insert(name.clone(), affinity.clone());
                self.check_affinity(&view, &name, affinity).await?;
                // Deleting the namespace deletes its affinity, so the namespace must still exist.
                let stored = self.metadata.get(&self.keys.namespace(namespace)).await?;
                let stored =
                    stored.ok_or_else(|| BookieError::Refused(format!("namespace {name} was deleted")))?;
                let compares = vec![Compare::ModRevision(stored.key, stored.mod_revision)];
                txn = Txn { compares, ops: vec![affinity.put(&self.keys, &name)] };
            }
            if self.commit(guard, txn).await? {
                return Ok(());
            }
        }
        Err(BookieError::Conflict)
    }

    async fn check_affinity(&self, view: &View, namespace: &str, affinity: &Affinity) -> Result<()> {
        let is_empty = |group: &&String| view.settings.racks.values().all(|rack| rack.group != **group);
        if let Some(group) = affinity.primary.iter().chain(&affinity.secondary).find(is_empty) {
            return Err(BookieError::Refused(format!(
                "no bookie is in the group {group}. Add some with POST /admin/v2/bookies/racks-info/BOOKIE?group={group}"
            )));
        }
        let needs = self.needs(view).await?;
        let mut own = needs.iter().filter(|need| need.namespace.as_deref() == Some(namespace));
        let unmet = own.find_map(|need| need.unmet(view, Availability::Registered));
        unmet.map_or(Ok(()), |why| Err(BookieError::TooFewBookies(why)))
    }

    /// Checks that a namespace has enough bookies for an ensemble of this size. `None` stands for the default.
    pub async fn check_ensemble(&self, namespace: &NamespaceName, ensemble: Option<u32>) -> Result<()> {
        let view = self.view().await?;
        let name = namespace.to_string();
        let need = match ensemble {
            Some(ensemble) => Need::of_policy(name, ensemble),
            None if view.settings.affinities.contains_key(&name) => {
                Need::of_default(Some(name), self.default_quorum)
            }
            None => return Ok(()),
        };
        need.unmet(&view, Availability::Registered).map_or(Ok(()), |why| Err(BookieError::TooFewBookies(why)))
    }

    async fn needs(&self, view: &View) -> Result<Vec<Need>> {
        quorums::in_use(&*self.metadata, &self.keys, view, self.default_quorum).await
    }

    async fn begin(&self) -> Result<Attempt> {
        let key = self.keys.cfg(GUARD);
        let guard = match self.metadata.get(&key).await? {
            Some(stored) => Compare::ModRevision(key, stored.mod_revision),
            None => Compare::Absent(key),
        };
        Ok(Attempt { view: self.view().await?, guard })
    }

    /// The transaction that changes a bookie's state. `None` if its record is no longer `seen`.
    async fn set_state(&self, id: &BookieId, seen: &BookieRecord, state: NodeState) -> Result<Option<Txn>> {
        let stored = self.metadata.get(&self.keys.bookie(id)).await?;
        let stored = stored.filter(|stored| BookieRecord::decode(&stored.value).as_ref() == Ok(seen));
        Ok(stored.map(|stored| Txn {
            compares: vec![Compare::ModRevision(stored.key.clone(), stored.mod_revision)],
            ops: vec![Op::put(stored.key, BookieRecord { state, ..seen.clone() }.encode())],
        }))
    }

    /// Returns false if another change came first.
    async fn commit(&self, guard: Compare, mut txn: Txn) -> Result<bool> {
        txn.compares.push(guard);
        txn.ops.push(Op::put(self.keys.cfg(GUARD), "1"));
        Ok(matches!(self.metadata.txn(txn).await?, TxnOutcome::Committed(_)))
    }
}
