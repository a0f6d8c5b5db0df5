//! Delivers requests to a namespace's coordinator, which runs on the owner of its half-message topic.

use super::coordinator::Coordinator;
use super::requests::{Operation, Request, Response};
use super::table::unknown;
use crate::metrics::Metrics;
use crate::names;
use crate::wire::{Code, Status};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use geminga_broker_catalog::reserved::HALF_MESSAGE_TOPIC;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rpc::{
    self as rpc, Channel, Key, Kind, Opening, Prost, Requests, RouteError, Router as _, Stream, retry,
};
use geminga_broker_rules::{Client, TopicError};
use geminga_common::names::{NamespaceName, TopicName};
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, oneshot};
use tokio::time::sleep;

const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Coordinators and streams end after this long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The most requests in progress on one stream.
const CALLS_MAX: usize = 4096;

/// The way to one namespace's coordinator.
#[derive(Default)]
struct Route {
    local: Option<Arc<Coordinator>>,
    remote: Option<Channel<Calls>>,
    is_used: bool,
}

/// A broker's access to the half messages of all namespaces.
pub(crate) struct HalfMessages {
    core: Arc<Core>,
    /// Stands for the coordinators in the stats.
    client: Arc<dyn Client>,
    metrics: Arc<Metrics>,
    routes: Mutex<HashMap<TopicName, Arc<AsyncMutex<Route>>>>,
}

impl HalfMessages {
    pub(crate) fn start(core: &Arc<Core>, client: Arc<dyn Client>, metrics: Arc<Metrics>) -> Arc<Self> {
        let this = Arc::new(Self { core: core.clone(), client, metrics, routes: Mutex::default() });
        core.rpc().serve_in_tasks(&this, |this, _, Calls, stream| this.serve(stream));
        this
    }

    /// Sends a request, and repeats it while the coordinator is unavailable. If the namespace never had a half
    /// message, everything but `Prepare` fails with `INVALID_TRANSACTION_ID`.
    pub(crate) fn call<'a>(
        self: &'a Arc<Self>,
        namespace: &'a NamespaceName,
        request: Request,
    ) -> BoxFuture<'a, Result<Response, Status>> {
        Box::pin(async move {
            let topic = names::in_namespace(namespace, HALF_MESSAGE_TOPIC)?;
            let attempts = retry(is_temporary, || self.attempt(&topic, &request));
            self.core
                .storage_timer()
                .timeout(CALL_TIMEOUT, attempts)
                .await
                .map_err(|_| TopicError::NotReady)?
        })
    }

    async fn attempt(self: &Arc<Self>, topic: &TopicName, request: &Request) -> Result<Response, Status> {
        let session = Session::internal(&self.core, topic.namespace());
        let key = Key::Topic(topic.clone());
        if session.remote_owner(&key).await?.is_none() {
            return self.handle(topic, request).await;
        }
        let mut route = self.route(topic).lock_owned().await;
        let (reply, response) = oneshot::channel();
        let request = Request { namespace: topic.namespace().to_string(), ..request.clone() };
        route.is_used = true;
        route.remote.get_or_insert_with(|| Channel::new(session, key, Calls)).push((request, reply));
        drop(route);
        let mut response = response.await.map_err(|_| TopicError::NotReady)?;
        if response.error.as_ref().is_some_and(is_temporary) {
            // A former owner keeps its streams open.
            self.route(topic).lock().await.remote = None;
        }
        response.error.take().map_or(Ok(response), Err)
    }

    async fn handle(self: &Arc<Self>, topic: &TopicName, request: &Request) -> Result<Response, Status> {
        let mut route = self.route(topic).lock_owned().await;
        route.is_used = true;
        let coordinator = match &mut route.local {
            Some(coordinator) if coordinator.is_loaded() => coordinator.clone(),
            stale => stale.insert(Box::pin(self.load(topic, request.operation())).await?).clone(),
        };
        drop(route);
        coordinator.handle(request).await
    }

    async fn load(&self, topic: &TopicName, operation: Operation) -> Result<Arc<Coordinator>, Status> {
        let session = Session::internal(&self.core, topic.namespace());
        if operation != Operation::Prepare
            && !self.core.catalog().topic_stored(topic).await.map_err(|_| TopicError::NotReady)?
        {
            return Err(unknown());
        }
        let log = session.open_indexed_log(topic, self.client.clone()).await?;
        Coordinator::load(log, self.core.clock().clone(), self.metrics.clone()).await.map(Arc::new)
    }

    fn route(self: &Arc<Self>, topic: &TopicName) -> Arc<AsyncMutex<Route>> {
        let mut routes = self.routes.lock();
        if routes.is_empty() {
            let this = self.clone();
            let stop = self.core.tasks().token();
            self.core.tasks().spawn("RocketMQ coordinators", OnFailure::Log, async move {
                while stop.run_until_cancelled(sleep(IDLE_TIMEOUT)).await.is_some() && this.drop_idle() {}
            });
        }
        routes.entry(topic.clone()).or_default().clone()
    }

    /// Returns whether routes remain. A coordinator that is in use stays, because a topic must never have two.
    fn drop_idle(&self) -> bool {
        let mut routes = self.routes.lock();
        routes.retain(|_, route| {
            let Some(route) = Arc::get_mut(route).map(AsyncMutex::get_mut) else { return true };
            route.local.take_if(|it| !it.is_loaded());
            std::mem::take(&mut route.is_used)
                || route.local.as_ref().is_some_and(|it| Arc::strong_count(it) > 1)
        });
        !routes.is_empty()
    }

    /// Answers a request of another broker. It is not forwarded again.
    async fn answer(self: &Arc<Self>, request: Request) -> Option<Response> {
        let topic =
            names::in_namespace(&NamespaceName::parse(&request.namespace).ok()?, HALF_MESSAGE_TOPIC).ok()?;
        let result =
            self.core.storage_timer().timeout(CALL_TIMEOUT, self.handle(&topic, &request)).await.ok()?;
        let response = result.unwrap_or_else(|error| Response { error: Some(error), ..Response::default() });
        Some(Response { call: request.call, ..response })
    }

    async fn serve(self: Arc<Self>, mut stream: Stream<Prost<Response>, Prost<Request>>) -> Option<()> {
        let mut calls = FuturesUnordered::new();
        loop {
            stream.sender.ready().await;
            tokio::select! {
                request = stream.receive(), if calls.len() < CALLS_MAX => calls.push(self.answer(request?.0)),
                Some(response) = calls.next() => stream.sender.send(Prost(response?)),
            }
        }
    }
}

fn is_temporary(error: &Status) -> bool {
    error.code() == Code::InternalServerError
}

/// Concurrent requests to a coordinator on another broker.
#[derive(Serialize, Deserialize)]
struct Calls;

impl Opening for Calls {
    const KIND: Kind = Kind::HalfMessages;
    type Command = Prost<Request>;
    type Notice = Prost<Response>;
}

impl rpc::Client for Calls {
    type Router = Session;
    type Open = Self;
    type Request = (Request, oneshot::Sender<Response>);
    type Error = ();

    /// The caller repeats the request, because this broker may be the next owner.
    const RETRY_TIMEOUT: Option<Duration> = Some(Duration::ZERO);

    fn opening(&self) -> Self {
        Self
    }

    fn command(&mut self, call: u64, (request, _): &mut Self::Request) -> Result<Prost<Request>, ()> {
        Ok(Prost(Request { call, ..std::mem::take(request) }))
    }

    fn receive(&mut self, requests: &mut Requests<Self>, Prost(response): Prost<Response>) -> Result<(), ()> {
        requests.remove(response.call).map(|(_, reply)| drop(reply.send(response))).ok_or(())
    }

    fn error(&self, _: RouteError<TopicError>) {}
}
