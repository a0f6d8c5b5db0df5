//! A callback for the result of a request to a topic.

use crate::error::TopicError;
use tokio::sync::oneshot;

/// A callback that is called exactly once: with [`TopicError::NotReady`] if it is dropped without a result.
///
/// It usually runs on the topic's task, so it must not block.
pub struct Reply<T>(Option<Box<dyn FnOnce(Result<T, TopicError>) + Send>>);

impl<T: Send + 'static> Reply<T> {
    /// Creates a reply that passes the request's result to `callback`.
    pub fn new(callback: impl FnOnce(Result<T, TopicError>) + Send + 'static) -> Self {
        Self(Some(Box::new(callback)))
    }

    /// Returns a reply and a future of its result.
    pub fn channel() -> (Self, impl Future<Output = Result<T, TopicError>> + Send + use<T>) {
        let (send, receive) = oneshot::channel();
        let result = async { receive.await.unwrap_or(Err(TopicError::NotReady)) };
        (Self::new(move |result| drop(send.send(result))), result)
    }
}

impl<T> Reply<T> {
    /// Passes the request's result to the callback.
    pub fn send(mut self, result: Result<T, TopicError>) {
        if let Some(callback) = self.0.take() {
            callback(result);
        }
    }
}

impl<T> Drop for Reply<T> {
    fn drop(&mut self) {
        if let Some(callback) = self.0.take() {
            callback(Err(TopicError::NotReady));
        }
    }
}
