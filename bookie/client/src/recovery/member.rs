//! What a recovery knows about the entries on one bookie of the ensemble.

use crate::rpc::{BookieRef, IdRange};
use geminga_common::ids::EntryId;
use std::collections::BTreeSet;

/// The response to the fence request from the bookie in one slot (ensemble position).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum Reply {
    /// No response yet.
    Waiting,
    /// The bookie returned an error or is unreachable.
    Unknown,
    /// This position in the ensemble has no bookie.
    Vacant,
    /// The bookie is fenced.
    Fenced {
        /// Ranges of ids that the bookie has.
        present: Vec<IdRange>,
        /// Ranges of ids whose presence is unknown because of corruption.
        doubtful: Vec<IdRange>,
        /// This bookie has the only copy and lost data, and an operator has accepted the loss. See
        /// [`crate::rpc::Tail::loss_accepted`].
        loss_accepted: bool,
    },
}

/// What recovery knows about the bookie in one slot (position) of the ensemble being fenced.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Member {
    pub(super) bookie: Option<BookieRef>,
    pub(super) reply: Reply,
    /// Entries that the bookie listed as present but could not return intact.
    pub(super) unreadable: BTreeSet<EntryId>,
}

/// Whether one bookie of the ensemble has a given entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EntryStatus {
    Present,
    Absent,
    Unknown,
}

/// Finds the range that contains `id`. The ranges must be ascending and disjoint, as in a fence response: bookies
/// merge them, and the gRPC transport rejects any others.
pub(super) fn range_containing(runs: &[IdRange], id: EntryId) -> Option<&IdRange> {
    runs.get(runs.partition_point(|run| run.last < id)).filter(|run| run.first <= id)
}

impl Member {
    pub(super) fn status_of(&self, id: EntryId) -> EntryStatus {
        let within = |runs: &[IdRange]| range_containing(runs, id).is_some();
        match &self.reply {
            Reply::Waiting | Reply::Unknown => EntryStatus::Unknown,
            Reply::Vacant => EntryStatus::Absent,
            Reply::Fenced { doubtful, .. } if within(doubtful) || self.unreadable.contains(&id) => {
                EntryStatus::Unknown
            }
            Reply::Fenced { present, .. } if within(present) => EntryStatus::Present,
            Reply::Fenced { loss_accepted: true, .. } => EntryStatus::Unknown,
            Reply::Fenced { .. } => EntryStatus::Absent,
        }
    }

    /// Returns the last id of the consecutive entries that this bookie holds from `id` on, or `id` if it
    /// lacks it.
    pub(super) fn run_end(&self, id: EntryId) -> EntryId {
        let Reply::Fenced { present, .. } = &self.reply else { return id };
        range_containing(present, id).map_or(id, |run| run.last)
    }
}
