//! State that a protocol derives from a topic's log: rows that move and are deleted with the topic, and a
//! subscription that keeps the entries which the protocol still needs.

use crate::handle::TopicHandle;
use crate::indexed::batch_index;
use crate::indexed::read::locate;
use crate::message::Message;
use crate::request::{AdminRequest, SeekTarget};
use crate::subscriptions::admin::skip_to;
use crate::table::{RowChange, Rows, Slots};
use futures::future::BoxFuture;
use geminga_broker_catalog::reserved::HOLD_SUBSCRIPTION;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::WriteError;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The rows of a topic, for as long as it stays loaded. A loaded topic must have only one of these at a time.
pub struct DerivedState {
    handle: TopicHandle,
    slots: Mutex<Slots>,
}

impl DerivedState {
    /// Reads the topic's rows.
    pub fn load(handle: TopicHandle) -> BoxFuture<'static, Result<(Self, Rows), TopicError>> {
        Box::pin(async move {
            let (reply, found) = Reply::channel();
            let subscriptions = handle.resume(Message::Subscriptions);
            subscriptions.run(|subs, topic| reply.send(Ok((subs.cursor_log(), topic.log.topic_id()))));
            let (cursors, id) = found.await?;
            let (_, attachments) = cursors.topic(id).await.map_err(|error| TopicError::storage(&error))?;
            let (slots, rows) = Slots::load(attachments, handle.name())?;
            Ok((Self { handle, slots: Mutex::new(slots) }, rows))
        })
    }

    /// Queues changes at once, in order, and completes when they are durable. A crash may keep any prefix of them.
    /// After an error the topic ends.
    pub fn write(
        &self,
        changes: Vec<RowChange>,
    ) -> impl Future<Output = Result<(), TopicError>> + Send + use<> {
        let (reply, written) = Reply::channel();
        let mut slots = self.slots.lock();
        let changes: Vec<_> = changes.into_iter().map(|change| slots.apply(change)).collect();
        self.handle.resume(Message::Subscriptions).run(|subs, topic| {
            if topic.closing {
                return;
            }
            let resume = topic.resume.clone();
            let done = move |result: Result<(), WriteError>| {
                let result = result.map_err(|error| TopicError::storage(&error));
                reply.send(result.clone());
                if result.is_err() {
                    resume.try_run(|(), _| result);
                }
            };
            subs.cursor_log().attach_all(topic.log.topic_id(), changes, Box::new(done));
        });
        written
    }

    /// Keeps the messages from `index` on whatever the policies are, because the rows do not reflect them yet.
    pub fn replay_from(&self, index: u64) -> BoxFuture<'_, Result<(), TopicError>> {
        Box::pin(async move {
            let topic = self.handle.resume(Message::Reader);
            let at = locate(&topic, index).await?;
            topic.ask(move |topic, reply| batch_index::pin(topic, at, reply)).await
        })
    }

    /// A chunked message needs its earlier chunks too. They are in danger when the hold leaves a ledger.
    async fn start_of_open_message(&self, index: u64, at: Position) -> Result<Option<Position>, TopicError> {
        let (reply, context) = Reply::channel();
        self.handle.resume(Message::Subscriptions).run(move |subs, topic| {
            let leaves_ledger =
                subs.floor_of(HOLD_SUBSCRIPTION).is_some_and(|floor| floor.ledger != at.ledger);
            reply.send(Ok((leaves_ledger || topic.has_chunks).then(|| topic.context.clone())));
        });
        let Some(context) = context.await? else { return Ok(None) };
        self.handle.assembler(context).start_of_open_message(index).await
    }

    /// Keeps the messages from `index` on, subject to TTL and backlog quotas. The hold never moves backwards.
    pub fn hold_from(&self, index: u64) -> BoxFuture<'_, Result<(), TopicError>> {
        Box::pin(async move {
            let name = SubscriptionName::parse(HOLD_SUBSCRIPTION).expect("a valid subscription name");
            let at = locate(&self.handle.resume(Message::Reader), index).await?;
            let start = SeekTarget::Entry(at, Default::default());
            let create =
                |reply| AdminRequest::CreateSubscription(name.clone(), start, BTreeMap::new(), reply);
            match self.handle.admin(create).await {
                Err(TopicError::Conflict(_)) => {}
                created => return created,
            }
            let at = Box::pin(self.start_of_open_message(index, at)).await?.map_or(at, |start| start.min(at));
            let (reply, moved) = Reply::channel();
            self.handle.resume(Message::Subscriptions).run(move |subs, topic| {
                if !topic.closing {
                    skip_to(subs, topic, &name, at, reply);
                }
            });
            moved.await
        })
    }
}
