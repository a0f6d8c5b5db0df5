//! Values for tests to which they do not matter.

use crate::entry::{Header, Kind};
use crate::record::{LedgerAttributes, LedgerKind};
use geminga_common::ids::{MessageIndex, OwnerEpoch, TopicId};

/// Of a topic's first ledger.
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

/// Of a topic's first message.
pub(crate) const HEADER: Header = Header {
    kind: Kind::Messages,
    messages: 1,
    first_index: MessageIndex(0),
    timestamp_ms: 0,
    bytes_before: 0,
};
