//! Chooses a topic's start, schemas, compacted view, aborted entries and record times among what the stores hold.

use super::finding::Finding;
use super::objects::{Found, Small};
use super::plan::Topic;
use geminga_broker_storage::managed_ledger::side::SideObject;
use geminga_common::ids::{LedgerId, Position};
use geminga_offload::format::derived::{LedgerState, StateObject};
use geminga_offload::key;
use geminga_offload::state::OffloadState;
use std::collections::BTreeMap;

/// The objects of a topic that are not part of its log.
#[derive(Default)]
pub(super) struct SideObjects {
    pub(super) views: Vec<Found>,
    pub(super) small: Vec<Small>,
}

impl SideObjects {
    /// Whether all earlier ledgers were trimmed or hidden. Their objects are deleted in any order.
    pub(super) fn starts_at_or_after(&self, ledger: LedgerId) -> bool {
        let newest = self
            .small
            .iter()
            .filter_map(|it| it.state.as_ref())
            .filter(|it| it.start.is_some())
            .max_by_key(|it| it.written_ms);
        newest.and_then(|it| it.start).is_some_and(|start| Position::from(start.log).ledger >= ledger)
    }

    /// Adds the newest object of each kind to a topic with these ledgers, and marks the others as obsolete.
    pub(super) fn add_to(mut self, topic: &mut Topic, ledgers: &[Found], findings: &mut Vec<Finding>) {
        self.views.sort_by_key(|view| (view.end, view.last_stamp_ms, view.ledger()));
        self.small.sort_by_key(|it| it.state.as_ref().map(|state| state.written_ms));
        topic.schemas = self.take_newest(topic, key::SCHEMAS);
        let aborted = self.take_newest(topic, key::ABORTED).unwrap_or_default().ledgers;
        let mut aborted: BTreeMap<_, _> =
            aborted.into_iter().map(|it| (it.ledger, it.derived.aborted)).collect();
        let state = |found: &Found| {
            let ledger = found.ledger().0;
            let mut derived = found.derived.clone();
            if derived.aborted.is_empty() {
                derived.aborted = aborted.remove(&ledger).unwrap_or_default();
            }
            let first_ms = found.segment.first_publish_ms;
            let last_ms = found.last_stamp_ms;
            LedgerState { ledger, derived, first_ms, last_ms, bytes: found.segment.bytes() }
        };
        let states: Vec<_> = ledgers.iter().map(state).skip_while(|it| it.derived.is_empty()).collect();
        let view = self.views.pop();
        let start = self.take_newest(topic, key::START).and_then(|it| it.start);
        // The tenant's latest store gets the collected state.
        let latest = view.as_ref().or(ledgers.last().filter(|_| !states.is_empty() || start.is_some()));
        topic.restored = latest
            .map(|it| (it.object.store, StateObject { ledgers: states, start, ..StateObject::default() }));
        findings.extend(view.and_then(|view| add_view(topic, &view, ledgers.first())));
        topic.obsolete.extend(self.views.iter().map(|view| (view.ledger(), view.object)));
        topic.obsolete.extend(self.small.iter().map(|it| (it.named.ledger, it.object)));
    }

    fn take_newest(&mut self, topic: &mut Topic, ledger: LedgerId) -> Option<StateObject> {
        let newest = self.small.remove(self.small.iter().rposition(|it| it.named.ledger == ledger)?);
        let offload = OffloadState::Released(newest.object);
        topic.state.side_objects.push(SideObject { ledger, version: 0, offload });
        newest.state
    }
}

/// Returns the gap between the view and the first ledger, if any.
fn add_view(topic: &mut Topic, view: &Found, first: Option<&Found>) -> Option<Finding> {
    let summary = view.view.as_ref()?;
    let state = &mut topic.state;
    let horizon = summary.horizon;
    let offload = view.segment.offload.clone();
    state.side_objects.push(SideObject { ledger: view.ledger(), version: horizon.ledger.0, offload });
    // The view may cover messages that were not offloaded yet. Their positions and indexes must not be reused.
    let covered = horizon.entry.previous().map(|entry| Position::new(horizon.ledger, entry));
    state.last = state.last.max(covered).max(summary.last());
    state.next_index = state.next_index.max(view.end);
    state.last_stamp_ms = state.last_stamp_ms.max(view.last_stamp_ms);
    let first = first.filter(|first| first.segment.first_index > view.end)?;
    let messages = first.segment.first_index.0 - view.end.0;
    Some(Finding::Hole { topic: topic.name.clone(), after: horizon.ledger, before: first.ledger(), messages })
}
