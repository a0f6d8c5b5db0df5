//! Two processes with copies of one store, as after cloning a machine or a volume. Callers cannot tell them apart, and each would deny what
//! the other has acknowledged.
//!
//! | when | who sees what | what follows |
//! |---|---|---|
//! | the second starts while the first has its lease | the second: [`may_live`] | it waits for the lease to end, and else is refused. The first is sound |
//! | it got in: the first was paused, or both started at once | the first: a start in its record that is not its own | both have lost data. The first says so in the record, and ends |
//! | | the second: DataLoss in its record | it starts again as a store that lost data, and is healed |
//! | two stores got in under one name | the earlier: another incarnation in its record | it starts again, and is refused while the later lives |
//!
//! The liveness key is no witness against a store that runs: older metadata, put back, bring the keys of its former processes with them.

use super::NodeError;
use super::registration::patiently;
use geminga_bookie_client::registry::record::{BookieRecord, LiveRecord, NodeState};
use geminga_common::ids::{BookieId, Incarnation};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetadataStore, Op, Txn, TxnOutcome};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::net::TcpStream;

/// An address that neither takes nor refuses a connection within this time may be anybody's.
const KNOCK: Duration = Duration::from_secs(1);

/// Whether the process that holds the liveness key may be alive beside this one. With the same store it is as a rule a predecessor that was
/// killed, whose lease is not waited for if this one has its address, or nothing listens there.
pub(super) async fn may_live(holder: &LiveRecord, mine: &LiveRecord) -> bool {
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
    let key = keys.bookie(id);
    patiently(async || {
        let Some(stored) = meta.get(&key).await? else { return Ok(Some(())) };
        let record = BookieRecord::decode(&stored.value).map_err(|_| NodeError::Record(id.to_string()))?;
        if record.incarnation != store || matches!(record.state, NodeState::Gone | NodeState::Lost) {
            return Ok(Some(()));
        }
        let compares = vec![Compare::ModRevision(key.clone(), stored.mod_revision)];
        let ops = vec![Op::put(key.clone(), BookieRecord { state: NodeState::DataLoss, ..record }.encode())];
        Ok(matches!(meta.txn(Txn { compares, ops }).await?, TxnOutcome::Committed(_)).then_some(()))
    })
    .await
}
