//! The consumers and deliveries of a work queue, which the topic's dispatcher does not see.

use super::subscription::Subscription;
use super::table::Subscriptions;
use crate::meter::Meter;
use crate::topic::TopicHandle;
use crate::topic::message::Message;
use crate::topic::snapshot::SubscriptionSnapshot;
use geminga_common::clock::Mono;
use geminga_common::names::SubscriptionName;
use parking_lot::Mutex;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Report {
    consumers: usize,
    /// Messages and bytes.
    totals: [u64; 2],
    meter: Option<Meter<2>>,
}

pub(super) type SharedReport = Arc<Mutex<Report>>;

/// Adds to the stats of one subscription, without waking its topic. Dropping it removes its consumers.
pub struct QueueReporter {
    shared: SharedReport,
    consumers: usize,
}

impl QueueReporter {
    /// Replaces the subscription's previous reporter, and keeps its totals.
    #[must_use]
    pub fn new(topic: &TopicHandle, name: SubscriptionName) -> Self {
        let this = Self { shared: Arc::default(), consumers: 0 };
        let shared = this.shared.clone();
        topic.resume(Message::Subscriptions).run(move |subs: &mut Subscriptions, _| {
            if let Some(old) = subs.by_name.get_mut(&name).and_then(|sub| sub.queue.replace(shared.clone())) {
                let (earlier, mut report) = (old.lock().totals, shared.lock());
                report.totals = [0, 1].map(|n| report.totals[n] + earlier[n]);
            }
        });
        this
    }

    /// Sets the number of consumers that the dispatcher does not know.
    pub fn set_consumers(&mut self, count: usize) {
        if std::mem::replace(&mut self.consumers, count) != count {
            self.shared.lock().consumers = count;
        }
    }

    /// Counts messages and bytes that did not pass the dispatcher.
    pub fn delivered(&self, amounts: [u64; 2], now: Mono) {
        if amounts != [0; 2] {
            let mut report = self.shared.lock();
            report.totals = [0, 1].map(|n| report.totals[n] + amounts[n]);
            report.meter.get_or_insert_with(|| Meter::new(now)).add(amounts, now);
        }
    }
}

impl Drop for QueueReporter {
    fn drop(&mut self) {
        self.set_consumers(0);
    }
}

/// Adds a subscription's report to its snapshot, and returns the reported messages and bytes.
pub(in crate::topic) fn add_to(
    snapshot: &mut SubscriptionSnapshot,
    sub: &Subscription,
    now: Mono,
) -> [u64; 2] {
    let Some(report) = sub.queue.as_ref().map(|shared| shared.lock()) else { return [0; 2] };
    snapshot.connected += report.consumers as u64;
    snapshot.messages_out += report.totals[0];
    snapshot.bytes_out += report.totals[1];
    let rates = report.meter.map_or([0.0; 2], |meter| meter.rates(now));
    snapshot.rates.iter_mut().zip(rates).for_each(|(sum, rate)| *sum += rate);
    report.totals
}
