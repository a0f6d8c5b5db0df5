//! WATCH_TOPIC_LIST and WATCH_TOPIC_LIST_CLOSE. A client whose watcher is refused polls instead.

use crate::context::{Context, Updates, parse_namespace};
use crate::respond;
use crate::watchers::Kind;
use geminga_broker_catalog::TopicListWatcher;
use geminga_broker_rules::TopicError;
use geminga_common::ids::RequestId;
use geminga_common::names::{NamespaceName, TopicName};
use geminga_proto::pulsar as wire;
use geminga_proto::pulsar::base_command::Type;

/// The longest pattern of a watcher, in bytes.
pub(crate) const PATTERN_MAX: usize = 256;

/// Handles WATCH_TOPIC_LIST.
pub(crate) fn watch(cx: &Context, command: wire::CommandWatchTopicList) {
    let request = RequestId(command.request_id);
    cx.spawn_watcher(
        Kind::TopicList,
        command.watcher_id,
        |cx| start(cx, command),
        move |peer, error| respond::refusal(peer, request, error),
    );
}

fn names<'a>(topics: impl IntoIterator<Item = &'a TopicName>) -> Vec<String> {
    topics.into_iter().map(ToString::to_string).collect()
}

/// Starts the watcher and answers with the current list, which is left out if the client's hash matches.
async fn start(cx: Context, command: wire::CommandWatchTopicList) -> Result<Updates, TopicError> {
    let namespace = parse_namespace(&command.namespace)?;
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
    Ok(Box::pin(follow(cx, command.watcher_id, namespace, watcher)))
}

async fn follow(
    cx: Context,
    watcher_id: u64,
    namespace: NamespaceName,
    mut watcher: TopicListWatcher,
) -> Result<(), TopicError> {
    while let Some(update) = watcher.next().await {
        cx.session.check_listing(&namespace)?;
        let update = wire::CommandWatchTopicUpdate {
            watcher_id,
            new_topics: names(&update.created),
            deleted_topics: names(&update.deleted),
            topics_hash: watcher.hash(),
        };
        respond::command(&cx.peer, Type::WatchTopicUpdate, |c| c.watch_topic_update = Some(Box::new(update)));
        cx.peer.caught_up().await;
    }
    Ok(())
}

/// Handles WATCH_TOPIC_LIST_CLOSE. The command succeeds for an unknown watcher too.
pub(crate) fn close(cx: &Context, command: &wire::CommandWatchTopicListClose) {
    cx.peer.slots().watchers.close(Kind::TopicList, command.watcher_id);
    respond::success(&cx.peer, RequestId(command.request_id));
}
