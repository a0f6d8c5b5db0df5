//! SCALABLE_TOPIC_SUBSCRIBE and SCALABLE_TOPIC_UNSUBSCRIBE: a consumer joins or leaves its group.
//!
//! An assignment only tells the client which partitions to read. A stream consumer subscribes to each as Exclusive,
//! so two consumers never have one partition at the same time, even if an assignment is out of date.

use super::{EPOCH, WAIT_MAX, parse_whole_topic, watch_partitions};
use crate::context::{Context, Updates, parse_enum};
use crate::groups::{Join, Member, Share};
use crate::peer::Peer;
use crate::respond;
use crate::watchers::Kind;
use crate::wire_error::lookup_error;
use geminga_broker_catalog::PartitionCount;
use geminga_broker_catalog::scalable::{self, Segment};
use geminga_broker_gateway::session::ScalableTopics;
use geminga_broker_rules::TopicError;
use geminga_common::ids::RequestId;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::{SubscriptionName, TopicName};
use geminga_proto::pulsar as wire;
use geminga_proto::pulsar::base_command::Type;
use std::sync::{Arc, Weak};

type Response = wire::CommandScalableTopicSubscribeResponse;

pub(crate) fn join(cx: &Context, command: wire::CommandScalableTopicSubscribe) {
    let request_id = command.request_id;
    let refuse = move |peer: &Peer, refused: &TopicError| {
        let error = Some(lookup_error(refused) as i32);
        answer(peer, Response { request_id, error, message: Some(refused.to_string()), assignment: None });
    };
    cx.spawn_watcher(Kind::Assignment, command.consumer_id, |cx| start(cx, command), refuse);
}

async fn start(cx: Context, command: wire::CommandScalableTopicSubscribe) -> Result<Updates, TopicError> {
    let topic = parse_whole_topic(&command.topic)?;
    let subscription = SubscriptionName::parse(&command.subscription)
        .map_err(|error| TopicError::NotAllowed(error.to_string()))?;
    let kind = parse_enum(command.consumer_type, "consumer type")?;
    let join = Join::new(&topic, &subscription, kind, &command.consumer_name)?;
    ScalableTopics(&cx.session).check_member(&topic, &subscription)?;
    cx.core.require_level(Level::PULSAR_GROUPS, "a stream consumer or checkpoint group").await?;
    // As with SUBSCRIBE, an ordinary topic may be created by its first use.
    let partitions = watch_partitions(&cx, &topic, !command.topic.starts_with(scalable::PREFIX)).await?;

    let member = Arc::new(Member::join(cx.session.clone(), join));
    cx.peer.slots().members.insert(command.consumer_id, Arc::downgrade(&member));
    let consumer = Consumer { cx, id: command.consumer_id, topic, subscription, member };
    let first = tokio::time::timeout(WAIT_MAX, consumer.member.next_share(None)).await;
    let share = first.map_err(|_| TopicError::NotReady)??;
    let assignment = Some(consumer.assignment(share, partitions.get()));
    answer(&consumer.cx.peer, Response { request_id: command.request_id, assignment, ..Default::default() });
    Ok(Box::pin(consumer.follow(share, partitions)))
}

/// A client's consumer in its group.
struct Consumer {
    cx: Context,
    id: u64,
    topic: TopicName,
    subscription: SubscriptionName,
    member: Arc<Member>,
}

impl Consumer {
    fn assignment(&self, share: Share, partitions: u32) -> wire::ScalableConsumerAssignment {
        let describe = |segment: Segment| wire::ScalableAssignedSegment {
            segment_id: segment.id.into(),
            hash_start: *segment.hashes.start(),
            hash_end: *segment.hashes.end(),
            segment_topic: segment.topic.to_string(),
        };
        let segments = scalable::segments(&self.topic, partitions, share.partitions());
        wire::ScalableConsumerAssignment { layout_epoch: EPOCH, segments: segments.map(describe).collect() }
    }

    async fn follow(self, mut share: Share, mut partitions: PartitionCount) -> Result<(), TopicError> {
        let Context { session, peer, .. } = &self.cx;
        let may_stay = || ScalableTopics(session).check_member(&self.topic, &self.subscription);
        loop {
            tokio::select! {
                next = self.member.next_share(Some(share)) => share = next?,
                () = partitions.changed() => {}
                refusal = session.revoked(may_stay) => return Err(refusal),
            }
            let assignment = self.assignment(share, partitions.get());
            let update = wire::CommandScalableTopicAssignmentUpdate { consumer_id: self.id, assignment };
            respond::command(peer, Type::ScalableTopicAssignmentUpdate, |c| {
                c.scalable_topic_assignment_update = Some(Box::new(update));
            });
            peer.caught_up().await;
        }
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        let members = &mut self.cx.peer.slots().members;
        // The client may have joined again under the same id.
        if members.get(&self.id).is_some_and(|listed| listed.as_ptr() == Arc::as_ptr(&self.member)) {
            members.remove(&self.id);
        }
    }
}

/// The command succeeds for an unknown consumer too.
pub(crate) fn leave(cx: &Context, command: wire::CommandScalableTopicUnsubscribe) {
    let member = cx.peer.slots().members.get(&command.consumer_id).and_then(Weak::upgrade);
    cx.peer.slots().watchers.close(Kind::Assignment, command.consumer_id);
    cx.spawn_counted("leave group", |cx| async move {
        let result = match member {
            Some(member) => member.leave().await,
            None => Ok(()),
        };
        respond::outcome(&cx.peer, RequestId(command.request_id), &result);
    });
}

fn answer(peer: &Peer, response: Response) {
    respond::command(peer, Type::ScalableTopicSubscribeResponse, |c| {
        c.scalable_topic_subscribe_response = Some(Box::new(response));
    });
}
