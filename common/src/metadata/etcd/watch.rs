//! An etcd watch that survives reconnects, leader changes and compactions.
//!
//! It resumes after the last delivered revision, so no event is repeated or skipped while etcd still has the
//! history. If the history was compacted or a response is unusable, it reads the newest revision, sends
//! [`WatchEvent::Resync`] and continues from there. The receiver's next listing is then at least that new.
//!
//! The resume point comes from the events and never from a response header, which may be ahead of undelivered
//! events.

use super::super::watches::Watch;
use super::super::{Revision, WatchEvent};
use super::call::Calls;
use super::failure::OUT_OF_RANGE;
use super::record;
use crate::retry::Backoff;
use etcd_client::{Client, EventType, WatchOptions, WatchResponse};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Backoff before a broken watch is reopened.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// Maximum response size. A watch that catches up receives many events at once.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Why one stream of events ended.
enum End {
    /// The caller dropped the channel that receives the watch's events.
    Closed,
    /// The stream failed; resume after the last event.
    Broken,
    /// Events were lost; send `Resync` and resume at the newest revision.
    Gap,
}

/// Delivers the changes under the watch's prefix after revision `from`, until the receiver is dropped or
/// `stop` is cancelled.
pub(super) async fn run(calls: Calls, sender: Watch, from: Revision, stop: CancellationToken) {
    let mut last = from;
    let mut retries = BACKOFF.start();
    let mut resync = calls.members.resync.subscribe();
    loop {
        let before = last;
        let route = calls.members.route();
        let end = tokio::select! {
            () = stop.cancelled() => return,
            () = sender.closed() => return,
            // Reopen the watch after a failover, because a frozen member keeps the stream open and sends
            // nothing.
            () = calls.members.moved_from(route) => continue,
            Ok(()) = resync.changed() => End::Gap,
            end = follow(&calls.members.member(route).client, &sender, &mut last) => end,
        };
        match end {
            End::Closed => return,
            End::Broken => {
                // Make a read before reopening the watch: a read replaces a stale auth token and finds a
                // healthy etcd member, and opening a watch does neither.
                let read = stop.run_until_cancelled(calls.revision()).await;
                tracing::debug!(prefix = sender.prefix(), %last, ?read, "etcd watch broke; resuming");
            }
            End::Gap => match calls.revision().await {
                Ok(now) => {
                    last = now;
                    if !sender.notify(&[WatchEvent::Resync]) {
                        return;
                    }
                }
                Err(error) => {
                    tracing::debug!(prefix = sender.prefix(), %error, "watch cannot resync yet");
                    resync.mark_changed();
                }
            },
        }
        if last > before {
            retries.reset();
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = sender.closed() => return,
            () = tokio::time::sleep(retries.next_delay()) => {}
        }
    }
}

async fn follow(client: &Client, sender: &Watch, last: &mut Revision) -> End {
    // Start one revision early. Some releases of etcd, such as 3.4.23, accept a watch at the compacted revision but
    // skip its deletions.
    let options = WatchOptions::new().with_start_revision(last.0.max(1) as i64);
    let (key, options) = match sender.prefix() {
        "" => ("\0", options.with_from_key()),
        prefix => (prefix, options.with_prefix()),
    };
    let mut watcher = client.watch_client().max_decoding_message_size(RESPONSE_BYTES_MAX);
    let mut stream = match watcher.watch(key, Some(options)).await {
        Ok(stream) => stream,
        Err(error) => return broken(&error),
    };
    loop {
        match stream.message().await {
            Ok(Some(response)) if response.compact_revision() > 0 => return End::Gap,
            // etcd may cancel a watch, for example because its token has expired.
            Ok(Some(response)) if response.canceled() => return End::Broken,
            Ok(Some(response)) => {
                let Some(mut events) = events(&response) else { return End::Gap };
                events.retain(|event| event.revision() > Some(*last));
                if !sender.notify(&events) {
                    return End::Closed;
                }
                *last = events.iter().filter_map(WatchEvent::revision).fold(*last, Revision::max);
            }
            Ok(None) => return End::Broken,
            Err(error) => return broken(&error),
        }
    }
}

fn broken(error: &etcd_client::Error) -> End {
    match error {
        // Treat an oversized response as lost events: resuming at the same revision would fail again.
        etcd_client::Error::GRpcStatus(status) if status.code() as i32 == OUT_OF_RANGE => End::Gap,
        _ => End::Broken,
    }
}

/// Converts the events of a response. Returns `None` if any of them is malformed.
fn events(response: &WatchResponse) -> Option<Vec<WatchEvent>> {
    let convert = |event: &etcd_client::Event| {
        let record = record(event.kv()?).ok()?;
        Some(match event.event_type() {
            EventType::Put => WatchEvent::Put(record),
            EventType::Delete => WatchEvent::Deleted(record.key, record.mod_revision),
        })
    };
    response.events().iter().map(convert).collect()
}
