//! The broker on which a queue runs.

use crate::types::{QueueError, QueueSpec};
use geminga_broker_cluster::ownership::Member;
use geminga_broker_core::Core;
use geminga_broker_core::session::SharedLogs;
use std::sync::Arc;

/// Returns `None` for this broker.
pub(crate) async fn remote_owner(core: &Arc<Core>, spec: &QueueSpec) -> Result<Option<Member>, QueueError> {
    if !spec.durable
        && let Some(home) = core.peers().all().iter().find(|peer| peer.process == spec.home)
    {
        return Ok((!core.streams().is_local(&home.member)).then(|| home.member.clone()));
    }
    Ok(Box::pin(SharedLogs(core).remote_owner(&spec.topic)).await?)
}
