//! Converts the positions of REST requests to the positions that a topic seeks to.

use crate::api::Target;
use geminga_broker_topic::{ExpireLimit, SeekTarget};
use geminga_common::ids::Position;

/// The first entry at or after `to`. A position inside a batch selects the whole batch.
pub(super) fn entry_target(to: &Target) -> SeekTarget {
    match *to {
        Target::Earliest => SeekTarget::Earliest,
        Target::Latest => SeekTarget::Latest,
        Target::Time(since) => SeekTarget::Time(since),
        Target::At { position, batch_index: None, exclusive: true } => after(position),
        Target::At { position, .. } => SeekTarget::Entry(position, Vec::new()),
    }
}

/// The seek target for the message at `index` (or the next one if `exclusive`) in an entry of `batch_size`
/// messages. An index outside the batch selects the whole entry, as in Pulsar.
pub(super) fn batch_target(position: Position, index: u32, exclusive: bool, batch_size: u32) -> SeekTarget {
    let skipped = index.saturating_add(u32::from(exclusive));
    if skipped >= batch_size && exclusive {
        return after(position);
    }
    if skipped >= batch_size || skipped == 0 {
        return SeekTarget::Entry(position, Vec::new());
    }
    let mut ack_set = vec![0; batch_size.div_ceil(64) as usize];
    for unacked in skipped..batch_size {
        ack_set[unacked as usize / 64] |= 1 << (unacked % 64);
    }
    SeekTarget::Entry(position, ack_set)
}

pub(super) fn expire_limit(end: &Target) -> ExpireLimit {
    match *end {
        Target::Earliest => ExpireLimit::Earliest,
        Target::Latest | Target::Time(_) => ExpireLimit::Latest,
        Target::At { position, exclusive: true, .. } => ExpireLimit::Before(position),
        Target::At { position, .. } => ExpireLimit::Through(position),
    }
}

fn after(position: Position) -> SeekTarget {
    SeekTarget::Entry(Position::new(position.ledger, position.entry.next()), Vec::new())
}
