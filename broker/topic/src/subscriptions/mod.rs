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
//! | `jms_drops` | expired and unselected JMS messages |
//! | `transactional` | pending acknowledgements and aborted entries |
//! | `addressed` | the entries that a redrive stores for one subscription |
//! | `drops` | messages of a non-persistent topic that no consumer could take |
//! | `backpressure` | consumers whose connection is full |
//! | `subscribe_rate` | the limit on subscribe requests |
//! | `read_backoff` | retries of failed reads |
//! | `acks`, `persist` | applying acknowledgements, and writing them to the cursor log |
//! | `redelivery_counts` | the stored form of redelivery counts |
//! | `expiry` | deleting subscriptions that have had no consumer for too long |
//! | `replication` | replicators and replicated subscriptions |
//! | `table_copy` | the subscription of the topic's Iceberg table |
//! | `unclaimed`, `placeholder` | the placeholder that keeps messages for the first subscription; creating it |
//! | `followers` | subscriptions that keep nothing beyond the retention |
//! | `ephemeral_hold` | keeping the backlog of work queues that have no cursor |
//! | `deleted_records` | skipping the records that Kafka clients have deleted |
//! | `seek` | moving a subscription |
//! | `work` | the work-queue engine on a subscription |
//! | `browse` | reading and acknowledging without a consumer |
//! | `admin`, `delayed_admin`, `queries` | administrative changes; delayed messages; stats and the last message id |

pub(crate) mod acks;
pub(crate) mod addressed;
pub(crate) mod admin;
mod announced;
pub(crate) mod attach;
mod backpressure;
pub(crate) mod browse;
mod compacted_reader;
mod converter;
mod delay_reader;
pub(crate) mod delayed_admin;
mod deleted_records;
mod delivery;
mod drops;
mod ephemeral_hold;
mod expiry;
mod filtering;
mod followers;
mod jms_drops;
pub(crate) mod listing;
mod persist;
pub(crate) mod placeholder;
mod queries;
mod read_backoff;
mod redelivery_counts;
pub(crate) mod replicated_flag;
pub(crate) mod replication;
mod replication_state;
pub(crate) mod reserved_names;
mod seek;
mod selectors;
pub(crate) mod set_aside;
mod subscribe_rate;
pub(crate) mod subscription;
pub(crate) mod table;
pub(crate) mod table_copy;
mod tracked_map;
pub(crate) mod transactional;
pub(crate) mod unacked_runs;
pub(crate) mod unclaimed;
pub(crate) mod work;

pub(crate) use acks::expire_all;
pub(crate) use attach::{create_initial, subscribe};
pub(crate) use compacted_reader::has_reader_before;
pub(crate) use delivery::Delivery;
pub(crate) use drops::drop_undelivered;
pub use expiry::expiry_ms;
pub(crate) use expiry::{Expiry, would_expire};
pub(crate) use followers::follow_retention;
pub(crate) use persist::persist_all;
pub(crate) use queries::{last_message, snapshot};
pub(crate) use seek::seek;
pub(crate) use table::{Subscriptions, follows_retention};

use super::request::ConsumerRequest;
use super::state::TopicState;
use geminga_broker_dispatch::ConsumerKey;

/// Handles a request of a consumer. Requests of a consumer that is closed already are ignored or fail.
pub(crate) fn handle(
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
pub(crate) fn finish_turn(subs: &mut Subscriptions, topic: &TopicState) {
    backpressure::release_grants(subs, topic);
    replication::markers::finish_turn(subs, topic);
    table_copy::finish_turn(subs, topic);
    persist::persist_due(subs, topic);
}
