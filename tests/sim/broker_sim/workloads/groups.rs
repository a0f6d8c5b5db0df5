//! A Kafka consumer group on a state table. Its members join, leave, and commit rising offsets.
//!
//! No partition has two members, no confirmed offset is lost, and the group becomes stable.

use super::{eventually, first};
use crate::broker::Broker;
use crate::cluster::{Attempt, retry, running, topic};
use crate::sim::{Seen, check, count, counted, is_healed, note, now, one_in, pause, plan, sim};
use futures::FutureExt as _;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, GroupId, OffsetCommitRequest, OffsetFetchRequest, TopicName,
};
use std::cell::{Cell, RefCell};
use std::time::Duration;

const TOPIC: &str = "grouped";
const MEMBERS: [&str; 3] = ["member-0", "member-1", "member-2"];
const PARTITIONS: usize = 6;
const SESSION_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Default)]
struct Member {
    epoch: i32,
    assignment: Vec<TopicPartitions>,
    /// When the last successful heartbeat and commit were sent.
    heartbeat_at: Duration,
    committed_at: Duration,
}

impl Member {
    fn partitions(&self) -> Vec<i32> {
        self.assignment.iter().flat_map(|it| it.partitions.clone()).collect()
    }
}

#[derive(Default)]
struct Group {
    members: [RefCell<Member>; 3],
    last_offset: Cell<i64>,
    confirmed: RefCell<[i64; PARTITIONS]>,
}

fn group_id() -> GroupId {
    GroupId("group".into())
}

fn succeeded(code: i16) -> Attempt {
    ResponseError::try_from_code(code).map_or(Ok(()), |error| Err(format!("{error:?}").into()))
}

pub(super) async fn prepare() {
    running()[0]
        .admin
        .namespaces()
        .create_partitioned(&topic(TOPIC), PARTITIONS as u32, [].into())
        .await
        .unwrap();
}

impl Group {
    async fn heartbeat(&self, broker: &Broker, index: usize, epoch: i32) -> Attempt {
        let name = MEMBERS[index];
        let member = &self.members[index];
        let sent_at = now();
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group_id())
            .with_member_id(name.into())
            .with_member_epoch(epoch)
            .with_rebalance_timeout_ms(300_000)
            .with_subscribed_topic_names(Some(vec![TopicName(TOPIC.into())]))
            .with_topic_partitions(Some(member.borrow().assignment.clone()));
        let response = broker.kafka.heartbeat(request).await;
        if [ResponseError::UnknownMemberId.code(), ResponseError::FencedMemberEpoch.code()]
            .contains(&response.error_code)
        {
            let has_session = epoch > 0 && now() < member.take().heartbeat_at + SESSION_TIMEOUT;
            let is_forgotten = has_session && response.error_code == ResponseError::UnknownMemberId.code();
            check!(!is_forgotten || plan().has_stale_owners(), "loss: the group has forgotten {name}");
        }
        succeeded(response.error_code)?;
        let mut member = member.borrow_mut();
        member.epoch = response.member_epoch.max(0);
        member.heartbeat_at = sent_at;
        let Some(assignment) = response.assignment else { return Ok(()) };
        let before = member.partitions();
        let topics = assignment.topic_partitions.into_iter();
        member.assignment = topics
            .map(|it| TopicPartitions::default().with_topic_id(it.topic_id).with_partitions(it.partitions))
            .collect();
        note!("{name} has {:?} in epoch {}", member.partitions(), member.epoch);
        for partition in member.partitions().into_iter().filter(|it| !before.contains(it)) {
            count(Seen::Reassigned);
            let mut others = (0..MEMBERS.len()).filter(|it| *it != index).map(|it| self.members[it].borrow());
            let is_shared = others
                .any(|it| it.partitions().contains(&partition) && now() < it.heartbeat_at + SESSION_TIMEOUT);
            check!(
                !is_shared || plan().has_stale_owners(),
                "duplicate: partition {partition} has two members"
            );
        }
        Ok(())
    }

    /// Reads the offsets, and then commits. A successful commit proves that the read came from the current owner.
    async fn commit(&self, broker: &Broker, index: usize) -> Attempt {
        let name = MEMBERS[index];
        let member = &self.members[index];
        let expected = *self.confirmed.borrow();
        let sent_at = now();
        let ownership = counted(Seen::Acquired);
        let fetched = broker
            .kafka
            .offsets(OffsetFetchRequest::default().with_group_id(group_id()).with_topics(None))
            .await;
        succeeded(fetched.error_code)?;
        self.last_offset.update(|it| it + 1);
        let offset = self.last_offset.get();
        let partitions = member.borrow().partitions();
        let commit = |it: &i32| {
            OffsetCommitRequestPartition::default().with_partition_index(*it).with_committed_offset(offset)
        };
        let topic = OffsetCommitRequestTopic::default().with_name(TopicName(TOPIC.into()));
        let request = OffsetCommitRequest::default()
            .with_group_id(group_id())
            .with_member_id(name.into())
            .with_generation_id_or_member_epoch(member.borrow().epoch)
            .with_topics(vec![topic.with_partitions(partitions.iter().map(commit).collect())]);
        for partition in &broker.kafka.commit(request).await.topics[0].partitions {
            succeeded(partition.error_code)?;
            let confirmed = &mut self.confirmed.borrow_mut()[partition.partition_index as usize];
            *confirmed = offset.max(*confirmed);
        }
        note!("{name} committed {offset} for {partitions:?}");
        count(Seen::OffsetCommitted);
        member.borrow_mut().committed_at = sent_at;
        for (expected, index) in
            expected.into_iter().zip(0..).filter(|_| ownership == counted(Seen::Acquired))
        {
            let found =
                fetched.topics.iter().flat_map(|it| &it.partitions).find(|it| it.partition_index == index);
            let found = found.map_or(0, |it| it.committed_offset);
            check!(
                found >= expected,
                "loss: partition {index} has offset {found} after {expected} was confirmed"
            );
        }
        Ok(())
    }

    async fn take_part(&self, broker: &Broker, index: usize) -> Attempt {
        let member = &self.members[index];
        loop {
            let epoch = member.borrow().epoch;
            self.heartbeat(broker, index, epoch).await?;
            if !member.borrow().partitions().is_empty() {
                self.commit(broker, index).await?;
            }
            if !is_healed() && one_in(15) {
                member.take();
                self.heartbeat(broker, index, -1).await?;
            }
            pause(1500).await;
        }
    }

    fn instability(&self, since: Duration) -> Option<String> {
        let shares = self.members.each_ref().map(|it| it.borrow().partitions());
        let is_stable = (0..PARTITIONS as i32).all(|it| shares.concat().contains(&it))
            && shares.iter().all(|it| it.len() == PARTITIONS / MEMBERS.len())
            && self.members.iter().all(|it| it.borrow().committed_at > since);
        (!is_stable).then(|| format!("progress: the group is not stable, with the partitions {shares:?}"))
    }
}

pub(super) async fn run() {
    let group = &Group::default();
    let settle = async {
        sim().healed.cancelled().await;
        let healed_at = now();
        eventually(|| group.instability(healed_at)).await;
    };
    let member = |index: usize| {
        retry(MEMBERS[index], None, async move |broker| group.take_part(broker, index).await).boxed_local()
    };
    first(vec![settle.boxed_local(), member(0), member(1), member(2)]).await;
}
