//! The brokers that a client can reach: DescribeCluster and FindCoordinator.

use crate::acl_operations;
use crate::context::Context;
use crate::listeners::Entrance;
use crate::nodes::Node;
use crate::refusal::Refusal;
use geminga_api::acls::Operation;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{
    BrokerId, DescribeClusterRequest, DescribeClusterResponse, FindCoordinatorRequest,
    FindCoordinatorResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;

pub(super) const NO_BROKER: BrokerId = BrokerId(-1);
const BROKER_ENDPOINTS: i8 = 1;
const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;

pub(super) struct Broker {
    pub(super) id: BrokerId,
    pub(super) host: StrBytes,
    pub(super) port: i32,
    /// `None` if it stands for all brokers.
    node: Option<Arc<Node>>,
    is_running: bool,
}

/// The brokers that have the listener by which the client came. Those that have just failed
/// come last, and are never a leader, a coordinator or the controller.
pub(super) struct Brokers(pub(super) Vec<Broker>);

impl Brokers {
    pub(super) fn of(cx: &Context) -> Self {
        if let Some(listener) = cx.relay() {
            let host = listener.advertised.host.clone().into();
            let port = listener.advertised.port.into();
            return Self(vec![Broker {
                id: BrokerId(cx.node_id()),
                host,
                port,
                node: None,
                is_running: true,
            }]);
        }
        let reachable = |(node, is_running): (Arc<Node>, bool)| {
            let endpoint = match &cx.entrance {
                Entrance::Named(listener) => node.listeners.get(&listener.name).cloned()?,
                Entrance::Tls => node.endpoints.tls.clone()?,
                Entrance::Plain | Entrance::Relayed(_) => node.endpoints.plain.clone()?,
            };
            Some(Broker {
                id: BrokerId(node.id),
                host: endpoint.host.into(),
                port: endpoint.port.into(),
                node: Some(node),
                is_running,
            })
        };
        let running = cx.ports.nodes.all();
        let failed = cx.ports.nodes.recently_failed(&running).into_iter().map(|node| (node, false));
        Self(running.into_iter().map(|node| (node, true)).chain(failed).filter_map(reachable).collect())
    }

    pub(super) fn find(&self, member_id: &str) -> Option<&Broker> {
        self.0
            .iter()
            .find(|broker| broker.is_running && broker.node.as_ref().is_none_or(|it| it.broker == member_id))
    }

    /// Every broker serves admin requests, but clients expect all brokers to name the same controller.
    pub(super) fn controller(&self) -> BrokerId {
        self.0.first().map_or(NO_BROKER, |broker| broker.id)
    }
}

pub(super) fn cluster_id(cx: &Context) -> StrBytes {
    cx.shared.core.config().replication_name().to_owned().into()
}

pub(crate) async fn describe_cluster(
    cx: &Context,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    let mut response = DescribeClusterResponse::default().with_error_message(None);
    if request.endpoint_type != BROKER_ENDPOINTS {
        return response.with_error_code(ResponseError::MismatchedEndpointType.code());
    }
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = acl_operations::on_cluster(cx);
    }
    let brokers = Brokers::of(cx);
    let describe = |it: Broker| {
        DescribeClusterBroker::default().with_broker_id(it.id).with_host(it.host).with_port(it.port)
    };
    response
        .with_cluster_id(cluster_id(cx))
        .with_controller_id(brokers.controller())
        .with_brokers(brokers.0.into_iter().filter(|it| it.is_running).map(describe).collect())
}

pub(crate) async fn find_coordinator(
    cx: &Context,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let brokers = Brokers::of(cx);
    let mut response = FindCoordinatorResponse::default();
    if cx.version < 4 {
        let found = describe_coordinator(coordinator(cx, &brokers, request.key_type, &request.key).await);
        response.error_code = found.error_code;
        response.error_message = found.error_message;
        return response.with_node_id(found.node_id).with_host(found.host).with_port(found.port);
    }
    for key in request.coordinator_keys {
        let found = describe_coordinator(coordinator(cx, &brokers, request.key_type, &key).await);
        response.coordinators.push(found.with_key(key));
    }
    response
}

fn describe_coordinator(found: Result<&Broker, Refusal>) -> Coordinator {
    let mut answer = Coordinator::default();
    (answer.error_code, answer.error_message) = Refusal::fields(&found);
    match found {
        Ok(broker) => answer.with_node_id(broker.id).with_host(broker.host.clone()).with_port(broker.port),
        Err(_) => answer.with_node_id(NO_BROKER).with_port(-1),
    }
}

async fn coordinator<'a>(
    cx: &Context,
    brokers: &'a Brokers,
    key_type: i8,
    key: &str,
) -> Result<&'a Broker, Refusal> {
    let member = match key_type {
        GROUP_KEY => {
            cx.check_group(Operation::Describe, key)?;
            cx.shared.groups.coordinator(&cx.namespace, key).await
        }
        TRANSACTION_KEY => {
            cx.check_transactional_id(Operation::Describe, key)?;
            cx.shared.transactions.coordinator(&cx.namespace, key).await
        }
        _ => return Err(Refusal::new(ResponseError::InvalidRequest, "unsupported coordinator type")),
    };
    let unavailable = |reason: String| Refusal::new(ResponseError::CoordinatorNotAvailable, reason);
    let id = member.map_err(|error| unavailable(error.to_string()))?.id;
    brokers.find(&id).ok_or_else(|| unavailable(format!("broker {id} has no such Kafka port")))
}
