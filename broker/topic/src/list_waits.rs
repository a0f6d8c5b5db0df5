//! Holds a request back until the ledgers on which its answer depends are in memory.

use super::message::Message;
use super::request::{AdminRequest, ConsumerRequest};
use super::state::TopicState;
use super::subscriptions::{Subscriptions, listing};
use crate::context::Now;
use crate::part::{Effect, Part, Turn};
use geminga_broker_rules::{Reply, TopicError};
use geminga_common::clock::Mono;
use geminga_common::mailbox::Mailbox;
use std::time::Duration;

/// After this time, stats are returned with estimates. They must show why the object store fails.
const STATS_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of waiting requests. No ledger is evicted while there are any.
#[derive(Default)]
pub(crate) struct ListWaits(u32);

impl ListWaits {
    /// Returns the message if it can be handled now.
    pub(crate) fn admit(
        &mut self,
        subs: &Subscriptions,
        topic: &mut TopicState,
        mailbox: &Mailbox<Message>,
        message: Message,
    ) -> Option<Message> {
        let message = match message {
            Message::Listed(waited) => {
                self.0 -= 1;
                match *waited {
                    (message, Ok(())) => message,
                    (message, Err(error)) => return refuse(message, error),
                }
            }
            Message::Admin(_)
            | Message::Consumer(_, ConsumerRequest::LastMessage(..) | ConsumerRequest::Stats(_)) => message,
            _ => return Some(message),
        };
        let Some(ledgers) = topic.log.ledgers().filter(|it| it.has_unlisted()) else { return Some(message) };
        ledgers.maintain_list();
        match &message {
            Message::Admin(request) => listing::probe(subs, topic, request),
            Message::Consumer(key, ConsumerRequest::Stats(_)) => listing::probe_consumer(subs, topic, *key),
            _ => _ = topic.last_committed(),
        }
        let Some(read) = topic.log.ledgers().and_then(|it| Some(it.list(it.take_missed()?))) else {
            return Some(message);
        };
        self.0 += 1;
        let (reply, listed) = Reply::channel();
        let mailbox = mailbox.clone();
        topic.when_read(read, reply);
        let is_stats = matches!(&message, Message::Admin(it) if matches!(**it, AdminRequest::Snapshot(_)));
        topic.spawn(format!("ledger list of {}", topic.name), async move {
            let result = tokio::select! {
                result = listed => result.map(drop),
                () = tokio::time::sleep(STATS_TIMEOUT), if is_stats => Err(TopicError::NotReady),
            };
            mailbox.put(Message::Listed(Box::new((message, result))));
        });
        None
    }
}

/// Answers with the error, or returns a request for which estimates will do.
fn refuse(message: Message, error: TopicError) -> Option<Message> {
    use AdminRequest as R;
    match message {
        Message::Consumer(_, ConsumerRequest::LastMessage(_, reply)) => reply.send(Err(error)),
        Message::Admin(request) => match *request {
            R::Skip(.., reply) | R::Offload(_, reply) => reply.send(Err(error)),
            R::Expire(.., reply) | R::ExpireTo(.., reply) | R::SizeFrom(_, reply) => reply.send(Err(error)),
            R::Peek(.., reply) => reply.send(Err(error)),
            R::ListDelayed(.., reply) => reply.send(Err(error)),
            R::UnackedRuns(.., reply) => reply.send(Err(error)),
            R::ReadBacklog(.., reply) => reply.send(Err(error)),
            R::LastMessage(reply) => reply.send(Err(error)),
            R::Fragments(_, reply) => reply.send(Err(error)),
            R::Ledgers(_, reply) => reply.send(Err(error)),
            R::NthEntry(.., reply) => reply.send(Err(error)),
            other => return Some(Message::Admin(Box::new(other))),
        },
        other => return Some(other),
    }
    None
}

impl Part for ListWaits {
    fn finish_turn(&mut self, turn: &mut Turn<'_>) -> Option<Effect> {
        if self.0 == 0 {
            listing::evict(turn.subs, turn.topic);
        }
        turn.topic.log.ledgers()?.maintain_list();
        None
    }

    fn deadline(&self, _: &Turn<'_>, _: Now) -> Option<Mono> {
        None
    }

    fn is_busy(&self, turn: &mut Turn<'_>) -> bool {
        turn.topic.log.ledgers().is_some_and(|it| it.is_changing())
    }
}
