//! ShareFetch and ShareAcknowledge. A share session belongs to its connection, and releases its records when it ends.
//!
//! | Module | Contents |
//! |---|---|
//! | `sessions` | the sessions of a connection, their epochs and their acknowledgements |
//! | `partitions` | the partitions of a session: opens their queues, and acquires records |
//! | `response` | the encoding of both responses |

mod partitions;
mod response;
mod sessions;

pub(crate) use response::Answer;
pub(crate) use sessions::{SESSIONS_MAX, Sessions};

use crate::context::Context;
use geminga_broker_core::TopicError;
use geminga_common::metadata::cluster_level::Level;
use kafka_protocol::ResponseError;

pub(crate) async fn require_level(cx: &Context) -> Result<(), ResponseError> {
    cx.shared.core.require_level(Level::EXTENDED_STATE, "a share group").await.map_err(|error| match error {
        TopicError::Precondition(_) => ResponseError::UnsupportedVersion,
        _ => ResponseError::CoordinatorLoadInProgress,
    })
}
