//! Sample ledger attributes and a sample entry header, for tests in which the exact values do not matter.

use crate::entry::{Header, Kind};
use crate::record::{LedgerAttributes, LedgerKind};
use geminga_common::ids::{MessageIndex, OwnerEpoch, TopicId};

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
