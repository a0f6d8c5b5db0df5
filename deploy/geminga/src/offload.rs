//! `geminga admin offload`: starts a manual offload over REST and reports its progress.

use crate::cli::OffloadArgs;
use crate::failure;
use crate::rest_client::RestClient;
use anyhow::Context as _;
use geminga_common::error::Code;
use geminga_common::names::TopicName;
use geminga_proto::admin::{
    ErrorBody, InternalStats, LedgerStats, MessageId, OffloadProgress, OperationState,
    PartitionedTopicMetadata,
};
use reqwest::{Method, StatusCode};
use std::io::Write as _;
use std::time::Duration;

/// Interval between requests for the offload's status while the command waits for it to end.
const PAUSE: Duration = Duration::from_millis(500);

/// Runs `geminga admin offload` for a topic, or for each of its partitions.
pub(crate) async fn main(args: OffloadArgs) -> anyhow::Result<()> {
    if !args.topic.is_persistent() {
        let text = format_args!("{}: a non-persistent topic has nothing to offload", args.topic);
        return Err(failure::coded(Code::UNSUPPORTED, text));
    }
    let broker = Broker(RestClient::new(&args.http, &args.credentials)?);
    let topics = broker.partitions(&args.topic).await?;
    if !args.status {
        for topic in &topics {
            broker.offload(topic, args.keep.bytes()).await?;
        }
    }
    for topic in &topics {
        let progress = if args.wait { broker.wait(topic).await? } else { broker.status(topic).await? };
        writeln!(std::io::stdout(), "{topic}: {}", describe(&progress))?;
    }
    Ok(())
}

/// Formats an offload's status as one line for the terminal.
fn describe(progress: &OffloadProgress) -> String {
    let state = match progress.status {
        OperationState::NotRun => {
            return "no offload was requested since the topic was loaded".to_owned();
        }
        OperationState::Running => "running",
        OperationState::Success => "done",
        OperationState::Error => "failed",
    };
    let detail = match (progress.status, &progress.wait_reason) {
        (OperationState::Error, _) => format!("; {}", progress.last_error),
        (OperationState::Running, Some(reason)) => format!("; waiting: {reason}"),
        (OperationState::Success, _) if progress.ledgers == 0 => {
            "; the current ledger is offloaded only after it closes, for example on an unload".to_owned()
        }
        _ => String::new(),
    };
    let OffloadProgress { ledgers, offloaded_ledgers, .. } = progress;
    let (done, all) = (progress.offloaded_bytes as f64 / 1e6, progress.bytes as f64 / 1e6);
    format!("{state}, {offloaded_ledgers} of {ledgers} ledgers offloaded, {done:.1} of {all:.1} MB{detail}")
}

/// Returns the oldest ledger to leave on the bookies, so that at most `keep` bytes stay there. The broker
/// never offloads an open ledger.
fn first_kept(ledgers: &[LedgerStats], keep: u64) -> u64 {
    let mut newer = 0;
    let newest_offloaded = ledgers.iter().rev().find(|ledger| {
        newer += ledger.size;
        newer > keep
    });
    newest_offloaded.map_or(0, |newest| newest.ledger_id + 1)
}

/// A client for one broker's REST API.
struct Broker(RestClient);

impl Broker {
    /// Sends a request and returns the body of a successful response.
    async fn request(
        &self,
        method: Method,
        topic: &TopicName,
        what: &str,
        body: String,
    ) -> anyhow::Result<String> {
        let path = format!("{}/{}/{what}", topic.namespace(), topic.local_encoded());
        let answer = self.0.send(method, &format!("/admin/v2/persistent/{path}"), body).await?;
        let status = answer.status();
        let text = answer.text().await?;
        if status.is_success() { Ok(text) } else { Err(refused(topic, status, &text)) }
    }

    async fn get<T: serde::de::DeserializeOwned>(&self, topic: &TopicName, what: &str) -> anyhow::Result<T> {
        let text = self.request(Method::GET, topic, what, String::new()).await?;
        serde_json::from_str(&text).with_context(|| {
            let code = Code::UNSUPPORTED_VERSION;
            format!(
                "{code}: unexpected {what} response from {}. Check that it is a broker of this version",
                self.0.url
            )
        })
    }

    /// The partitions of a partitioned topic, or else the topic itself.
    async fn partitions(&self, topic: &TopicName) -> anyhow::Result<Vec<TopicName>> {
        let PartitionedTopicMetadata { partitions, .. } = self.get(topic, "partitions").await?;
        let all = (0..partitions).map(|index| topic.partition(index)).collect();
        Ok(if partitions == 0 { vec![topic.clone()] } else { all })
    }

    async fn offload(&self, topic: &TopicName, keep: u64) -> anyhow::Result<()> {
        let InternalStats { ledgers, .. } = self.get(topic, "internalStats").await?;
        let before = MessageId::of_entry(i64::try_from(first_kept(&ledgers, keep))?, 0);
        self.request(Method::PUT, topic, "offload", serde_json::to_string(&before)?).await.map(drop)
    }

    async fn status(&self, topic: &TopicName) -> anyhow::Result<OffloadProgress> {
        self.get(topic, "offload").await
    }

    /// Waits until the offload ends, and prints its progress to standard error.
    async fn wait(&self, topic: &TopicName) -> anyhow::Result<OffloadProgress> {
        let mut last = None;
        loop {
            let progress = self.status(topic).await?;
            let line = describe(&progress);
            let (code, why) = match progress.status {
                OperationState::Success => return Ok(progress),
                OperationState::Running => {
                    if last.as_ref() != Some(&progress) {
                        let _stderr_may_be_closed = writeln!(std::io::stderr(), "{topic}: {line}");
                        last = Some(progress);
                    }
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                OperationState::Error if progress.last_error.contains("GM-") => {
                    anyhow::bail!("{topic}: {line}")
                }
                OperationState::Error => (Code::PERSISTENCE, line),
                OperationState::NotRun if last.is_none() => (Code::PRECONDITION_FAILED, line),
                OperationState::NotRun => (
                    Code::NOT_OWNER,
                    "the topic was reloaded during the offload. Run the command again".to_owned(),
                ),
            };
            return Err(failure::coded(code, format_args!("{topic}: {why}")));
        }
    }
}

/// Converts an error response of the REST API to an error with a `GM-` code.
fn refused(topic: &TopicName, status: StatusCode, body: &str) -> anyhow::Error {
    let why = serde_json::from_str::<ErrorBody>(body)
        .map_or_else(|_| format!("the broker returned {status}"), |body| body.reason);
    let code = match status {
        StatusCode::NOT_FOUND => Code::TOPIC_NOT_FOUND,
        StatusCode::CONFLICT => Code::CONFLICT,
        StatusCode::NOT_IMPLEMENTED => Code::UNSUPPORTED,
        StatusCode::UNAUTHORIZED => Code::AUTHENTICATION,
        StatusCode::FORBIDDEN => Code::AUTHORIZATION,
        status if status.is_client_error() => Code::BAD_REQUEST,
        _ => Code::SERVICE_NOT_READY,
    };
    if why.starts_with("GM-") {
        anyhow::anyhow!("{why}")
    } else {
        failure::coded(code, format_args!("{topic}: {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_the_requested_bytes_are_kept() {
        let ledgers = [(3, 10), (5, 10), (9, 5)].map(|(ledger_id, size)| LedgerStats {
            ledger_id,
            size,
            ..LedgerStats::default()
        });
        let kept = [0, 4, 5, 14, 15, 24, 25].map(|keep| first_kept(&ledgers, keep));
        assert_eq!(kept, [10, 10, 6, 6, 4, 4, 0]);
        assert_eq!(first_kept(&[], 0), 0);
    }
}
