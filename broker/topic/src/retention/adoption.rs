//! Finds the topics whose entry format needs a retention, which release 0.2 did not record. They get it before
//! anything is trimmed; see [`geminga_broker_rules::format::EntryFormat::adopt`].

use crate::state::TopicState;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::managed_ledger::{ReadError, Retention};

/// Whether the topic would delete consumed entries that may be read by index.
pub(super) fn is_needed(topic: &TopicState) -> bool {
    topic.batches.is_some()
        && topic.policies.cleanup.is_none()
        && topic.policies.backlog.retention == Retention::NONE
}

/// Lets the format of the first or last entry adopt the topic. The reply says whether it did.
pub(super) fn check(topic: &TopicState, reply: Reply<bool>) {
    let ends = topic.log.previous_position(topic.log.end()).map(|last| [last, topic.log.first_position()]);
    let context = topic.context.clone();
    let name = topic.name.clone();
    let resume = topic.resume.clone();
    let check = async move {
        for at in ends.into_iter().flatten() {
            let read = resume.ask(move |topic, reply| {
                let outcome = topic.log.read_at(&[at], 0);
                topic.after_read(outcome, |read| reply.send(Ok(read)));
            });
            match read.await? {
                Ok(entries) => {
                    let format = entries.first().and_then(|it| context.formats.of(it.entry.header.kind).ok());
                    if let Some(adoption) = format.and_then(|it| it.adopt(&context.namespaces, &name)) {
                        return adoption
                            .await
                            .map(|()| true)
                            .map_err(|error| TopicError::namespace(&name, error));
                    }
                }
                Err(ReadError::Trimmed(_) | ReadError::Lost(..)) => {}
                Err(error) => return Err(TopicError::read(&error)),
            }
        }
        Ok(false)
    };
    topic.spawn(format!("retention of {}", topic.name), async move { reply.send(check.await) });
}
