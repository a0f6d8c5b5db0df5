//! The messages on the stream between a follower and its coordinator.

use crate::error::Exception;
use crate::topology::{Change, Request, Row};
use geminga_broker_catalog::reserved::Table;
use geminga_broker_gateway::table::ShardId;
use geminga_broker_rpc::{Kind, Message, Opening};
use geminga_common::names::NamespaceName;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long a follower may use its copy after it has asked for a lease. An unreachable follower delays changes by
/// at most this long.
pub(super) const LEASE: Duration = Duration::from_secs(4);

pub(super) fn shard_of(namespace: &NamespaceName) -> ShardId {
    ShardId { namespace: namespace.clone(), table: Table::AmqpTopology, index: 0 }
}

/// The header of a stream.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) namespace: NamespaceName,
    pub(super) process: u64,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum ToCoordinator {
    Request(Request),
    /// The follower has this version.
    Applied(u64),
    Renew,
}

/// Versions count from 1 at each load of the shard.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum ToFollower {
    Snapshot(u64, Vec<Row>),
    Changes(u64, Vec<Change>),
    /// Every follower with a lease has all changes sent so far.
    Settled,
    Lease,
    /// Answers the oldest unanswered request.
    Answer(Result<(), Exception>),
}

impl Opening for Hello {
    const KIND: Kind = Kind::AmqpTopology;
    type Command = ToCoordinator;
    type Notice = ToFollower;
}

impl Message for ToCoordinator {}

impl Message for ToFollower {}
