//! Moves ledgers from the topic record to pages, and pages to the archive. Appends never wait for an upload.
//!
//! The topic record names a node's object before its upload, and the transaction that drops that name without a link
//! schedules the object's deletion. A failed attempt therefore leaves nothing behind.

use super::context::Context;
use super::event::{Event, EventKind};
use super::history::format::encode_node;
use super::history::{LayoutChange, Link, Node};
use super::write_path::WritePath;
use geminga_common::error::Coded as _;
use geminga_common::ids::TopicId;
use geminga_common::retry::Backoff;
use geminga_offload::key::ARCHIVE_NODE;
use geminga_offload::state::Attempt;
use std::time::Duration;

const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(600));

#[derive(Default)]
pub(super) struct Archiver {
    phase: Phase,
    failures: u32,
}

#[derive(Default)]
enum Phase {
    #[default]
    Ready,
    /// This version of the ledger list has nothing to archive.
    Idle(u64),
    Recording(Box<(Attempt, Node)>),
    Uploading,
    Uploaded(Box<Link>),
}

impl Archiver {
    /// The next change of the layout. The previous one must have ended.
    pub(super) fn next(&mut self, cx: &Context, writes: &WritePath) -> Option<LayoutChange> {
        let state = &writes.record.state;
        let version = writes.record.chain_version;
        let recorded = state.list.layout().upload.as_ref();
        if let Some(pages) = state.list.plan_pages() {
            return Some(pages);
        }
        match std::mem::replace(&mut self.phase, Phase::Idle(version)) {
            Phase::Idle(checked) if checked == version => {}
            Phase::Uploading => self.phase = Phase::Uploading,
            Phase::Recording(planned) if recorded == Some(&planned.0) => {
                self.upload(cx, state.topic_id, *planned)
            }
            Phase::Uploaded(link) => {
                self.phase = Phase::Ready;
                return Some(LayoutChange::Link(*link));
            }
            Phase::Ready | Phase::Idle(_) | Phase::Recording(_) => {
                let planned = cx.deps.tier.as_ref().and_then(|tier| {
                    let node = state.list.plan_node()?;
                    tier.require(state.latest_store()?).ok()?;
                    Some((tier.plan_small(cx.topic.tenant().as_str(), cx.deps.owner_epoch)?, node))
                });
                let Some((attempt, node)) = planned else {
                    return recorded.map(|_| LayoutChange::Upload(None));
                };
                self.phase = Phase::Recording(Box::new((attempt.clone(), node)));
                return Some(LayoutChange::Upload(Some(attempt)));
            }
        }
        None
    }

    fn upload(&mut self, cx: &Context, topic: TopicId, (attempt, node): (Attempt, Node)) {
        let Some(tier) = cx.deps.tier.clone() else { return };
        let name = cx.topic.clone();
        let pause = BACKOFF.bound(self.failures);
        self.phase = Phase::Uploading;
        cx.spawn("ledger list upload", async move {
            let stored = tier.put_small(topic, ARCHIVE_NODE, &attempt, encode_node(&node)).await;
            if let Err(error) = &stored {
                tracing::warn!(code = %error.code(), topic = %name, %error, ?pause, "cannot move a ledger list to the object store; will retry");
                tokio::time::sleep(pause).await;
            }
            Event(EventKind::Archived(stored.ok().map(|object| Box::new(node.link(object)))))
        });
    }

    pub(super) fn uploaded(&mut self, link: Option<Box<Link>>) {
        self.failures = if link.is_some() { 0 } else { self.failures + 1 };
        self.phase = link.map_or(Phase::Ready, Phase::Uploaded);
    }
}
