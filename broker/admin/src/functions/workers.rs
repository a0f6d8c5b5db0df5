//! Requests to the function workers. A worker accepts only those with its secret, and trusts the broker's checks.

use super::table;
use crate::api::ApiError;
use crate::forward::Call;
use crate::function_table::Operation;
use crate::function_table::row::SECRET_KEY;
use crate::response::{RestError, RestResult, Retry};
use crate::state::Rest;
use axum::http::{Method, StatusCode, header};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use geminga_common::error::{Code, with_causes};
use geminga_common::names::NamespaceName;
use geminga_common::watched_files::File;
use reqwest::{Certificate, Client, Response};
use serde::de::DeserializeOwned;
use std::time::Duration;

/// The namespace in which the workers keep their topics. The first worker creates it.
const NAMESPACE: &str = "geminga-functions/workers";
/// Unlike `Authorization`, this header follows a redirect from one worker to another.
const SECRET_HEADER: &str = "x-geminga-worker-secret";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A worker downloads and examines a package before it answers.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// After this time without an answer, a read also goes to the next worker.
const READ_PATIENCE: Duration = Duration::from_secs(2);

fn urls(rest: &Rest) -> &[String] {
    &rest.forwarder.core.config().function_workers
}

/// Without workers, fails as Pulsar does.
pub(crate) fn check_configured(rest: &Rest) -> RestResult<()> {
    let reason = "Pulsar Function Worker is not enabled. Set function_workers on the brokers";
    if are_configured(rest) { Ok(()) } else { Err(RestError::conflict(reason)) }
}

pub(crate) fn are_configured(rest: &Rest) -> bool {
    !urls(rest).is_empty()
}

fn unreachable(reason: impl std::fmt::Display) -> RestError {
    RestError::unavailable(Retry::Never, format!("{}: {reason}", Code::WORKER_UNREACHABLE))
}

fn client(rest: &Rest) -> RestResult<&Client> {
    let built = &rest.worker_client;
    if let Some(client) = built.get() {
        return Ok(client);
    }
    let ca_file = &rest.forwarder.core.config().function_workers_ca_file;
    let mut builder = Client::builder().no_proxy().connect_timeout(CONNECT_TIMEOUT).read_timeout(SILENCE_MAX);
    if !ca_file.as_os_str().is_empty() {
        let roots = Certificate::from_pem_bundle(&File::read(ca_file).map_err(unreachable)?.utf8());
        builder = builder.tls_certs_only(roots.map_err(|error| unreachable(with_causes(error)))?);
    } else if urls(rest).iter().all(|url| url.starts_with("http:")) {
        // A machine without CA certificates must not fail here.
        builder = builder.tls_certs_only([]);
    }
    let client = builder.build().map_err(|error| unreachable(with_causes(error)))?;
    Ok(built.get_or_init(|| client))
}

async fn secret(rest: &Rest, operation: Operation) -> RestResult<String> {
    let namespace = NamespaceName::parse(NAMESPACE)?;
    let missing = || unreachable("no function worker has started yet");
    rest.namespaces.policies(&namespace).ok_or_else(missing)?;
    let row = table::one(rest, &table::shard(&namespace, SECRET_KEY), SECRET_KEY, operation).await?;
    Ok(BASE64_URL_SAFE_NO_PAD.encode(row.ok_or_else(missing)?.value))
}

/// The secret, for a worker that starts. The first call creates it.
pub(crate) async fn share_secret(rest: &Rest) -> RestResult<String> {
    let mut random = vec![0; 32];
    aws_lc_rs::rand::fill(&mut random).map_err(|_| ApiError::Internal("no random source".to_owned()))?;
    secret(rest, Operation::Create(random)).await
}

/// Sends a request to the first worker that takes it. A change goes to a second worker only if it has had no effect.
pub(crate) async fn send(rest: &Rest, call: &Call) -> RestResult<Response> {
    check_configured(rest)?;
    let secret = secret(rest, Operation::Get).await?;
    let client = client(rest)?;
    let mut unasked = urls(rest).iter().map(|url| {
        let mut request = client
            .request(call.method.clone(), format!("{}{}", url.trim_end_matches('/'), call.target))
            .header(SECRET_HEADER, &secret)
            .body(call.body.clone());
        if !call.content_type.is_empty() {
            request = request.header(header::CONTENT_TYPE, &call.content_type);
        }
        request.send().map(move |answer| (url, answer))
    });
    let mut asked = FuturesUnordered::new();
    let mut failures = Vec::new();
    loop {
        asked.extend(unasked.next());
        let answer = tokio::select! {
            answer = asked.next() => answer,
            () = tokio::time::sleep(READ_PATIENCE), if call.method == Method::GET => continue,
        };
        let Some((url, answer)) = answer else { break };
        match answer {
            Ok(response) if response.status() == StatusCode::UNAUTHORIZED => {
                failures.push(format!("{url} refuses this cluster's secret. Restart that worker"));
            }
            Ok(response) => return Ok(response),
            Err(error) if error.is_connect() || call.method == Method::GET => {
                failures.push(with_causes(error))
            }
            Err(error) => {
                return Err(unreachable(format_args!(
                    "{}. It may have executed the request",
                    with_causes(error)
                )));
            }
        }
    }
    Err(unreachable(format_args!("no function worker answers: {}", failures.join("; "))))
}

/// Reads a resource of the workers. `None` if it does not exist.
pub(crate) async fn get<T: DeserializeOwned>(rest: &Rest, target: String) -> RestResult<Option<T>> {
    let response = send(rest, &Call::new(Method::GET, target, None)).await?;
    let status = response.status();
    let body = response.bytes().await.map_err(|error| unreachable(with_causes(error)))?;
    let failed =
        |reason: &str| unreachable(format_args!("a function worker answered {status}: {reason:.200}"));
    match status {
        StatusCode::NOT_FOUND => Ok(None),
        StatusCode::OK => serde_json::from_slice(&body).map_err(|error| failed(&error.to_string())),
        _ => Err(failed(&String::from_utf8_lossy(&body))),
    }
}
