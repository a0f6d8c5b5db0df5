//! The requests of tools that move replicas: reassignments and leader elections.
//!
//! Bookies hold the copies and the balancer chooses the leaders. So no reassignment is ever in progress, and each leader
//! is the first of its replicas, which Kafka calls the preferred one.

use super::brokers::Brokers;
use super::metadata::{partition, replica_count};
use crate::admin::cluster_admin;
use crate::context::Context;
use crate::refusal::Refusal;
use geminga_api::acls::Operation;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, BrokerId, ElectLeadersRequest,
    ElectLeadersResponse, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
};

/// The replicas that Metadata lists for a partition. A permission on the cluster covers all topics.
async fn replicas(
    cx: &Context,
    brokers: &Brokers,
    topic: &str,
    index: i32,
) -> Result<Vec<BrokerId>, Refusal> {
    let info = cx.shared.catalog.get(&cx.namespace, topic).await?;
    let mut leaders = cx.shared.catalog.topology.leaders(&cx.namespace, &[info.partition(index)?]).await;
    let described = partition(brokers, replica_count(cx, &info), index as usize, leaders.pop().flatten());
    Some(described.replica_nodes).filter(|it| !it.is_empty()).ok_or(ResponseError::LeaderNotAvailable.into())
}

pub(crate) async fn list_reassignments(
    cx: &Context,
    _: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let mut response = ListPartitionReassignmentsResponse::default();
    (response.error_code, response.error_message) = Refusal::fields(&cluster_admin(cx, Operation::Describe));
    response
}

pub(crate) async fn reassign(
    cx: &Context,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let brokers = Brokers::of(cx);
    let mut response = AlterPartitionReassignmentsResponse::default();
    response.allow_replication_factor_change = request.allow_replication_factor_change;
    (response.error_code, response.error_message) = Refusal::fields(&cluster_admin(cx, Operation::Alter));
    if response.error_code != 0 {
        return response;
    }
    for topic in request.topics {
        let mut partitions = Vec::new();
        for asked in topic.partitions {
            let current = replicas(cx, &brokers, &topic.name, asked.partition_index).await;
            let outcome = current.and_then(|current| match asked.replicas {
                None => Err(ResponseError::NoReassignmentInProgress.into()),
                Some(wanted) if wanted == current => Ok(()),
                Some(_) => Err(Refusal::new(
                    ResponseError::InvalidReplicaAssignment,
                    "replicas cannot be assigned: bookies hold the copies, and the balancer chooses the leader",
                )),
            });
            let mut result =
                ReassignablePartitionResponse::default().with_partition_index(asked.partition_index);
            (result.error_code, result.error_message) = Refusal::fields(&outcome);
            partitions.push(result);
        }
        response
            .responses
            .push(ReassignableTopicResponse::default().with_name(topic.name).with_partitions(partitions));
    }
    response
}

/// As in Kafka, a request for all partitions lists only those that needed an election.
pub(crate) async fn elect_leaders(cx: &Context, request: ElectLeadersRequest) -> ElectLeadersResponse {
    let brokers = Brokers::of(cx);
    let mut response = ElectLeadersResponse::default();
    let allowed = cluster_admin(cx, Operation::Alter).map(drop);
    if cx.version >= 1 {
        response.error_code = Refusal::fields(&allowed).0;
    }
    for topic in request.topic_partitions.unwrap_or_default() {
        let mut partitions = Vec::new();
        for index in topic.partitions {
            let outcome: Result<(), Refusal> = match allowed.clone() {
                Ok(()) => replicas(cx, &brokers, &topic.topic, index)
                    .await
                    .and(Err(ResponseError::ElectionNotNeeded.into())),
                refused => refused,
            };
            let mut result = PartitionResult::default().with_partition_id(index);
            (result.error_code, result.error_message) = Refusal::fields(&outcome);
            partitions.push(result);
        }
        let result = ReplicaElectionResult::default().with_topic(topic.topic);
        response.replica_election_results.push(result.with_partition_result(partitions));
    }
    response
}
