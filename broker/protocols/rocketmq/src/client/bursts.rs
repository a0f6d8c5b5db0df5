//! Stores the sends that a connection has received together as one entry, which costs far less than an entry each.
//!
//! Only messages with the same key share an entry, because ordered dispatch goes by the entry's key.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_broker_gateway::{GatewayError, Message, PublishOptions, Published, Publisher};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::SetOnce;

enum State {
    /// The messages and their size.
    Open(Vec<Message>, usize),
    Sent(BoxFuture<'static, Result<Published, GatewayError>>),
    Awaited,
}

struct Burst {
    queue: u32,
    state: Mutex<State>,
    /// The index of the first message.
    stored: SetOnce<Result<u64, GatewayError>>,
}

impl Burst {
    fn send(&self, publisher: &Publisher) {
        let mut state = self.state.lock();
        if let State::Open(messages, _) = &*state {
            let options = PublishOptions { partition: Some(self.queue), ..PublishOptions::default() };
            *state = State::Sent(publisher.publish(messages, options).boxed());
        }
    }

    /// Takes the messages if they fit, and returns the number of those before them.
    fn join(&self, more: &mut Vec<Message>, size: usize, bytes_max: usize) -> Option<u64> {
        let State::Open(messages, bytes) = &mut *self.state.lock() else { return None };
        let before = messages.len();
        let key = &messages[0].key;
        (*bytes + size <= bytes_max && more.iter().all(|it| it.key == *key)).then(|| {
            *bytes += size;
            messages.append(more);
            before as u64
        })
    }
}

/// The open bursts of one topic, at most one for each queue. Its calls must be cancelled together or not at all.
#[derive(Default)]
pub(crate) struct Bursts(Mutex<Vec<Arc<Burst>>>);

impl Bursts {
    /// Returns the index of the first message. Calls for a queue are stored in the order of their first polls.
    pub(crate) async fn publish(
        &self,
        publisher: &Publisher,
        queue: u32,
        mut messages: Vec<Message>,
        bytes_max: usize,
    ) -> Result<u64, GatewayError> {
        let size = messages.iter().map(Message::size).sum();
        let earlier = self.0.lock().iter().find(|it| it.queue == queue).cloned();
        if let Some(burst) = earlier {
            if let Some(before) = burst.join(&mut messages, size, bytes_max) {
                return burst.stored.wait().await.clone().map(|first| first + before);
            }
            self.close(&burst, publisher);
        }
        let burst =
            Arc::new(Burst { queue, state: State::Open(messages, size).into(), stored: SetOnce::new() });
        if size < bytes_max && publisher.may_combine() {
            self.0.lock().push(burst.clone());
            tokio::task::yield_now().await;
        }
        self.close(&burst, publisher);
        let state = std::mem::replace(&mut *burst.state.lock(), State::Awaited);
        let State::Sent(call) = state else { unreachable!("only its first call awaits a burst") };
        let stored = call.await.map(|it| it.index);
        let _set_only_here = burst.stored.set(stored.clone());
        stored
    }

    fn close(&self, burst: &Arc<Burst>, publisher: &Publisher) {
        self.0.lock().retain(|it| !Arc::ptr_eq(it, burst));
        burst.send(publisher);
    }
}
