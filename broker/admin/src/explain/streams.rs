//! What `doctor` says about AMQP streams whose policy does not apply in full.

use super::facts::finding;
use crate::human::count;
use crate::state::Rest;
use geminga_api::Finding;
use geminga_api::Severity::Warning;
use geminga_broker_amqp as amqp;
use geminga_broker_catalog::TopicRecord;
use geminga_broker_catalog::kafka_configs::RETENTION_TIME;
use std::collections::BTreeSet;

/// The most streams of a namespace that are named.
const NAMED_MAX: usize = 10;

/// It loads only the virtual hosts that may have a stream with an age.
pub(crate) async fn findings(rest: &Rest) -> Vec<Finding> {
    let has_age =
        |record: &TopicRecord| record.kafka_configs.get(RETENTION_TIME.name).is_some_and(|it| it != "-1");
    let topics = rest.namespaces.plain_topics_with(has_age);
    let mut findings = Vec::new();
    for namespace in topics.iter().map(|topic| topic.namespace()).collect::<BTreeSet<_>>() {
        let read = async {
            amqp::Policies(&rest.amqp.manage(&rest.session, namespace).await?).spared_streams().await
        };
        let text = match read.await {
            Ok(spared) if spared.is_empty() => continue,
            Ok(spared) => {
                let name = |(stream, policy): &(String, String)| format!("{stream:?} with policy {policy:?}");
                let named: Vec<_> = spared.iter().take(NAMED_MAX).map(name).collect();
                format!(
                    "Namespace {namespace} has {} whose x-max-age is longer than the max-age of a policy from an earlier \
                     release: {}. The longer age stays until the policy is set again.",
                    count(spared.len() as u64, "stream"),
                    named.join(", ")
                )
            }
            Err(error) => {
                format!("The streams of namespace {namespace} could not be checked: {}.", error.reason)
            }
        };
        findings.push(finding("stream_outlives_policy", Warning, text, None));
    }
    findings
}
