//! Limits how often one consumer may subscribe to a topic. As in Pulsar, a consumer is identified by its
//! host, name and id, and all counts start again with each period.

use crate::request::ConsumerSpec;
use geminga_broker_catalog::SubscribeRate;
use geminga_broker_rules::TopicError;
use geminga_common::clock::Mono;
use geminga_common::error::Code;
use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::time::Duration;

/// The most consumers that are counted in one period. Further ones are not limited.
const CONSUMERS_MAX: usize = 65_536;

/// The subscribe requests of one topic in the current period.
#[derive(Default)]
pub(super) struct SubscribeCounts {
    period_start: Mono,
    /// Requests by the hash of the consumer's identity, because a client chooses the length of its name.
    requests: HashMap<u64, i32>,
}

impl SubscribeCounts {
    /// Counts a request, or refuses it if its consumer has reached the limit.
    pub(super) fn admit(
        &mut self,
        rate: SubscribeRate,
        spec: &ConsumerSpec,
        now: Mono,
    ) -> Result<(), TopicError> {
        let max = rate.per_consumer;
        let seconds = rate.period_seconds.max(1).unsigned_abs();
        if self.requests.is_empty() || now >= self.period_start + Duration::from_secs(seconds.into()) {
            *self = Self { period_start: now, requests: HashMap::new() };
        }
        let address = spec.client.address();
        let host = address.rsplit_once(':').map_or(address, |(host, _port)| host);
        let consumer = self.requests.hasher().hash_one((host, &spec.name, spec.id));
        if self.requests.len() >= CONSUMERS_MAX && !self.requests.contains_key(&consumer) {
            return Ok(());
        }
        let requests = self.requests.entry(consumer).or_default();
        if *requests >= max {
            return Err(TopicError::NotAllowed(format!(
                "{}: Subscribe limited by subscribe rate limit per consumer: {max} in {seconds} s. Retry later.",
                Code::SUBSCRIBE_RATE_EXCEEDED
            )));
        }
        *requests += 1;
        Ok(())
    }
}
