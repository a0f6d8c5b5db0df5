//! Sample ledger attributes, entry headers and owners, for tests in which the exact values do not matter.

use crate::entry::{Header, Kind};
use crate::ownership::Ownership;
use crate::record::{LedgerAttributes, LedgerKind};
use geminga_common::ids::{MessageIndex, OwnerEpoch, TopicId};
use geminga_common::metadata::{Compare, Revision};

/// The attributes of a topic's first ledger.
pub(crate) fn attributes() -> LedgerAttributes {
    LedgerAttributes {
        kind: LedgerKind::TopicData,
        owner: "t".into(),
        topic: TopicId(1),
        ordinal: 0,
        predecessor: None,
        owner_epoch: OwnerEpoch(1),
        first_index: MessageIndex(0),
    }
}

/// The header of a topic's first entry.
pub(crate) const HEADER: Header = Header {
    kind: Kind::Messages,
    messages: 1,
    first_index: MessageIndex(0),
    timestamp_ms: 0,
    bytes_before: 0,
};

/// The owner of a bundle whose owner key has the epoch as its revision.
pub(crate) fn owner(epoch: u64) -> Ownership {
    Ownership { epoch: OwnerEpoch(epoch), guard: vec![Compare::ModRevision("owner".into(), Revision(epoch))] }
}

/// Whether conditions on that owner key hold while the bundle is at `epoch`.
pub(crate) fn holds(guard: &[Compare], epoch: u64) -> bool {
    guard.iter().all(|compare| compare.holds(Some((Revision(epoch), b""))))
}
