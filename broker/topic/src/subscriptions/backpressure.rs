//! Stops delivery to a consumer whose connection is full, and resumes it when the connection grants space.
//!
//! A write grant, the space reserved on the connection, is normally used and dropped before the topic's task
//! sleeps again. If the consumer's next entries must come from storage, the topic asks for a second grant and
//! holds that during the read, so that entries are not read for thousands of consumers of which only a few
//! can be served.

use super::subscription::{Consumer, Subscription};
use super::table::Subscriptions;
use crate::sink::{Wake, WriteGrant};
use crate::state::TopicState;
use crate::state::continuation::Resume;
use geminga_broker_dispatch::{ConsumerKey, Dispatcher, EntryMeta};
use std::time::Duration;

/// The longest that space reserved on a connection (a write grant) is held during a read. A read from an
/// unreachable store can take a minute, and other consumers on the connection may need a different store.
const READ_GRANT_TIMEOUT: Duration = Duration::from_millis(100);

fn wake(resume: &Resume<Subscriptions>, key: ConsumerKey) -> Wake {
    let resume = resume.clone();
    Box::new(move |grant| resume.run(move |subs, topic| granted(subs, topic, key, grant)))
}

/// Pauses a consumer if its connection is full. `bytes` estimates its next delivery.
pub(super) fn pause_if_full(
    resume: &Resume<Subscriptions>,
    key: ConsumerKey,
    consumer: &mut Consumer,
    dispatcher: &mut Dispatcher,
    bytes: u64,
) {
    consumer.granted_read = false;
    if !consumer.awaits_grant
        && let Some(sink) = &consumer.spec.sink
        && !sink.is_writable_or_wait(bytes as usize, &|| wake(resume, key))
    {
        consumer.awaits_grant = true;
        dispatcher.set_writable(key, false);
    }
}

/// Pauses consumers whose connections were filled by others while `entries` were being read.
pub(super) fn pause_overfull(resume: &Resume<Subscriptions>, sub: &mut Subscription, entries: &[EntryMeta]) {
    for (key, consumer) in &mut sub.consumers {
        if consumer.spec.sink.as_ref().is_some_and(|sink| sink.is_full(consumer.granted_read)) {
            let bytes = entries.iter().map(|entry| u64::from(entry.size_bytes)).sum();
            pause_if_full(resume, *key, consumer, &mut sub.dispatcher, bytes);
        }
    }
}

fn granted(subs: &mut Subscriptions, topic: &TopicState, key: ConsumerKey, grant: Box<dyn WriteGrant>) {
    let Some(sub) = subs.by_consumer.get(&key).and_then(|name| subs.by_name.get_mut(name)) else { return };
    let Some(consumer) = sub.consumers.get_mut(&key) else { return };
    if !grant.allows_read() && !topic.log.has_in_memory(sub.dispatcher.next_position(key)) {
        return grant.request_read(wake(&subs.resume, key));
    }
    consumer.awaits_grant = false;
    consumer.granted_read = grant.allows_read();
    sub.dispatcher.set_writable(key, true);
    subs.grants.push((key, grant));
}

/// Frees the connection space (write grants) reserved since the last call. A grant that a read in progress
/// needs is kept until the read ends or the grant times out.
pub(super) fn release_grants(subs: &mut Subscriptions, topic: &TopicState) {
    for (key, grant) in std::mem::take(&mut subs.grants) {
        let reading = subs.of_consumer(key).and_then(|sub| sub.reading.as_mut());
        if let Some(reading) = reading.filter(|_| grant.allows_read()) {
            reading.grants_until.get_or_insert(topic.mono() + READ_GRANT_TIMEOUT);
            reading.grants.push(grant);
        }
    }
    subs.by_name.for_each_active(|sub| {
        if let Some(reading) = &mut sub.reading
            && reading.grants_until.take_if(|until| *until <= topic.mono()).is_some()
        {
            reading.grants.clear();
        }
    });
}
