//! Delivers requests to a namespace's coordinator, which runs on the owner of its half-message topic.

use super::coordinator::Coordinator;
use super::requests::{Operation, Request, Response};
use super::table::unknown;
use crate::metrics::Metrics;
use crate::names;
use crate::wire::{Code, Status};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use geminga_broker_catalog::HALF_MESSAGE_TOPIC;
use geminga_broker_cluster::ownership::Member;
use geminga_broker_core::session::SharedLogs;
use geminga_broker_core::streams::{FrameSender, PeerStream, StreamHandler, StreamService, frames};
use geminga_broker_core::topic::Client;
use geminga_broker_core::{Core, TopicError};
use geminga_common::names::{NamespaceName, TopicName};
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use prost::Message as _;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

const CALL_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Coordinators and streams end after this long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The most requests in progress on one stream.
const CALLS_MAX: usize = 4096;

/// The way to one namespace's coordinator.
#[derive(Default)]
struct Route {
    local: Option<Arc<Coordinator>>,
    remote: Option<Arc<Link>>,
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
        core.streams().register(StreamService::RocketMq, Arc::<Self>::downgrade(&this));
        this
    }

    /// Sends a request, and repeats it while the coordinator is unavailable. If the namespace never had a half
    /// message, everything but `Prepare` fails with `INVALID_TRANSACTION_ID`.
    pub(crate) fn call<'a>(
        self: &'a Arc<Self>,
        namespace: &'a NamespaceName,
        mut request: Request,
    ) -> BoxFuture<'a, Result<Response, Status>> {
        Box::pin(async move {
            let (topic, deadline) =
                (names::in_namespace(namespace, HALF_MESSAGE_TOPIC)?, Instant::now() + CALL_TIMEOUT);
            loop {
                let result = timeout_at(deadline, self.attempt(&topic, &mut request)).await;
                match result.map_err(|_| TopicError::NotReady)? {
                    Err(error) if error.code() == Code::InternalServerError && Instant::now() < deadline => {
                        sleep(RETRY_DELAY).await
                    }
                    result => return result,
                }
            }
        })
    }

    async fn attempt(self: &Arc<Self>, topic: &TopicName, request: &mut Request) -> Result<Response, Status> {
        let Some(owner) = SharedLogs(&self.core).remote_owner(topic).await? else {
            return self.handle(topic, request).await;
        };
        let mut route = self.route(topic).lock_owned().await;
        (route.is_used, request.call, request.namespace) =
            (true, self.core.next_id() + 1, topic.namespace().to_string());
        let link = match &mut route.remote {
            Some(link) if link.broker == owner.id && !link.sender.is_closed() => link.clone(),
            stale => stale.insert(Link::open(&self.core, &owner).await?).clone(),
        };
        drop(route);
        link.call(request).await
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
        let logs = SharedLogs(&self.core);
        if operation != Operation::Prepare
            && !logs.namespaces().topic_stored(topic).await.map_err(|_| TopicError::NotReady)?
        {
            return Err(unknown());
        }
        let log = logs.open(topic, self.client.clone()).await?;
        Coordinator::load(log, self.core.clock().clone(), self.metrics.clone()).await.map(Arc::new)
    }

    fn route(self: &Arc<Self>, topic: &TopicName) -> Arc<AsyncMutex<Route>> {
        let mut routes = self.routes.lock();
        if routes.is_empty() {
            let (this, stop) = (self.clone(), self.core.tasks().token());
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
    async fn answer(self: &Arc<Self>, frame: Bytes) -> Option<Response> {
        let request = Request::decode(frame).ok()?;
        let topic =
            names::in_namespace(&NamespaceName::parse(&request.namespace).ok()?, HALF_MESSAGE_TOPIC).ok()?;
        let result = timeout(CALL_TIMEOUT, self.handle(&topic, &request)).await.ok()?;
        let response = result.unwrap_or_else(|error| Response { error: Some(error), ..Response::default() });
        Some(Response { call: request.call, ..response })
    }
}

impl StreamHandler for HalfMessages {
    fn serve(self: Arc<Self>, _: Bytes, stream: PeerStream) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let ((sender, mut reader), mut calls) =
                (frames(self.core.tasks(), stream), FuturesUnordered::new());
            loop {
                sender.ready().await;
                tokio::select! {
                    frame = reader.next(), if calls.len() < CALLS_MAX => match frame {
                        Some(frame) => calls.push(self.answer(frame)),
                        None => return,
                    },
                    Some(response) = calls.next() => match response {
                        Some(response) => sender.send(&response.encode_to_vec()),
                        None => return,
                    },
                }
            }
        })
    }
}

/// A stream to another broker. It is closed when this is dropped.
struct Link {
    broker: String,
    sender: FrameSender,
    /// `None` once the stream has ended.
    waiting: Arc<Mutex<Option<HashMap<u64, oneshot::Sender<Response>>>>>,
}

impl Link {
    async fn open(core: &Core, owner: &Member) -> Result<Arc<Self>, Status> {
        let stream = core.streams().open(owner, StreamService::RocketMq, &[]).await?;
        let (sender, mut reader) = frames(core.tasks(), stream);
        let link =
            Self { broker: owner.id.clone(), sender, waiting: Arc::new(Mutex::new(Some(HashMap::new()))) };
        let (waiting, stop) = (link.waiting.clone(), core.tasks().token());
        core.tasks().spawn("RocketMQ link", OnFailure::Log, async move {
            while let Some(Some(frame)) = stop.run_until_cancelled(reader.next()).await {
                if let Ok(response) = Response::decode(frame)
                    && let Some(caller) = waiting.lock().as_mut().and_then(|it| it.remove(&response.call))
                {
                    drop(caller.send(response));
                }
            }
            waiting.lock().take();
        });
        Ok(Arc::new(link))
    }

    async fn call(&self, request: &Request) -> Result<Response, Status> {
        self.sender.ready().await;
        let (caller, response) = oneshot::channel();
        self.waiting.lock().as_mut().ok_or(TopicError::NotReady)?.insert(request.call, caller);
        self.sender.send(&request.encode_to_vec());
        let mut response = response.await.map_err(|_| TopicError::NotReady)?;
        response.error.take().map_or(Ok(response), Err)
    }
}
