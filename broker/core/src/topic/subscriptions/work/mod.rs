//! Runs the [work-queue engine](geminga_broker_dispatch::work) on a subscription.
//!
//! | Module | Contents |
//! |---|---|
//! | `handle` | the interface for protocols |
//! | `host` | one turn of the engine: acknowledgements, rates, timers and the horizon |
//! | `source` | where new entries come from; chunks that wait for their message |
//! | `loader` | reads and decodes entries |
//! | `places` | the translation between message indexes and positions |
//! | `journal` | the stored attempts and deadlines |

mod handle;
mod host;
mod journal;
mod loader;
mod places;
mod source;

pub(super) use handle::count;
pub use handle::{WorkProtocol, WorkQueue};
pub use host::Work;
pub(super) use journal::Journal;
pub use places::Place;
pub(super) use source::Prefetched;

use super::delivery::Delivery;
use super::subscription::Subscription;
use super::table::Subscriptions;
use crate::topic::continuation::Resume;
use crate::topic::state::TopicState;
use geminga_broker_dispatch::work::Stats;
use geminga_broker_storage::cursor::{CursorLog, DurableFloor};
use geminga_common::clock::Mono;
use source::Source;
use std::any::Any;

/// The surroundings of a queue, which is taken out of its subscription while it runs.
pub(super) struct Turn<'a> {
    pub(super) sub: &'a mut Subscription,
    pub(super) topic: &'a mut TopicState,
    pub(super) durable: &'a mut DurableFloor,
    pub(super) cursors: &'a CursorLog,
    pub(super) resume: &'a Resume<Subscriptions>,
}

/// A [`Work`] of any protocol.
pub(super) trait Hosted: Any + Send {
    fn source(&mut self) -> &mut Source;

    /// Whether it reads the log without the dispatcher.
    fn scans(&self) -> bool;
    /// `consumers` includes the clients that poll.
    fn stats(&self) -> Stats;
    /// The number of clients that the dispatcher does not count.
    fn further_clients(&self) -> u64;
    fn deadline(&self) -> Option<Mono>;
    /// Returns whether it needs another turn at once. Polls end only if this run is the last of the turn.
    fn run(&mut self, turn: &mut Turn<'_>, delivery: &mut Delivery, is_last: bool) -> bool;
    /// Passes the whole state to the journal.
    fn close(self: Box<Self>, turn: &mut Turn<'_>);
}

impl Turn<'_> {
    /// Runs the subscription's queue, if it has one. Returns whether that needs another turn at once.
    pub(super) fn run(&mut self, delivery: &mut Delivery, is_last: bool) -> bool {
        let Some(mut work) = self.sub.work.take() else { return false };
        if self.sub.fenced || work.source().consumer.is_some_and(|key| !self.sub.consumers.contains_key(&key))
        {
            work.close(self);
            return false;
        }
        let has_more = work.run(self, delivery, is_last);
        self.sub.work = Some(work);
        has_more
    }
}

fn close_matching(
    subs: &mut Subscriptions,
    topic: &mut TopicState,
    is_closed: impl Fn(&Subscription) -> bool,
) {
    subs.by_name.for_each_active(|sub| {
        if is_closed(sub)
            && let Some(work) = sub.work.take()
        {
            work.close(&mut Turn {
                sub,
                topic,
                durable: &mut subs.durable,
                cursors: &subs.cursors,
                resume: &subs.resume,
            });
        }
    });
}

/// Closes all queues before an unload.
pub(in crate::topic) fn close_all(subs: &mut Subscriptions, topic: &mut TopicState) {
    subs.activate_all();
    close_matching(subs, topic, |_| true);
}
