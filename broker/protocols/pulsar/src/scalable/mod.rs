//! The commands of Pulsar's v5 API. A topic's partitions are its segments, which clients use with the usual commands.
//!
//! | Module | Contents |
//! |---|---|
//! | `layouts` | the segments of a topic |
//! | `assignments` | the segments of one stream or checkpoint consumer |
//! | `lists` | the scalable topics of a namespace |
//! | `coordinators` | the addresses of the transaction coordinators |

pub(crate) mod assignments;
pub(crate) mod coordinators;
pub(crate) mod layouts;
pub(crate) mod lists;

use crate::context::{Context, parse_any_topic};
use geminga_broker_catalog::PartitionCount;
use geminga_broker_gateway::session::ScalableTopics;
use geminga_broker_rules::TopicError;
use geminga_common::error::Code;
use geminga_common::names::TopicName;
use std::time::Duration;
use tokio::time::Instant;

/// The epoch of every layout. Clients ignore a lower one, and a new topic of the same name may have fewer partitions.
const EPOCH: u64 = 0;
/// How long a request waits for the metadata store or a coordinator. Clients wait for 30 s.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// Clients close a connection on which a frame is larger.
const LAYOUT_BYTES_MAX: usize = 5 << 20;
/// The size of a segment in a layout, without the name of its topic.
const SEGMENT_BYTES_MAX: usize = 50;

/// Parses the name of a persistent or scalable topic.
fn parse_whole_topic(text: &str) -> Result<TopicName, TopicError> {
    let topic = parse_any_topic(text)?;
    if !topic.is_persistent() || topic.partition_index().is_some() {
        let text = format!("the v5 API cannot use {topic}. Name a persistent topic, without a partition");
        return Err(TopicError::InvalidName(text));
    }
    Ok(topic)
}

/// Repeats `attempt` after errors that pass, because clients do not.
async fn with_retries<T, F: Future<Output = Result<T, TopicError>>>(
    attempt: impl FnMut() -> F,
) -> Result<T, TopicError> {
    let deadline = Instant::now() + WAIT_MAX;
    let is_retried = |error: &TopicError| {
        let passes = matches!(
            error,
            TopicError::NotReady
                | TopicError::Metadata(Code::SERVICE_NOT_READY | Code::METADATA_UNAVAILABLE, _)
        );
        passes && Instant::now() < deadline
    };
    geminga_broker_rpc::retry(is_retried, attempt).await
}

async fn watch_partitions(
    cx: &Context,
    topic: &TopicName,
    may_create: bool,
) -> Result<PartitionCount, TopicError> {
    let topics = ScalableTopics(&cx.session);
    let partitions = with_retries(|| topics.watch_partitions(topic, may_create)).await?;
    let fitting = LAYOUT_BYTES_MAX / (topic.to_string().len() + SEGMENT_BYTES_MAX);
    if partitions.get() as usize > fitting {
        let text = format!("with a name of this length, the v5 API can use at most {fitting} partitions");
        return Err(TopicError::NotAllowed(text));
    }
    Ok(partitions)
}
