//! This broker's requests to one partition. Its session shards share the reads: those at the same index wait for
//! one request, and those slightly behind are served from the latest results.

use super::route::Route;
use super::types::{Batch, LogError};
use super::wire::{Queries, Request, Response};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use geminga_broker_rpc::{Prost, Router as _, Stream};
use geminga_broker_rules::TopicError;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The most requests at a time apart from reads, and the most idle streams.
const REQUESTS_MAX: usize = 4;
/// The cache keeps at most this many batches, and this many bytes apart from the latest batch.
const CACHE_MAX: (usize, usize) = (64, 1 << 20);

type Reading = BoxFuture<'static, Result<Batch, LogError>>;

struct Cached {
    from: u64,
    batch: Batch,
    bytes: usize,
}

pub(super) struct Reader {
    route: Arc<Route>,
    requests: Semaphore,
    idle: Mutex<Vec<Stream<Request, Prost<Response>>>>,
    /// The reads in progress, by first index.
    reading: Mutex<Vec<(u64, WeakShared<Reading>)>>,
    /// Latest first.
    cache: Mutex<VecDeque<Cached>>,
}

impl Reader {
    pub(super) fn new(route: Arc<Route>) -> Arc<Self> {
        Arc::new(Self {
            route,
            requests: Semaphore::new(REQUESTS_MAX),
            idle: Default::default(),
            reading: Default::default(),
            cache: Default::default(),
        })
    }

    /// Frees the cache and closes the idle streams.
    pub(super) fn shrink(&self) {
        self.cache.lock().clear();
        self.idle.lock().clear();
    }

    pub(super) fn end_reason(&self) -> LogError {
        self.route.end_reason()
    }

    /// Whether this broker owns the partition. It gets an owner if it has none.
    pub(super) async fn is_local(&self) -> Result<bool, LogError> {
        let (session, key) = self.route.session_and_key();
        Ok(session.remote_owner(&key).await?.is_none())
    }

    pub(super) async fn ask(&self, request: Request) -> Result<Response, LogError> {
        let _turn = self.requests.acquire().await;
        // The type is erased, because a connection's future would exceed the compiler's recursion limit.
        self.route.retry(|| self.ask_once(&request)).boxed().await
    }

    async fn ask_once(&self, request: &Request) -> Result<Response, LogError> {
        let Route { local, id, .. } = &*self.route;
        let (session, key) = self.route.session_and_key();
        let idle = self.idle.lock().pop();
        let mut stream = match idle {
            Some(stream) => stream,
            None if session.remote_owner(&key).await?.is_none() => return local.answer(id, request).await,
            None => session.stream(&key, Queries(id.clone())).await.map_err(TopicError::from)?,
        };
        stream.sender.send(request.clone());
        let response = stream.receive().await.map(|it| it.0);
        let mut idle = self.idle.lock();
        if response.is_none() {
            // They lead to the same broker.
            idle.clear();
        } else if idle.len() < REQUESTS_MAX {
            idle.push(stream);
        }
        response.ok_or(LogError::Unavailable)
    }

    pub(super) async fn read(self: &Arc<Self>, from: u64) -> Result<Batch, LogError> {
        match self.cached(from) {
            Some(batch) => Ok(batch),
            None => self.join_read(from).await,
        }
    }

    fn cached(&self, from: u64) -> Option<Batch> {
        let cache = self.cache.lock();
        let Batch { messages, next } =
            &cache.iter().find(|it| (it.from..it.batch.next).contains(&from))?.batch;
        Some(Batch {
            messages: messages[messages.partition_point(|it| it.index < from)..].to_vec(),
            next: *next,
        })
    }

    fn join_read(self: &Arc<Self>, from: u64) -> Shared<Reading> {
        let mut reading = self.reading.lock();
        reading.iter().filter(|(at, _)| *at == from).find_map(|(_, read)| read.upgrade()).unwrap_or_else(
            || {
                let read = self.clone().read_into_cache(from).boxed().shared();
                reading.retain(|(_, read)| read.upgrade().is_some());
                reading.extend(read.downgrade().map(|read| (from, read)));
                read
            },
        )
    }

    async fn read_into_cache(self: Arc<Self>, from: u64) -> Result<Batch, LogError> {
        let request = Request::Read { from };
        let response = self.route.retry(|| self.ask_once(&request)).await?;
        let batch = Batch { messages: response.messages(|index| index >= from), next: response.next };
        let bytes = batch.messages.iter().map(|stored| stored.message.size()).sum();
        let mut cache = self.cache.lock();
        let mut total = 0;
        cache.truncate(CACHE_MAX.0 - 1);
        cache.retain(|cached| {
            total += cached.bytes;
            total <= CACHE_MAX.1
        });
        cache.push_front(Cached { from, batch: batch.clone(), bytes });
        Ok(batch)
    }
}
