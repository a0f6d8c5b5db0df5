//! WATCH_SCALABLE_TOPICS: sends a namespace's scalable topics, and then their changes.

use crate::context::{Context, Updates, parse_namespace};
use crate::peer::Peer;
use crate::respond;
use crate::watchers::Kind;
use crate::wire_error::lookup_error;
use geminga_broker_catalog::{scalable, topics_hash};
use geminga_broker_gateway::session::ScalableTopics;
use geminga_broker_rules::TopicError;
use geminga_common::names::TopicName;
use geminga_proto::pulsar as wire;
use geminga_proto::pulsar::base_command::Type;

/// The most bytes in the keys and values of a watcher's filters.
pub(crate) const FILTER_BYTES_MAX: usize = 4096;

type Update = wire::CommandWatchScalableTopicsUpdate;

pub(crate) fn watch(cx: &Context, command: wire::CommandWatchScalableTopics) {
    let watch_id = command.watch_id;
    let refuse = move |peer: &Peer, refused: &TopicError| {
        let error = Some(lookup_error(refused) as i32);
        send(peer, Update { watch_id, error, message: Some(refused.to_string()), ..Default::default() });
    };
    cx.spawn_watcher(Kind::ScalableList, watch_id, |cx| start(cx, command), refuse);
}

async fn start(cx: Context, command: wire::CommandWatchScalableTopics) -> Result<Updates, TopicError> {
    let watch_id = command.watch_id;
    let namespace = parse_namespace(&command.namespace)?;
    let bytes: usize = command.property_filters.iter().map(|it| it.key.len() + it.value.len()).sum();
    if bytes > FILTER_BYTES_MAX {
        let text = format!("the property filters have {bytes} bytes; the limit is {FILTER_BYTES_MAX}");
        return Err(TopicError::NotAllowed(text));
    }
    let filters = command.property_filters.into_iter().map(|it| (it.key, it.value)).collect();
    let mut list = ScalableTopics(&cx.session).watch_list(&namespace, filters)?;
    let topics = names(list.topics());
    if command.current_hash != Some(topics_hash(topics.iter().map(String::as_str))) {
        let snapshot = Some(wire::ScalableTopicsSnapshot { topics });
        send(&cx.peer, Update { watch_id, snapshot, ..Default::default() });
    }
    Ok(Box::pin(async move {
        loop {
            let update = list.next().await;
            cx.session.check_listing(&namespace)?;
            let diff =
                wire::ScalableTopicsDiff { added: names(&update.created), removed: names(&update.deleted) };
            send(&cx.peer, Update { watch_id, diff: Some(diff), ..Default::default() });
            cx.peer.caught_up().await;
        }
    }))
}

fn names<'a>(topics: impl IntoIterator<Item = &'a TopicName>) -> Vec<String> {
    topics.into_iter().map(scalable::name).collect()
}

fn send(peer: &Peer, update: Update) {
    respond::command(peer, Type::WatchScalableTopicsUpdate, |c| {
        c.watch_scalable_topics_update = Some(Box::new(update));
    });
}
