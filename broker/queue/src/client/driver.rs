//! Connects a handle to its queue whenever it is in use, wherever the queue runs.

use super::state::Shared;
use crate::link::{decode, remote_sink};
use crate::mailbox::Mailbox;
use crate::owner::{Owners, remote_owner};
use crate::types::{QueueError, QueueSpec};
use geminga_broker_core::streams::{StreamService, frames};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The time after which a queue that must stay loaded is loaded again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn run(owners: &Arc<Owners>, spec: &QueueSpec, state: &Shared) -> Infallible {
    let demand = state.lock().demand.clone();
    loop {
        if state.lock().keeps_loaded {
            _ = tokio::time::timeout(RELOAD_INTERVAL, demand.notified()).await;
        } else {
            demand.notified().await;
        }
        let Err(error) = Box::pin(follow(owners, spec, state)).await;
        state.lock().disconnected(&error);
        if error == QueueError::Unavailable {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Closes a stream even though tokens still hold its sender.
struct CloseOnDrop(geminga_broker_core::streams::FrameSender);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

async fn follow(owners: &Arc<Owners>, spec: &QueueSpec, state: &Shared) -> Result<Infallible, QueueError> {
    let core = &owners.core;
    if let Some(owner) = remote_owner(core, spec).await? {
        let header = serde_json::to_vec(spec).expect("a declaration is serializable");
        let (sender, mut reader) =
            frames(core.tasks(), core.streams().open(&owner, StreamService::Queue, &header).await?);
        let _close = CloseOnDrop(sender.clone());
        state.lock().connected(remote_sink(sender));
        loop {
            let (notice, payload) = reader.next().await.and_then(decode).ok_or(QueueError::Unavailable)?;
            state.lock().receive(notice, payload)?;
        }
    }
    let notices = Mailbox::default();
    let sink = notices.clone();
    let attachment = owners.attach(spec, Arc::new(move |notice, payload| sink.put((notice, payload))));
    state.lock().connected(attachment.sink());
    loop {
        let (batch, mut state) = (notices.take_all().await, state.lock());
        batch.into_iter().try_for_each(|(notice, payload)| state.receive(notice, payload))?;
    }
}
