//! Appends the entries of one link in order, as one producer.

use crate::error::Result;
use crate::link::{Command, Outlet, Request, Response};
use crate::types::Published;
use geminga_broker_core::mailbox::{Inbox, Mailbox};
use geminga_broker_core::session::{Appender, SharedLog};
use geminga_broker_core::topic::{Appended, BatchRefusal};
use geminga_broker_core::{Core, Reply};
use std::sync::Arc;

/// `None` ends the link.
pub(super) type Commands = (Mailbox<Option<Command>>, Inbox<Option<Command>>);

pub(super) async fn serve(
    core: &Core,
    log: &SharedLog,
    (partition, keeps_unclaimed): (u32, bool),
    (commands, inbox): Commands,
    outlet: &Arc<Outlet>,
) -> Result<()> {
    let (appender, topic) = (Box::pin(log.unindexed_appender()).await?, log.leased());
    let (mut batch, mut is_indexed, mut is_first) = (Vec::new(), false, true);
    loop {
        inbox.take(&mut batch).await;
        if keeps_unclaimed {
            // The last subscription may have been deleted since the previous batch.
            let (reply, kept) = Reply::channel();
            topic.keep_unclaimed(reply);
            kept.await?;
        }
        for command in batch.drain(..) {
            let Some((id, Request::Publish(entry))) = command else { return Ok(()) };
            let entry = entry.into_batch();
            if entry.sequence.is_some() && !std::mem::replace(&mut is_indexed, true) {
                appender.index_batches().await?;
            }
            let (outlet, commands) = (outlet.clone(), commands.clone());
            let answer = move |result| match result {
                Ok(Ok(Appended { index, position, .. })) => {
                    outlet.answer(id, Ok(Response::Published(Published { partition, position, index })));
                }
                Ok(Err::<_, BatchRefusal>(refusal)) => outlet.answer(id, Err(refusal.into())),
                // The producer is closed, so no later entry is stored. The handle repeats them on a new link.
                Err(_) => commands.put(None),
            };
            if std::mem::take(&mut is_first) {
                // A client with a new connection for each publish is slowed only by a late answer.
                let (reply, stored) = Reply::channel();
                appender.append(entry, reply).await;
                let result = stored.await;
                obey_rate(core, &appender).await;
                answer(result);
            } else {
                obey_rate(core, &appender).await;
                appender.append(entry, Reply::new(answer)).await;
            }
        }
    }
}

async fn obey_rate(core: &Core, appender: &Appender) {
    // Yields during a long burst, so that the topic can report an exceeded rate.
    tokio::task::consume_budget().await;
    while let Some(until) = appender.take_pause() {
        tokio::time::sleep(until.saturating_sub(core.clock().mono())).await;
    }
}
