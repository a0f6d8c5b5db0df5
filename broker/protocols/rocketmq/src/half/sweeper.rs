//! Rolls back the transactions of a deleted topic, so that a new topic of its name does not get their messages.

use super::requests::{Operation, Request, Response};
use super::router::HalfMessages;
use crate::names;
use crate::wire::{Code, Status};
use futures::future::{BoxFuture, try_join_all};
use geminga_broker_catalog::reserved::HALF_MESSAGE_TOPIC;
use geminga_broker_catalog::{Deleted, NamespaceError, Sweep, Sweeper};
use geminga_common::names::TopicName;
use std::sync::Arc;

pub(crate) struct HalfSweeper(pub(crate) Arc<HalfMessages>);

fn failed(topic: &TopicName, error: &Status) -> NamespaceError {
    NamespaceError::Sweep(format!("the half messages of {topic}: {}", error.message))
}

impl HalfSweeper {
    async fn call(
        &self,
        operation: Operation,
        topic: &TopicName,
        id: u64,
    ) -> Result<Response, NamespaceError> {
        match self.0.call(topic.namespace(), Request::new(operation, topic.local(), id)).await {
            Err(error) if error.code() == Code::InvalidTransactionId => Ok(Response::default()),
            result => result.map_err(|error| failed(topic, &error)),
        }
    }
}

impl Sweeper for HalfSweeper {
    fn free<'a>(&'a self, sweep: &'a Sweep<'a>) -> BoxFuture<'a, Result<(), NamespaceError>> {
        Box::pin(async move {
            let Deleted::Topic(topic) = sweep.deleted else { return Ok(()) };
            let half_topic = names::in_namespace(topic.namespace(), HALF_MESSAGE_TOPIC)
                .map_err(|it| failed(topic, &it))?;
            while topic.is_persistent() && sweep.namespaces.topic_stored(&half_topic).await? {
                let open = self.call(Operation::ListOpen, topic, 0).await?.due;
                if open.is_empty() {
                    break;
                }
                sweep.check().await?;
                try_join_all(open.into_iter().map(|it| self.call(Operation::Discard, topic, it.id))).await?;
            }
            Ok(())
        })
    }
}
