//! Continuations: callbacks through which background work passes its result to a component of the topic's
//! task, such as the offloader.

use super::TopicState;
use geminga_broker_rules::{Reply, TopicError};
use std::sync::Arc;

/// A callback that runs on the topic's task with access to its component `P`, such as the offloader. An error
/// closes the topic.
pub(crate) type Continuation<P> = Box<dyn FnOnce(&mut P, &mut TopicState) -> Result<(), TopicError> + Send>;

/// Lets any thread schedule callbacks on the topic's task, with access to its component `P`. They are dropped
/// if the topic has ended.
pub(crate) struct Resume<P>(Arc<dyn Fn(Continuation<P>) + Send + Sync>);

impl<P> Clone for Resume<P> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl Resume<()> {
    /// Runs `request` on the topic's task, and returns a future of what it passes to the reply.
    pub(crate) fn ask<T: Send + 'static, F: FnOnce(&mut TopicState, Reply<T>) + Send + 'static>(
        &self,
        request: F,
    ) -> impl Future<Output = Result<T, TopicError>> + Send + use<T, F> {
        let (reply, result) = Reply::channel();
        self.run(|(), topic| request(topic, reply));
        result
    }
}

impl<P: 'static> Resume<P> {
    pub(crate) fn new(schedule: impl Fn(Continuation<P>) + Send + Sync + 'static) -> Self {
        Self(Arc::new(schedule))
    }

    /// Schedules `then` on the topic's task. If it returns an error, the topic is closed.
    pub(crate) fn try_run(
        &self,
        then: impl FnOnce(&mut P, &mut TopicState) -> Result<(), TopicError> + Send + 'static,
    ) {
        (self.0)(Box::new(then));
    }

    pub(crate) fn run(&self, then: impl FnOnce(&mut P, &mut TopicState) + Send + 'static) {
        self.try_run(|part, topic| {
            then(part, topic);
            Ok(())
        });
    }

    /// Returns a reply that runs `then` on the topic's task with the result that the reply receives.
    pub(crate) fn reply<T: Send + 'static>(
        &self,
        then: impl FnOnce(&mut P, &mut TopicState, Result<T, TopicError>) + Send + 'static,
    ) -> Reply<T> {
        let resume = self.clone();
        Reply::new(move |result| resume.run(|part, topic| then(part, topic, result)))
    }
}
