//! Routes and assignments. Any broker serves any partition, so they name the endpoints by which the client came.

use crate::client::{Client, OpenTopic};
use crate::grpc::{Output, decode};
use crate::wire::{
    Assignment, Broker, Code, Endpoints, MessageQueue, Permission, QueryAssignmentRequest,
    QueryAssignmentResponse, QueryRouteRequest, QueryRouteResponse, Status, ok,
};
use bytes::Bytes;
use prost::Message as _;

/// Bounds the response. The broker chooses partitions itself, so clients need not know all of them.
const QUEUES_MAX: u32 = 64;
const ENDPOINTS_BYTES_MAX: usize = 4096;

fn first_queue(topic: &OpenTopic, endpoints: Option<Endpoints>) -> Result<MessageQueue, Status> {
    let is_valid = endpoints
        .as_ref()
        .is_some_and(|it| !it.addresses.is_empty() && it.encoded_len() <= ENDPOINTS_BYTES_MAX);
    Code::IllegalAccessPoint.unless(is_valid, "the endpoints are missing or exceed 4096 bytes")?;
    Ok(MessageQueue {
        topic: Some(topic.resource.clone()),
        id: 0,
        permission: Permission::ReadWrite.into(),
        broker: Some(Broker { name: "geminga".to_owned(), endpoints }),
        accept_message_types: topic.settings()?.accepted_types().iter().map(|it| *it as i32).collect(),
    })
}

pub(super) async fn route(client: &Client, request: Bytes) -> Result<Output, Status> {
    let request: QueryRouteRequest = decode(request)?;
    let topic = client.topic(request.topic.as_ref())?;
    let count = topic.handle.partitions(true).await?.clamp(1, QUEUES_MAX);
    let queue = first_queue(&topic, request.endpoints)?;
    let message_queues = (0..count as i32).map(|id| MessageQueue { id, ..queue.clone() }).collect();
    Ok(Output::of(&QueryRouteResponse { status: ok(), message_queues }))
}

/// Assigns one queue, because each poll covers all partitions.
pub(super) async fn assignment(client: &Client, request: Bytes) -> Result<Output, Status> {
    let request: QueryAssignmentRequest = decode(request)?;
    let (topic, _) = client.group(request.topic.as_ref(), request.group.as_ref()).await?;
    let assignments = vec![Assignment { message_queue: Some(first_queue(&topic, request.endpoints)?) }];
    Ok(Output::of(&QueryAssignmentResponse { status: ok(), assignments }))
}
