//! The share sessions of one connection.

use super::partitions::Partitions;
use super::response::Answer;
use crate::context::Context;
use crate::groups::state::limits::ID_BYTES_MAX;
use crate::share::queue::are_valid;
use crate::wire::messages::{CLOSING_EPOCH, ShareFetchRequest};
use geminga_api::acls::Operation;
use geminga_common::names::SubscriptionName;
use kafka_protocol::ResponseError;
use std::collections::HashMap;

/// The most sessions of one connection. A consumer has one.
pub(crate) const SESSIONS_MAX: usize = 16;

struct Session {
    /// The epoch of the next request.
    epoch: i32,
    partitions: Partitions,
}

/// By group and member id.
#[derive(Default)]
pub(crate) struct Sessions(HashMap<(String, String), Session>);

impl Sessions {
    /// Acknowledges, and acquires if the request has room for records.
    pub(crate) async fn serve(&mut self, cx: &Context, request: ShareFetchRequest) -> Answer {
        self.try_serve(cx, request).await.unwrap_or_else(Answer::refused)
    }

    async fn try_serve(
        &mut self,
        cx: &Context,
        mut request: ShareFetchRequest,
    ) -> Result<Answer, ResponseError> {
        let key = request.session_key().filter(|it| it.0.len().max(it.1.len()) <= ID_BYTES_MAX);
        let key = key.ok_or(ResponseError::InvalidRequest)?;
        let epoch = request.base.share_session_epoch;
        cx.check_group(Operation::Read, &key.0)?;
        let partitions = self.advance(cx, &key, &request)?;
        partitions.update(cx, &request);
        let settings = partitions.settings(cx).await;
        let mut answer = Answer { lock_ms: settings.lock_ms, ..Answer::default() };
        let mut acknowledgements = Vec::new();
        for topic in &mut request.base.topics {
            for asked in &mut topic.partitions {
                let partition = (topic.topic_id, asked.partition_index);
                let batches = std::mem::take(&mut asked.acknowledgement_batches);
                let error = &mut answer.partitions.entry(partition).or_default().ack_error;
                if !are_valid(&batches, request.is_renewal && settings.allows_renewal) {
                    *error = Some(ResponseError::InvalidRequest);
                } else if !batches.is_empty() {
                    match partitions.holder(cx, partition).await {
                        Ok(holder) => {
                            acknowledgements.push((partition, holder.acknowledge(batches, settings.lock_ms)))
                        }
                        Err(code) => *error = Some(code),
                    }
                }
            }
        }
        // Records are acquired while the acknowledgements are being written.
        if epoch != CLOSING_EPOCH && !request.is_renewal && request.base.max_records > 0 {
            partitions.acquire(cx, &request, &mut answer).await;
        }
        for (partition, stored) in acknowledgements {
            let error = &mut answer.partitions.entry(partition).or_default().ack_error;
            *error = stored.await.err().or(*error);
        }
        if epoch == CLOSING_EPOCH {
            self.0.remove(&key);
        }
        Ok(answer)
    }

    /// Checks the request's epoch, and returns the partitions of its session. A relay has checked the epoch itself.
    fn advance(
        &mut self,
        cx: &Context,
        key: &(String, String),
        request: &ShareFetchRequest,
    ) -> Result<&mut Partitions, ResponseError> {
        let epoch = request.base.share_session_epoch;
        let is_relayed = cx.is_relayed();
        if !is_relayed {
            request.check_epoch(self.0.get(key).map(|it| it.epoch))?;
        }
        if !self.0.contains_key(key) {
            if self.0.len() >= SESSIONS_MAX {
                return Err(ResponseError::ShareSessionLimitReached);
            }
            let name = SubscriptionName::parse(&key.0).map_err(|_| ResponseError::InvalidRequest)?;
            self.0.insert(key.clone(), Session { epoch, partitions: Partitions::new(cx, name) });
        }
        let session = self.0.get_mut(key).ok_or(ResponseError::ShareSessionNotFound)?;
        session.epoch = request.next_epoch();
        Ok(&mut session.partitions)
    }
}
