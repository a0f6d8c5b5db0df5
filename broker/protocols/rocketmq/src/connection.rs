//! An HTTP/2 connection. All its calls run in its task, so responses that are ready together share one write.

use crate::calls::{Call, CheckBack};
use crate::client::{Client, Kind};
use crate::grpc::Budgets;
use crate::login::Peer;
use crate::names;
use crate::wire::{Code, Status};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use geminga_broker_gateway::session::WatchedLogin;
use geminga_common::connections::ConnectionPermit;
use geminga_common::tls::Stream;
use hyper::HeaderMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::BufReader;
use tokio::time::{Instant, sleep, timeout};

const STREAMS_MAX: u32 = 1024;
/// Higher than [`STREAMS_MAX`], because a call may continue after its client has reset the stream.
const CALLS_MAX: usize = 4096;
const HEADER_BYTES_MAX: u32 = 16 << 10;
const STREAM_WINDOW: u32 = 1 << 20;
/// Until a client has authenticated, the window is HTTP/2's default of 64 KiB.
const CONNECTION_WINDOW: u32 = 4 << 20;
/// A connection has several clients if credentials are rotated, or if it comes from an HTTP/2 proxy.
const CLIENTS_MAX: usize = 64;
/// The connection is closed after this many refused calls in a row.
const REFUSALS_MAX: u32 = 32;
/// Clients send a heartbeat every 10 s. A connection is closed after a whole interval without a call.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

type Tasks<'a> = FuturesUnordered<BoxFuture<'a, ()>>;

pub(crate) struct Connection<'a> {
    pub(crate) peer: Peer,
    pub(crate) check_back: &'a Arc<CheckBack>,
    pub(crate) budgets: Budgets,
}

impl Connection<'_> {
    pub(crate) async fn serve(&self, stream: BufReader<Stream>, permit: &ConnectionPermit) {
        let handshake = h2::server::Builder::new()
            .max_concurrent_streams(STREAMS_MAX)
            .max_pending_accept_reset_streams(STREAMS_MAX as usize)
            .max_header_list_size(HEADER_BYTES_MAX)
            .initial_window_size(STREAM_WINDOW)
            .handshake::<_, Bytes>(self.peer.listed.meter.clone().wrap(stream));
        let login_time = self.peer.deps.core.config().handshake_timeout();
        let mut idle = pin!(sleep(login_time));
        let Ok(Ok(mut http)) = timeout(login_time, handshake).await else { return };
        let mut tasks = Tasks::new();
        let mut clients = Vec::new();
        let mut is_active = false;
        let mut refusals = 0;
        while refusals < REFUSALS_MAX {
            let (request, mut respond) = tokio::select! {
                biased;
                Some(()) = tasks.next() => continue,
                () = &mut idle => {
                    if !std::mem::take(&mut is_active) {
                        return;
                    }
                    idle.as_mut().reset(Instant::now() + IDLE_INTERVAL);
                    continue;
                }
                accepted = http.accept() => match accepted {
                    Some(Ok(call)) => call,
                    _ => return,
                },
            };
            if tasks.len() >= CALLS_MAX {
                respond.send_reset(h2::Reason::REFUSED_STREAM);
                continue;
            }
            let identity = identity(request.headers());
            // Comparing empty strings calls `memcmp` with dangling pointers, which is slow on some processors.
            let is_same = |(known, client): &&([String; 5], Arc<Client>)| {
                known
                    .iter()
                    .zip(identity)
                    .all(|(old, new)| if new.is_empty() { old.is_empty() } else { old == new })
                    && !client.ended.is_cancelled()
            };
            let client = match clients.iter().rfind(is_same) {
                Some((_, client)) => Ok(client.clone()),
                None => beside(&mut tasks, self.log_in(identity, request.headers(), &mut clients).boxed())
                    .await
                    .map(|(client, task)| {
                        tasks.push(task);
                        permit.set_active();
                        http.set_target_window_size(CONNECTION_WINDOW);
                        client
                    }),
            };
            (is_active, refusals) = if client.is_ok() { (true, 0) } else { (is_active, refusals + 1) };
            tasks.push(Box::pin(Call::new(request, respond, &self.budgets).run(
                client,
                self.check_back,
                &self.peer.deps.metrics,
            )));
        }
    }

    /// Adds a client. Also returns the task that maintains it and watches its credentials.
    async fn log_in(
        &self,
        identity: [&str; 5],
        headers: &HeaderMap,
        clients: &mut Vec<([String; 5], Arc<Client>)>,
    ) -> Result<(Arc<Client>, BoxFuture<'static, ()>), Status> {
        let [id, access_key, token, namespace, language] = identity;
        let core = &self.peer.deps.core;
        // The Node client names the namespace of a consumer only in this header.
        let namespace = names::namespace(namespace, &self.peer.namespace);
        let tenant = namespace.as_ref().unwrap_or(&self.peer.namespace).tenant();
        let (date, signature) = signed(headers);
        let credentials = self.peer.credentials(tenant, access_key, token, [date], &signature);
        let mut login = WatchedLogin::new(core, credentials, self.peer.client.address()).await?;
        Code::ClientIdRequired.unless(!id.is_empty(), "the header x-mq-client-id is missing")?;
        let namespace = namespace?;
        clients.retain(|(_, client)| !client.ended.is_cancelled());
        if clients.len() >= CLIENTS_MAX {
            // A client without calls is held only by this list and by its task.
            let unused =
                clients.iter().position(|(_, it)| Arc::strong_count(it) <= 2 && it.renewals.is_empty());
            let unused =
                unused.ok_or_else(|| Code::TooManyRequests.with("a connection may have 64 clients"))?;
            clients.remove(unused).1.ended.cancel();
        }
        let client = Arc::new(
            Client::new(
                self.peer.deps.clone(),
                login.session().clone(),
                self.peer.client.clone(),
                namespace,
                // Release 1.0 of the Node client sends `HTTP`.
                if matches!(language, "HTTP" | "NODE_JS") { Kind::Node } else { Kind::Grpc },
            )
            .listed_on(&self.peer.listed, format!("gRPC {language}").trim_end()),
        );
        self.peer.listed.set_name(id);
        clients.push((identity.map(str::to_owned), client.clone()));
        let watched = client.clone();
        let task = async move {
            tokio::select! {
                _ = login.ended() => watched.ended.cancel(),
                _ = watched.ended.run_until_cancelled(watched.maintain()) => {}
            }
            watched.terminate();
        };
        Ok((client, Box::pin(task)))
    }
}

/// Keeps the calls running during a slow login, because they may hold locks that other connections need.
async fn beside<T>(tasks: &mut Tasks<'_>, mut work: BoxFuture<'_, T>) -> T {
    loop {
        tokio::select! {
            result = &mut work => return result,
            Some(()) = tasks.next() => {}
        }
    }
}

/// The text that a call has signed, and its signature.
fn signed(headers: &HeaderMap) -> (&[u8], Vec<u8>) {
    let text = |name| headers.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let digits = text("authorization").split_once("Signature=").map_or("", |(_, rest)| rest);
    let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    (text("x-mq-date-time").as_bytes(), (0..).step_by(2).map_while(byte).collect())
}

/// The client id, the access key, the security token, the namespace and the language of a call. Missing ones are empty.
fn identity(headers: &HeaderMap) -> [&str; 5] {
    let mut fields = [""; 5];
    // One pass is cheaper than parsing and hashing five names.
    for (name, value) in headers {
        let field = match name.as_str() {
            "x-mq-client-id" => 0,
            "authorization" => 1,
            "x-mq-session-token" => 2,
            "x-mq-namespace" => 3,
            "x-mq-language" => 4,
            _ => continue,
        };
        if fields[field].is_empty() {
            fields[field] = str::from_utf8(value.as_bytes()).unwrap_or_default();
        }
    }
    fields[1] = access_key(fields[1]);
    fields
}

/// The access key in an `authorization` header. It may start with `TENANT/`, and some clients append `/region/service`.
fn access_key(header: &str) -> &str {
    let credential = header.split_once("Credential=").map_or("", |(_, rest)| rest);
    let credential = credential.split(',').next().unwrap_or_default();
    let mut parts = credential.rsplitn(3, '/');
    let service = parts.next().unwrap_or_default();
    // The password in `user:password` may have slashes too.
    let has_suffix = service.eq_ignore_ascii_case("rocketmq") || !credential.contains(':');
    parts.nth(1).filter(|_| has_suffix).unwrap_or(credential)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_access_key_is_taken_from_the_signature_header() {
        let with_suffixes =
            |key| ["", "//Rocketmq", "/eu/RocketMQ"].map(|suffix| (key, format!("{key}{suffix}")));
        for (key, credential) in
            ["ey.a.b", "shop/key", "shop/alice:pass/word"].into_iter().flat_map(with_suffixes)
        {
            let value =
                format!("MQv2-HMAC-SHA1 Credential={credential}, SignedHeaders=x-mq-date-time, Signature=00");
            let headers = HeaderMap::from_iter([(hyper::header::AUTHORIZATION, value.try_into().unwrap())]);
            assert_eq!(identity(&headers), ["", key, "", "", ""]);
        }
    }
}
