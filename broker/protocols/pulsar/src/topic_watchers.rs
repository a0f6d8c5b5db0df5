//! WATCH_TOPIC_LIST and WATCH_TOPIC_LIST_CLOSE. A client whose watcher is refused polls instead.

use crate::context::Context;
use crate::outbox::UNREAD_MAX;
use crate::respond;
use futures::future::OptionFuture;
use geminga_broker_catalog::TopicListWatcher;
use geminga_broker_rules::TopicError;
use geminga_common::ids::RequestId;
use geminga_common::names::{NamespaceName, TopicName};
use geminga_proto::pulsar as wire;
use geminga_proto::pulsar::base_command::Type;
use tokio_util::sync::CancellationToken;

/// The longest pattern of a watcher, in bytes.
pub(crate) const PATTERN_MAX: usize = 256;
/// The most watchers on one connection.
pub(crate) const WATCHERS_MAX: usize = 100;

/// Handles WATCH_TOPIC_LIST. A request with the id of a running watcher replaces that watcher.
pub(crate) fn watch(cx: &Context, command: wire::CommandWatchTopicList) {
    let id = command.watcher_id;
    let request = RequestId(command.request_id);
    let stop = match register(cx, id) {
        Ok(stop) => stop,
        Err(error) => return respond::refusal(&cx.peer, request, &error),
    };
    let open_request = cx.peer.begin_request();
    cx.spawn(format!("topic watcher {id} of {}", cx.peer.address), |cx| async move {
        let _frees_the_slot = stop.drop_guard_ref();
        let started = start(&cx, &command).await;
        drop(open_request);
        match started {
            Ok((namespace, watcher)) => {
                stop.run_until_cancelled(follow(&cx, id, &namespace, watcher)).await;
            }
            Err(error) => respond::refusal(&cx.peer, request, &error),
        }
    });
}

fn register(cx: &Context, id: u64) -> Result<CancellationToken, TopicError> {
    let watchers = &mut cx.peer.slots().watchers;
    watchers.remove(&id).inspect(CancellationToken::cancel);
    watchers.retain(|_, stop| !stop.is_cancelled());
    if watchers.len() >= WATCHERS_MAX {
        return Err(TopicError::NotAllowed(format!(
            "a connection may have {WATCHERS_MAX} topic list watchers"
        )));
    }
    Ok(watchers.entry(id).or_insert(cx.peer.closing().child_token()).clone())
}

fn names<'a>(topics: impl IntoIterator<Item = &'a TopicName>) -> Vec<String> {
    topics.into_iter().map(ToString::to_string).collect()
}

/// Starts the watcher and answers with the current list, which is left out if the client's hash matches.
async fn start(
    cx: &Context,
    command: &wire::CommandWatchTopicList,
) -> Result<(NamespaceName, TopicListWatcher), TopicError> {
    let namespace = NamespaceName::parse(&command.namespace)
        .map_err(|error| TopicError::InvalidName(error.to_string()))?;
    let length = command.topics_pattern.len();
    if length > PATTERN_MAX {
        let text = format!("the topic pattern has {length} bytes; the limit is {PATTERN_MAX}");
        return Err(TopicError::NotAllowed(text));
    }
    let watcher = cx.session.watch_topics(&namespace, command.topics_pattern.clone()).await?;
    let topics_hash = watcher.hash();
    let is_known = command.topics_hash.as_ref() == Some(&topics_hash);
    let success = wire::CommandWatchTopicListSuccess {
        request_id: command.request_id,
        watcher_id: command.watcher_id,
        topic: if is_known { Vec::new() } else { names(watcher.topics()) },
        topics_hash,
    };
    respond::command(&cx.peer, Type::WatchTopicListSuccess, |c| {
        c.watch_topic_list_success = Some(Box::new(success));
    });
    Ok((namespace, watcher))
}

async fn follow(cx: &Context, watcher_id: u64, namespace: &NamespaceName, mut watcher: TopicListWatcher) {
    while let Some(update) = watcher.next().await {
        // As with a producer or consumer, a revoked grant ends the connection.
        if cx.session.check_listing(namespace).is_err() {
            return cx.peer.close();
        }
        let update = wire::CommandWatchTopicUpdate {
            watcher_id,
            new_topics: names(&update.created),
            deleted_topics: names(&update.deleted),
            topics_hash: watcher.hash(),
        };
        respond::command(&cx.peer, Type::WatchTopicUpdate, |c| c.watch_topic_update = Some(Box::new(update)));
        OptionFuture::from(cx.peer.outbox.wait_if_above(UNREAD_MAX)).await;
    }
}

/// Handles WATCH_TOPIC_LIST_CLOSE. The command succeeds for an unknown watcher too.
pub(crate) fn close(cx: &Context, command: &wire::CommandWatchTopicListClose) {
    cx.peer.slots().watchers.remove(&command.watcher_id).inspect(CancellationToken::cancel);
    respond::success(&cx.peer, RequestId(command.request_id));
}
