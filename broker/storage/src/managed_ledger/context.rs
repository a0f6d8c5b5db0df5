//! The values that the parts of one managed ledger share.

use super::cache::TopicCache;
use super::deps::Deps;
use super::event::{Event, Events};
use super::state::State;
use geminga_bookie_client::record::{LedgerAttributes, LedgerKind};
use geminga_common::names::TopicName;
use geminga_common::tasks::OnFailure;

/// The values that the read and write paths of a managed ledger borrow per call.
pub(super) struct Context {
    pub(super) deps: Deps,
    pub(super) topic: TopicName,
    pub(super) events: Events,
    pub(super) cache: TopicCache,
    /// Offloaded ledgers are read from the object store even while bookies hold them.
    pub(super) object_store_first: bool,
}

impl Context {
    /// Runs `work` until the broker stops, and passes its result to the topic's task.
    pub(super) fn spawn(&self, name: &'static str, work: impl Future<Output = Event> + Send + 'static) {
        let events = self.events.clone();
        let stop = self.deps.tasks.token();
        self.deps.tasks.spawn(name, OnFailure::StopProcess, async move {
            if let Some(event) = stop.run_until_cancelled(work).await {
                events(event);
            }
        });
    }

    /// The attributes of a ledger that is created for the topic now.
    pub(super) fn attributes(&self, state: &State) -> LedgerAttributes {
        LedgerAttributes {
            kind: LedgerKind::TopicData,
            owner: self.topic.as_str().to_owned(),
            topic: state.topic_id,
            ordinal: state.next_ordinal,
            predecessor: state.highest_ledger(),
            owner_epoch: self.deps.owner_epoch,
            first_index: state.next_index,
        }
    }
}
