//! Appends the entries of one link in order, as one producer.

use crate::error::Result;
use crate::link::{Command, Outlet, Request, Response};
use crate::session::SharedLog;
use crate::types::Published;
use geminga_broker_rules::Reply;
use geminga_broker_rules::quota::Arrival;
use geminga_broker_topic::{Appended, BatchRefusal};
use geminga_common::mailbox::{Inbox, Mailbox};
use std::sync::Arc;

/// `None` ends the link.
pub(super) type Commands = (Mailbox<Option<Command>>, Inbox<Option<Command>>);

pub(super) async fn serve(
    log: &SharedLog,
    arrival: Arrival,
    partition: u32,
    keeps_unclaimed: bool,
    (commands, inbox): Commands,
    outlet: &Arc<Outlet>,
) -> Result<()> {
    let appender = Box::pin(log.unindexed_appender(arrival)).await?;
    let topic = log.topic();
    let mut batch = Vec::new();
    let mut is_indexed = false;
    loop {
        inbox.take(&mut batch).await;
        if keeps_unclaimed {
            // The last subscription may have been deleted since the previous batch.
            topic.keep_unclaimed().await?;
        }
        for command in batch.drain(..) {
            let Some((id, Request::Publish(entry))) = command else { return Ok(()) };
            let entry = entry.into_batch();
            if entry.sequence.is_some() && !std::mem::replace(&mut is_indexed, true) {
                appender.index_batches().await?;
            }
            let outlet = outlet.clone();
            let commands = commands.clone();
            let answer = move |result| match result {
                Ok(Ok(Appended { index, position, .. })) => {
                    outlet.answer(id, Ok(Response::Published(Published { partition, position, index })));
                }
                Ok(Err::<_, BatchRefusal>(refusal)) => outlet.answer(id, Err(refusal.into())),
                // The producer is closed, so no later entry is stored. The handle repeats them on a new link.
                Err(_) => commands.put(None),
            };
            // A long burst must not keep other tasks from running.
            tokio::task::consume_budget().await;
            appender.append(entry, Reply::new(answer)).await;
        }
    }
}
