//! The broker on which a queue runs.

use crate::queue::types::{QueueError, QueueSpec};
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rpc::{Key, Router as _};
use std::sync::Arc;

/// Returns `None` for this broker.
pub(crate) async fn remote_owner(core: &Arc<Core>, spec: &QueueSpec) -> Result<Option<String>, QueueError> {
    Ok(Session::internal(core, spec.topic.namespace()).remote_owner(&key_of(spec)).await?)
}

pub(crate) fn key_of(spec: &QueueSpec) -> Key {
    if spec.durable { Key::Topic(spec.topic.clone()) } else { Key::Home(spec.home, spec.topic.clone()) }
}
