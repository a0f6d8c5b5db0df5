//! The outgoing side of a topic.
//!
//! | Module | Contents |
//! |---|---|
//! | `subscription` | one subscription: its consumers, dispatcher and acknowledgement state |
//! | `table` | all subscriptions of the topic, and the positions that protect ledgers from trimming |
//! | `announced` | keeping the last message for the readers that wait for it |
//! | `tracked_map` | which subscriptions a turn must visit |
//! | `attach` | creating and deleting subscriptions, adding and removing consumers |
//! | `delivery` | reading entries and passing them to consumers |
//! | `compacted_reader`, `delay_reader` | reading the topic's compacted view and its delay index |
//! | `converter` | waiting for the conversion of another protocol's entries |
//! | `filtering`, `selectors` | applying a subscription's filter, and the JMS selectors of its consumers |
//! | `earlier_selectors`, `jms_drops` | changes of a JMS selector; expired and unselected JMS messages |
//! | `transactional` | pending acknowledgements and aborted entries |
//! | `drops` | messages of a non-persistent topic that no consumer could take |
//! | `backpressure` | consumers whose connection is full |
//! | `throttle`, `subscribe_rate` | dispatch rate limits; the limit on subscribe requests |
//! | `read_backoff` | retries of failed reads |
//! | `acks`, `persist` | applying acknowledgements, and writing them to the cursor log |
//! | `redelivery_counts` | the stored form of redelivery counts |
//! | `expiry` | deleting subscriptions that have had no consumer for too long |
//! | `replication` | replicators and replicated subscriptions |
//! | `unclaimed` | the placeholder that keeps messages for the first subscription |
//! | `holds` | ending the holds of the placeholder and of entries that cannot be decoded |
//! | `followers` | subscriptions that keep nothing beyond the retention |
//! | `ephemeral_hold` | keeping the backlog of work queues that have no cursor |
//! | `seek` | moving a subscription |
//! | `indexed_cursor` | a subscription that is created, moved and measured by message index |
//! | `leased` | operations for protocols that lease single messages |
//! | `work`, `queue_cursor` | the work-queue engine on a subscription; a subscription that a protocol reads itself |
//! | `browse` | reading and acknowledging without a consumer |
//! | `admin`, `delayed_admin`, `queries` | administrative changes; delayed messages; stats and the last message id |

mod acks;
pub(super) mod admin;
mod announced;
mod attach;
mod backpressure;
pub(super) mod browse;
mod compacted_reader;
mod converter;
mod delay_reader;
pub(super) mod delayed_admin;
mod delivery;
mod drops;
mod earlier_selectors;
mod ephemeral_hold;
mod expiry;
mod filtering;
mod followers;
pub(super) mod holds;
pub(super) mod indexed_cursor;
mod jms_drops;
pub(super) mod leased;
pub(super) mod listing;
mod persist;
mod queries;
pub(super) mod queue_cursor;
mod read_backoff;
mod redelivery_counts;
pub(super) mod replication;
mod seek;
mod selectors;
mod subscribe_rate;
mod subscription;
mod table;
mod throttle;
mod tracked_map;
pub(super) mod transactional;
pub(super) mod unacked_runs;
pub(super) mod unclaimed;
pub(super) mod work;

pub(super) use acks::expire_all;
pub(super) use attach::{create_initial, subscribe};
pub(super) use delivery::Delivery;
pub(super) use drops::drop_undelivered;
pub(super) use expiry::Expiry;
pub(crate) use expiry::{IDLE_SINCE, expiry_ms};
pub(super) use followers::follow_retention;
pub(crate) use followers::follows_retention;
pub(super) use persist::persist_all;
pub(super) use queries::{last_message, snapshot};
pub(super) use seek::seek;
pub(super) use table::Subscriptions;

use super::request::ConsumerRequest;
use super::state::TopicState;
use geminga_broker_dispatch::ConsumerKey;

/// Handles a request of a consumer. Requests of a consumer that is closed already are ignored or fail.
pub(super) fn handle(
    subs: &mut Subscriptions,
    topic: &mut TopicState,
    key: ConsumerKey,
    request: ConsumerRequest,
) {
    match request {
        ConsumerRequest::Flow(permits) => {
            if let Some(sub) = subs.of_consumer(key) {
                sub.add_permits(key, permits, topic.wall_ms());
            }
        }
        ConsumerRequest::Ack(ack) => acks::acknowledge(subs, topic, key, ack),
        ConsumerRequest::AckIn(request) => {
            transactional::acknowledge(subs, topic, key, &request.0, request.1)
        }
        ConsumerRequest::Redeliver { positions, epoch } => {
            if let Some(sub) = subs.of_consumer(key) {
                sub.redeliver(key, positions.as_deref(), epoch, topic);
            }
        }
        ConsumerRequest::Seek(name, to, reply) => seek(subs, topic, name, Some(key), to, reply),
        ConsumerRequest::LastMessage(name, reply) => last_message(subs, topic, Some(&name), reply),
        ConsumerRequest::Stats(reply) => reply.send(queries::consumer_stats(subs, topic, key)),
        ConsumerRequest::Unsubscribe { force, reply } => attach::unsubscribe(subs, topic, key, force, reply),
        ConsumerRequest::Close(reply) => {
            attach::remove_consumer(subs, topic, key);
            reply.into_iter().for_each(|reply| reply.send(Ok(())));
        }
    }
}

/// Frees the send-buffer space reserved for consumers, and starts the cursor writes that can wait no longer.
/// The topic's task calls this after dispatch.
pub(super) fn finish_turn(subs: &mut Subscriptions, topic: &TopicState) {
    backpressure::release_grants(subs, topic);
    replication::markers::finish_turn(subs, topic);
    persist::persist_due(subs, topic);
}
