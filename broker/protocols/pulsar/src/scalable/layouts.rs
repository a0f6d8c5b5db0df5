//! SCALABLE_TOPIC_LOOKUP: sends a topic's layout, and again when the topic has grown.

use super::{EPOCH, parse_whole_topic, watch_partitions, with_retries};
use crate::context::{Context, Updates};
use crate::peer::Peer;
use crate::respond;
use crate::watchers::Kind;
use crate::wire_error::lookup_error;
use geminga_broker_catalog::scalable::{self, Segment};
use geminga_broker_gateway::session::ScalableTopics;
use geminga_broker_rules::TopicError;
use geminga_common::names::TopicName;
use geminga_proto::pulsar as wire;
use geminga_proto::pulsar::base_command::Type;

pub(crate) fn watch(cx: &Context, command: wire::CommandScalableTopicLookup) {
    let session_id = command.session_id;
    let refuse = move |peer: &Peer, refused: &TopicError| {
        let error = Some(lookup_error(refused) as i32);
        let message = Some(refused.to_string());
        send(peer, wire::CommandScalableTopicUpdate { session_id, error, message, ..Default::default() });
    };
    cx.spawn_watcher(Kind::Layout, session_id, |cx| start(cx, command), refuse);
}

async fn start(cx: Context, command: wire::CommandScalableTopicLookup) -> Result<Updates, TopicError> {
    let topic = parse_whole_topic(&command.topic)?;
    let is_scalable = command.topic.starts_with(scalable::PREFIX);
    if is_scalable && command.create_if_missing() {
        let topics = ScalableTopics(&cx.session);
        with_retries(|| topics.auto_create(&topic)).await?;
    }
    let mut partitions = watch_partitions(&cx, &topic, !is_scalable && command.create_if_missing()).await?;
    Ok(Box::pin(async move {
        loop {
            cx.peer.caught_up().await;
            ScalableTopics(&cx.session).check_lookup(&topic)?;
            let update = wire::CommandScalableTopicUpdate {
                session_id: command.session_id,
                dag: Some(layout(&cx, &topic, partitions.get())),
                resolved_topic_name: Some(scalable::name(&topic)),
                ..Default::default()
            };
            send(&cx.peer, update);
            partitions.changed().await;
        }
    }))
}

fn layout(cx: &Context, topic: &TopicName, partitions: u32) -> wire::ScalableTopicDag {
    let created_ms = cx.core.catalog().partitioned(topic).and_then(|record| record.created_ms);
    let describe = |segment: Segment| wire::SegmentInfoProto {
        segment_id: segment.id.into(),
        hash_start: *segment.hashes.start(),
        hash_end: *segment.hashes.end(),
        state: wire::SegmentState::Active as i32,
        created_at_epoch: EPOCH,
        created_at_ms: created_ms.unwrap_or(0),
        legacy_topic_name: Some(segment.topic.to_string()),
    };
    let segments = scalable::segments(topic, partitions, 0..).map(describe).collect();
    wire::ScalableTopicDag { epoch: EPOCH, segments }
}

fn send(peer: &Peer, update: wire::CommandScalableTopicUpdate) {
    respond::command(peer, Type::ScalableTopicUpdate, |c| c.scalable_topic_update = Some(Box::new(update)));
}
