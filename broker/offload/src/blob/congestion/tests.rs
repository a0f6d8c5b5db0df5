//! The controller before a simulated link, in simulated time.

use super::{ControlledConnector, Priority};
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt as _, StreamExt as _, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const MB: usize = 1_000_000;
const SECOND: Duration = Duration::from_secs(1);
/// Uploads take turns on the link with pieces of this size.
const PIECE_BYTES: usize = 250_000;
static ZEROS: [u8; 16 * MB] = [0; 16 * MB];

#[derive(Debug)]
struct LinkState {
    bytes_per_second: usize,
    latency: Duration,
    free_at: Instant,
    carried: usize,
    /// So many of the next requests get no response.
    lost: usize,
    /// The pause before each 32 KiB of a response.
    pauses: Vec<Duration>,
}

/// A store behind an uplink that concurrent requests share equally.
#[derive(Clone, Debug)]
struct Link(Arc<Mutex<LinkState>>);

impl Link {
    async fn carry(&self, request: HttpRequest) -> HttpResponse {
        for piece in ZEROS[..request.body().content_length()].chunks(PIECE_BYTES) {
            let sent_at = {
                let mut link = self.0.lock();
                let duration = SECOND.mul_f64(piece.len() as f64 / link.bytes_per_second as f64);
                link.free_at = link.free_at.max(Instant::now()) + duration;
                link.carried += piece.len();
                link.free_at
            };
            sleep_until(sent_at).await;
        }
        let (latency, pauses) = {
            let mut link = self.0.lock();
            let latency = if link.lost > 0 { 86_400 * SECOND } else { link.latency };
            link.lost = link.lost.saturating_sub(1);
            (latency, link.pauses.clone())
        };
        sleep(latency).await;
        let piece = |pause| sleep(pause).map(|()| Ok(Frame::data(Bytes::from_static(&ZEROS[..32 << 10]))));
        HttpResponse::new(HttpResponseBody::new(StreamBody::new(stream::iter(pauses).then(piece))))
    }
}

impl HttpService for Link {
    fn call<'a, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        self.carry(request).map(Ok).boxed()
    }
}

impl HttpConnector for Link {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

struct Store {
    link: Link,
    connector: ControlledConnector,
    /// When each upload of the log has succeeded.
    log_uploads: Mutex<Vec<Instant>>,
    stored: Mutex<usize>,
    keys: AtomicUsize,
}

impl Store {
    /// Makes a few small requests, like a broker that starts.
    async fn new(megabytes_per_second: usize, latency_ms: u64) -> Self {
        let link = Link(Arc::new(Mutex::new(LinkState {
            bytes_per_second: megabytes_per_second * MB,
            latency: Duration::from_millis(latency_ms),
            free_at: Instant::now(),
            carried: 0,
            lost: 0,
            pauses: Vec::new(),
        })));
        let connector = ControlledConnector::alone(link.clone());
        let store =
            Self { link, connector, log_uploads: Mutex::default(), stored: Mutex::default(), keys: 0.into() };
        for _ in 0..3 {
            store.send(Priority::Log, 0).await.unwrap();
        }
        store
    }

    async fn send(&self, priority: Priority, bytes: usize) -> Result<HttpResponse, HttpError> {
        self.send_to(self.keys.fetch_add(1, Relaxed), priority, bytes).await
    }

    async fn send_to(&self, key: usize, priority: Priority, bytes: usize) -> Result<HttpResponse, HttpError> {
        let connector = ControlledConnector { priority, ..self.connector.clone() };
        let mut request = HttpRequest::new(Bytes::from_static(&ZEROS[..bytes]).into());
        *request.uri_mut() = format!("/{key}").parse().unwrap();
        connector.connect(&ClientOptions::new()).unwrap().execute(request).await
    }

    /// Repeats an upload until it succeeds.
    async fn put(&self, priority: Priority, bytes: usize) {
        let key = self.keys.fetch_add(1, Relaxed);
        while self.send_to(key, priority, bytes).await.is_err() {}
        *self.stored.lock() += bytes;
        self.log_uploads.lock().extend((priority == Priority::Log).then(Instant::now));
    }

    async fn put_many(&self, priority: Priority, count: usize, bytes: usize, parallel: usize) {
        stream::iter(0..count).for_each_concurrent(parallel, |_| self.put(priority, bytes)).await;
    }

    /// Returns the share of the link that `work` has used, and the share of its bytes that were repeated.
    async fn measure(&self, work: impl Future) -> (f64, f64) {
        let started = Instant::now();
        self.link.0.lock().carried = 0;
        *self.stored.lock() = 0;
        work.await;
        let link = self.link.0.lock();
        let stored = *self.stored.lock() as f64;
        let capacity = link.bytes_per_second as f64 * started.elapsed().as_secs_f64();
        (stored / capacity, 1.0 - stored / link.carried as f64)
    }
}

#[tokio::test(start_paused = true)]
async fn uploads_fill_a_slow_link_and_are_not_repeated() {
    for rate in [2, 6, 20] {
        for latency_ms in [0, 100, 1500, 3000] {
            let store = Store::new(rate, latency_ms).await;
            let log = store.put_many(Priority::Log, 12 * rate, 8 * MB, 16);
            let segments = store.put_many(Priority::Log, 6 * rate, 16 * MB, 4);
            let parts = store.put_many(Priority::Bulk, 6 * rate, 8 * MB, 2);
            let (used, repeated) = store.measure(futures::future::join3(log, segments, parts)).await;
            assert!(used > 0.7 && repeated == 0.0, "{rate} MB/s, {latency_ms} ms: {used}, {repeated}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_finishes_piece_by_piece_and_the_rate_is_known() {
    let store = Store::new(2, 100).await;
    store.put_many(Priority::Log, 65, 2 * MB, 16).await;
    let longest = store.log_uploads.lock().windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
    assert!(longest < 6 * SECOND, "{longest:?}");
    let rate = store.connector.stats().full_at_rate.unwrap() as usize;
    assert!((MB..3 * MB).contains(&rate), "{rate}");
    sleep(60 * SECOND).await;
    assert_eq!(store.connector.stats().full_at_rate, None);
}

#[tokio::test(start_paused = true)]
async fn a_fast_store_gets_all_uploads_at_once_after_one_round() {
    let store = Store::new(1000, 200).await;
    let started = Instant::now();
    store.put_many(Priority::Log, 2 + 16 * 4, 8 * MB, 16).await;
    assert!(started.elapsed() < 2 * SECOND, "{:?}", started.elapsed());
    assert_eq!(store.connector.stats().full_at_rate, None);
}

#[tokio::test(start_paused = true)]
async fn a_link_that_becomes_slow_repeats_little() {
    for (rate, latency_ms) in [(2, 50), (6, 50), (20, 3000)] {
        let store = Store::new(200, 50).await;
        store.put_many(Priority::Log, 64, 8 * MB, 16).await;
        store.link.0.lock().bytes_per_second = rate * MB;
        store.link.0.lock().latency = Duration::from_millis(latency_ms);
        let manifests = async {
            for _ in 0..10 {
                store.put(Priority::Log, 1000).await;
                sleep(5 * SECOND).await;
            }
        };
        let log = store.put_many(Priority::Log, 40 * rate, 8 * MB, 16);
        let (used, repeated) = store.measure(futures::future::join(log, manifests)).await;
        assert!(used > 0.7 && repeated < 0.1, "{rate} MB/s, {latency_ms} ms: {used}, {repeated}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_log_does_not_wait_behind_other_uploads() {
    let store = Store::new(2, 100).await;
    let log = async {
        for bytes in [1000, MB].repeat(10) {
            timeout(4 * SECOND, store.put(Priority::Log, bytes)).await.unwrap();
        }
    };
    let (_, repeated) =
        store.measure(futures::future::join(store.put_many(Priority::Bulk, 16, 8 * MB, 16), log)).await;
    assert_eq!(repeated, 0.0);
}

#[tokio::test(start_paused = true)]
async fn the_timeout_follows_the_latency_in_both_directions() {
    let store = Store::new(100, 50).await;
    let lost_request = async || {
        store.link.0.lock().lost = 1;
        let started = Instant::now();
        assert_eq!(store.send(Priority::Log, 0).await.unwrap_err().kind(), HttpErrorKind::Timeout);
        started.elapsed()
    };
    assert_eq!(lost_request().await, SECOND);
    store.link.0.lock().latency = 3 * SECOND;
    store.put(Priority::Log, 0).await;
    for _ in 0..100 {
        store.send(Priority::Log, 0).await.unwrap();
    }
    store.link.0.lock().latency = SECOND / 20;
    store.put_many(Priority::Log, 100, 0, 1).await;
    assert_eq!(lost_request().await, SECOND);
}

#[tokio::test(start_paused = true)]
async fn cancelled_uploads_free_the_window() {
    let store = Store::new(2, 100).await;
    join_all((0..16).map(|_| timeout(SECOND, store.put(Priority::Log, 8 * MB)))).await;
    let state = store.connector.controller.0.lock();
    assert!(state.waiting.is_empty() && state.flights.is_empty() && state.load().bytes == 0);
}

#[tokio::test(start_paused = true)]
async fn lost_requests_do_not_raise_the_timeout_of_others() {
    let store = Store::new(100, 50).await;
    for _ in 0..20 {
        store.link.0.lock().lost = 1;
        timeout(2 * SECOND, store.put(Priority::Log, 0)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn uploads_go_on_soon_after_all_in_flight_were_lost() {
    let store = Store::new(200, 50).await;
    store.put_many(Priority::Log, 64, 8 * MB, 16).await;
    store.link.0.lock().lost = 5;
    timeout(6 * SECOND, store.put_many(Priority::Log, 5, 8 * MB, 16)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_download_times_out_if_it_pauses_or_trickles_and_its_next_attempt_gets_longer() {
    let store = Store::new(2, 100).await;
    let download = async |key, pauses| {
        store.link.0.lock().pauses = pauses;
        let body = store.send_to(key, Priority::Bulk, 0).await.unwrap().into_body();
        body.bytes().await.map(drop).map_err(|error| error.kind())
    };
    assert_eq!(download(1, vec![10 * SECOND; 100]).await, Ok(()));
    assert_eq!(download(2, vec![SECOND, 40 * SECOND]).await, Err(HttpErrorKind::Timeout));
    assert_eq!(download(3, vec![20 * SECOND; 100]).await, Err(HttpErrorKind::Timeout));
    assert_eq!(download(3, vec![20 * SECOND; 100]).await, Ok(()));
}
