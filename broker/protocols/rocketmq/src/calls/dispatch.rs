//! Reads the request of a call, runs its handler and sends the result.

use super::check_back::CheckBack;
use super::{consume, produce, routes, telemetry, transactions};
use crate::client::Client;
use crate::grpc::{Budgets, GrpcStatus, Output, REQUEST_BYTES_MAX, Requests, Responses};
use crate::metrics::{Counter, Metrics};
use crate::wire::{Code, Status, StatusResponse, ok};
use futures::FutureExt as _;
use h2::RecvStream;
use h2::server::SendResponse;
use hyper::{Request, Uri};
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const SERVICE: &str = "/apache.rocketmq.v2.MessagingService/";
/// The time in which a request must arrive.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// A response up to this size may confirm a write, so it is never refused. The limit on streams bounds their memory.
const SMALL_BYTES: usize = 1024;

pub(crate) struct Call<'a> {
    uri: Uri,
    /// The time after which the client stops waiting.
    time_limit: Option<Duration>,
    requests: Requests<'a>,
    respond: SendResponse<bytes::Bytes>,
    budgets: &'a Budgets,
}

impl<'a> Call<'a> {
    pub(crate) fn new(
        request: Request<RecvStream>,
        respond: SendResponse<bytes::Bytes>,
        budgets: &'a Budgets,
    ) -> Self {
        let (head, body) = request.into_parts();
        let time_limit = head.headers.get("grpc-timeout").and_then(|it| parse_timeout(it.to_str().ok()?));
        Self { uri: head.uri, time_limit, requests: Requests::new(body, budgets), respond, budgets }
    }

    /// Serves the call, or refuses it with the error in `client`.
    pub(crate) async fn run(
        mut self,
        client: Result<Arc<Client>, Status>,
        check_back: &Arc<CheckBack>,
        metrics: &Metrics,
    ) {
        let method = self.uri.path().strip_prefix(SERVICE);
        let is_known = method.is_some();
        let is_telemetry = method == Some("Telemetry");
        let (mut responses, result) = match client {
            _ if !is_known => {
                (Responses::start(self.respond), Err(Code::NotImplemented.with("unknown service")))
            }
            Err(error) => (Responses::start(self.respond), Err(error)),
            Ok(client) if is_telemetry => {
                let mut responses = Responses::start(self.respond);
                let result =
                    telemetry::serve(&client, check_back, &mut self.requests, &mut responses, self.budgets)
                        .boxed()
                        .await;
                (responses, result)
            }
            Ok(client) => {
                let output = self.answer(&client, check_back).await;
                let mut responses = Responses::start(self.respond);
                let result = output.map(|output| responses.send(output));
                (responses, result)
            }
        };
        match result {
            Ok(()) => responses.finish(GrpcStatus::Ok, ""),
            Err(error) => {
                metrics.count(Counter::Errors, 1);
                tracing::debug!(path = ?self.uri.path(), ?error, "a RocketMQ call failed");
                if is_known {
                    responses.send(Output::of(&StatusResponse { status: Some(error.clone()) }));
                }
                // Clients do not read the status field of a telemetry command.
                if is_known && !is_telemetry {
                    responses.finish(GrpcStatus::Ok, "");
                } else {
                    responses.finish(error.code().into(), &error.message);
                }
            }
        }
        let _drained_or_reset = read(self.requests.drain()).await;
    }

    async fn answer(&mut self, client: &Client, check_back: &CheckBack) -> Result<Output, Status> {
        let method = &self.uri.path()[SERVICE.len()..];
        let limit = REQUEST_BYTES_MAX
            + if method == "SendMessage" { client.deps.core.config().max_message() } else { 0 };
        let request = read(self.requests.next(limit)).await;
        let request =
            request.ok_or_else(|| Code::RequestTimeout.with("the request did not arrive within 30 s"))??;
        let request = request.ok_or_else(|| Code::BadRequest.with("the request is incomplete"))?;
        let done = |()| Output::of(&StatusResponse { status: ok() });
        // Boxing keeps each call from taking the memory of the largest handler.
        let output = match method {
            "SendMessage" => produce::send(client, check_back, request).boxed().await?,
            "AckMessage" => consume::ack(client, request).boxed().await?,
            "ReceiveMessage" => {
                return tokio::select! {
                    biased;
                    _ = poll_fn(|cx| self.respond.poll_reset(cx)) => Ok(Output::default()),
                    error = client.logged_out() => Err(error),
                    output = consume::receive(client, request, self.time_limit, self.budgets).boxed() => output,
                };
            }
            "ChangeInvisibleDuration" => consume::change_invisible(client, request).boxed().await?,
            "ForwardMessageToDeadLetterQueue" => consume::forward(client, request).boxed().await.map(done)?,
            "EndTransaction" => transactions::end(client, request).boxed().await.map(done)?,
            "RecallMessage" => produce::recall(client, request).boxed().await?,
            "QueryRoute" => routes::route(client, request).boxed().await?,
            "QueryAssignment" => routes::assignment(client, request).boxed().await?,
            "Heartbeat" => done(()),
            "NotifyClientTermination" => {
                client.terminate();
                done(())
            }
            _ => {
                return Err(
                    Code::NotImplemented.with("the call is not supported; use a simple or push consumer")
                );
            }
        };
        if output.len() <= SMALL_BYTES { Ok(output) } else { output.charged(self.budgets) }
    }
}

/// Limits a read to [`READ_TIMEOUT`]. Most requests have already arrived, and need no timer.
async fn read<T>(reading: impl Future<Output = T>) -> Option<T> {
    tokio::select! { biased; result = reading => Some(result), () = async { sleep(READ_TIMEOUT).boxed().await } => None }
}

/// Parses a `grpc-timeout` header: a number and a unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_needs_a_number_and_a_unit() {
        assert_eq!(parse_timeout("2999000u"), Some(Duration::from_millis(2999)));
        assert_eq!(["", "S", "1", "-1S", "1é", "99999999999H"].map(parse_timeout), [None; 6]);
    }
}
