//! Two processes with copies of one store, as after cloning a machine or a volume. Callers cannot tell them apart, and each would deny what
//! the other has acknowledged.
//!
//! | when | who sees what | what follows |
//! |---|---|---|
//! | the second starts while the first has its lease | the second: the liveness key ([`wait_for_name`]) | it waits for the lease to end, and else is refused. The first is sound |
//! | it got in: the first was paused, or both started at once | the first: a start in its record that is not its own | both have lost data. The first says so in the record, and ends |
//! | | the second: DataLoss in its record | it starts again as a store that lost data, and is healed |
//! | two stores got in under one name | the earlier: another incarnation in its record | it starts again, and is refused while the later lives |
//!
//! The liveness key is no witness against a store that runs: older metadata, put back, bring the keys of its former processes with them.

use super::NodeError;
use super::registration::{amend, patiently};
use geminga_bookie_client::registry::record::{BookieRecord, LiveRecord, NodeState};
use geminga_common::ids::{BookieId, Incarnation};
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::net::TcpStream;

/// An address that neither takes nor refuses a connection within this time may be anybody's.
const KNOCK: Duration = Duration::from_secs(1);

/// Waits until no other process lives under this name.
pub(super) async fn wait_for_name(
    meta: &dyn MetadataStore,
    keys: &Keys,
    id: &BookieId,
    mine: &LiveRecord,
    ttl: Duration,
) -> Result<(), NodeError> {
    let mut since = None;
    let mut told = false;
    patiently(async || {
        // An etcd that was away begins every lease anew, those of the dead too: so does the wait.
        let stored = meta.get(&keys.live_bookie(id)).await.inspect_err(|_| since = None)?;
        let waited = since.get_or_insert_with(tokio::time::Instant::now).elapsed();
        let Some(stored) = stored else { return Ok(Some(())) };
        // A key that cannot be read is somebody's all the same, until its lease ends.
        let other = LiveRecord::decode(&stored.value).ok();
        if let Some(other) = &other
            && !may_live(other, mine).await
        {
            return Ok(Some(()));
        }
        if waited >= ttl * 2 {
            return Err(match other.filter(|other| other.incarnation == mine.incarnation) {
                Some(twin) => NodeError::TwinLives { id: id.to_string(), address: twin.address },
                None => NodeError::NameTaken(id.to_string()),
            });
        }
        if !std::mem::replace(&mut told, true) {
            tracing::info!(
                bookie = %id, address = other.as_ref().map(|other| other.address.as_str()),
                "another process has this name; unless it lives, its lease ends within seconds: waiting for that"
            );
        }
        Ok(None)
    })
    .await
}

/// Whether the process that holds the liveness key may be alive beside this one. With the same store it is as a rule a predecessor that was
/// killed, whose lease is not waited for if this one has its address, or nothing listens there.
async fn may_live(holder: &LiveRecord, mine: &LiveRecord) -> bool {
    if holder.incarnation != mine.incarnation {
        return true;
    }
    if holder.address == mine.address {
        return false;
    }
    let knock = tokio::time::timeout(KNOCK, TcpStream::connect(&holder.address)).await;
    !matches!(knock, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

/// What the record says against a store that runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Doubt {
    /// A copy of it was started at this address.
    Twin(String),
    /// It has lost data, which it does not know.
    DataLoss,
    /// Another store has its name; or had it, in metadata that were put back.
    Replaced,
}

/// Holds the record of now against what this process has `registered`.
pub(super) fn doubt(now: &BookieRecord, registered: &BookieRecord) -> Option<Doubt> {
    if now.incarnation != registered.incarnation {
        Some(Doubt::Replaced)
    } else if registered.state == NodeState::DataLoss {
        None
    } else if now.boot > registered.boot || now.boot == registered.boot && now.address != registered.address {
        Some(Doubt::Twin(now.address.clone()))
    } else {
        (now.state == NodeState::DataLoss).then_some(Doubt::DataLoss)
    }
}

/// Says in the record that every copy of a store has lost data, for as long as it takes.
pub(super) async fn condemn(
    meta: &dyn MetadataStore,
    keys: &Keys,
    id: &BookieId,
    store: Incarnation,
) -> Result<(), NodeError> {
    let change = |record: BookieRecord| {
        let given_up = matches!(record.state, NodeState::Gone | NodeState::Lost);
        (!given_up).then_some(BookieRecord { state: NodeState::DataLoss, ..record })
    };
    patiently(async || amend(meta, keys, (id, store), change).await).await
}
