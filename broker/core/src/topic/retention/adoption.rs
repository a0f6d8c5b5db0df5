//! Finds the topics that Kafka clients wrote under release 0.2, which did not record that. They get Kafka's
//! retention before anything is trimmed.

use crate::error::TopicError;
use crate::reply::Reply;
use crate::topic::state::TopicState;
use geminga_bookie_client::entry::Kind;
use geminga_broker_catalog::kafka_configs;
use geminga_broker_storage::managed_ledger::{ReadError, Retention};

/// Whether the topic would delete consumed entries that may be Kafka's.
pub(super) fn is_needed(topic: &TopicState) -> bool {
    topic.batches.is_some()
        && topic.policies.cleanup.is_none()
        && topic.policies.backlog.retention == Retention::NONE
}

/// Adopts the topic if its first or last entry is a Kafka batch. The reply says whether it did.
pub(super) fn check(topic: &TopicState, reply: Reply<bool>) {
    let ends = topic.log.previous_position(topic.log.end()).map(|last| [last, topic.log.first_position()]);
    let (context, name, resume) = (topic.context.clone(), topic.name.clone(), topic.resume.clone());
    let check = async move {
        for at in ends.into_iter().flatten() {
            let read = resume.ask(move |topic, reply| {
                let outcome = topic.log.read_at(&[at], 0);
                topic.after_read(outcome, |read| reply.send(Ok(read)));
            });
            match read.await? {
                Ok(entries) if entries.iter().any(|it| it.entry.header.kind == Kind::KafkaBatch) => {
                    let adopted = kafka_configs::adopt(&context.namespaces, &name).await;
                    return adopted.map(|()| true).map_err(|error| TopicError::namespace(&name, error));
                }
                Ok(_) | Err(ReadError::Trimmed(_) | ReadError::Lost(..)) => {}
                Err(error) => return Err(TopicError::read(&error)),
            }
        }
        Ok(false)
    };
    topic.spawn(format!("retention of {}", topic.name), async move { reply.send(check.await) });
}
