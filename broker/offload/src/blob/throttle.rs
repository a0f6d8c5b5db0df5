//! Adaptive rate limiting of store requests.
//!
//! There is no limit until the store responds with 429 or 503. The rate then drops by 30 % for each second
//! with such a response, and rises linearly in between. The limit is lifted after a minute without one. It
//! covers all requests of the process to the store, including retries. `Retry-After` pauses all requests, for
//! at most [`RETRY_AFTER_MAX`].
//!
//! [`Throttle`] computes the delays without I/O. [`ThrottledConnector`] applies them below the signing and
//! retry layers. If a signature expires while its request waits, the store rejects the request, as intended.

use super::congestion::{Congestion, ControlledConnector};
use geminga_common::clock::{Clock, Mono};
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService};
use parking_lot::Mutex;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Minimum rate, in requests per second.
const RATE_MIN: f64 = 4.0;
/// How much the request rate limit recovers each second, in requests per second.
const INCREASE: f64 = 2.0;
/// Factor applied to the rate after a throttling response.
const DECREASE: f64 = 0.7;
/// The window for measuring the request rate. The rate is reduced at most once per window.
const WINDOW: Duration = Duration::from_secs(1);
/// The limit is lifted after this long without a throttling response.
const RESET_AFTER: Duration = Duration::from_secs(60);

/// Cap on `Retry-After`. Without it, one header could stop all readers for an hour and let queued signatures
/// expire.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(20);

/// Statistics on the object store's rate limiting (429 and 503 responses), the resulting delays, and congestion.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct ThrottleStats {
    /// Responses with status 429 or 503.
    pub refused: u64,
    /// Requests that the broker delayed because the object store was throttling.
    pub held: u64,
    /// Total time for which requests were delayed, in microseconds.
    pub held_us: u64,
    /// Throttling responses with a non-zero `Retry-After`.
    pub retry_afters: u64,
    /// The current limit in requests per second; `None` if there is none.
    pub rate: Option<f64>,
    /// How long requests have been outstanding without any response, beyond the time that their uploads need.
    pub silent: Duration,
    /// The state of the link to the store.
    pub congestion: Congestion,
}

/// The adaptive limit on the request rate to one object store.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    rate: Option<f64>,
    /// Replaces [`RATE_MIN`] if it is higher.
    floor: f64,
    /// Earliest time for the next request.
    next: Mono,
    /// End of the pause that `Retry-After` asked for.
    paused_until: Mono,
    /// Time of the last 429 or 503 response.
    refused: Mono,
    /// When the rate limit was last decreased.
    cut: Option<Mono>,
    /// When the rate limit was last increased.
    raised: Mono,
    /// Start of the current one-second window in which the request rate is measured.
    span: Mono,
    /// The request counts of the current and the previous one-second window.
    sent: (u64, u64),
    /// Number of requests that were sent and have not finished.
    waiting: u64,
    /// Time of the last response, or of the first request after an idle period.
    silent_since: Mono,
    stats: ThrottleStats,
}

impl Throttle {
    /// Reserves a send time for a request under the rate limit, and returns how long the request must wait.
    pub(super) fn reserve(&mut self, now: Mono) -> Duration {
        if now.saturating_sub(self.span) >= WINDOW {
            self.sent = (0, if now.saturating_sub(self.span) < WINDOW * 2 { self.sent.0 } else { 0 });
            self.span = now;
        }
        self.sent.0 += 1;
        self.rise(now);
        let Some(rate) = self.rate else { return Duration::ZERO };
        let at = self.next.max(self.paused_until).max(now);
        self.next = at + Duration::from_secs_f64(1.0 / rate);
        let wait = at.saturating_sub(now);
        if !wait.is_zero() {
            self.stats.held += 1;
            self.stats.held_us += wait.as_micros() as u64;
        }
        wait
    }

    /// Records a throttling response and its `Retry-After`, if any.
    pub(super) fn refused(&mut self, now: Mono, after: Option<Duration>) {
        self.stats.refused += 1;
        if let Some(after) = after.filter(|after| !after.is_zero()) {
            self.stats.retry_afters += 1;
            self.paused_until = self.paused_until.max(now + after.min(RETRY_AFTER_MAX));
        }
        self.refused = now;
        if self.cut.is_some_and(|cut| now.saturating_sub(cut) < WINDOW) {
            return;
        }
        self.rise(now);
        let seen = self.sent.0.max(self.sent.1) as f64 / WINDOW.as_secs_f64();
        self.rate = Some((self.rate.unwrap_or(seen).min(seen) * DECREASE).max(RATE_MIN).max(self.floor));
        self.cut = Some(now);
        self.raised = now;
    }

    fn rise(&mut self, now: Mono) {
        if let Some(rate) = self.rate {
            let expired = now.saturating_sub(self.refused) >= RESET_AFTER;
            self.rate = (!expired).then(|| rate + INCREASE * now.saturating_sub(self.raised).as_secs_f64());
            self.raised = now;
        }
    }

    /// Records that a request was sent.
    fn sent(&mut self, now: Mono) {
        if self.waiting == 0 {
            self.silent_since = now;
        }
        self.waiting += 1;
    }

    /// Records that a request got a response, failed or was cancelled.
    fn finished(&mut self, now: Mono, answered: bool) {
        self.waiting -= 1;
        if answered {
            self.silent_since = now;
        }
    }

    /// Returns current statistics.
    pub(super) fn stats(&mut self, now: Mono) -> ThrottleStats {
        self.rise(now);
        let silent = if self.waiting > 0 { now.saturating_sub(self.silent_since) } else { Duration::ZERO };
        ThrottleStats { rate: self.rate, silent, ..self.stats }
    }
}

/// An HTTP connector whose clients share one [`Throttle`].
#[derive(Clone)]
pub(super) struct ThrottledConnector {
    to: ControlledConnector,
    throttle: Arc<Mutex<Throttle>>,
    clock: Arc<dyn Clock>,
}

struct Service {
    inner: HttpClient,
    connector: ThrottledConnector,
}

impl ThrottledConnector {
    /// Wraps the HTTP connector `to`, so that its requests slow down when the object store throttles them.
    pub(super) fn new(clock: Arc<dyn Clock>, to: ControlledConnector) -> Self {
        Self { to, throttle: Arc::default(), clock }
    }

    /// Never limits the rate below this many requests per second.
    pub(super) fn with_floor(self, rate: f64) -> Self {
        self.throttle.lock().floor = rate;
        self
    }

    pub(super) fn stats(&self) -> ThrottleStats {
        let congestion = self.to.stats();
        let stats = self.throttle.lock().stats(self.clock.mono());
        ThrottleStats { congestion, silent: stats.silent.saturating_sub(congestion.transfer_time), ..stats }
    }
}

/// Counts a request as outstanding until dropped, which also covers cancellation.
struct Sent<'a> {
    connector: &'a ThrottledConnector,
    answered: bool,
}

impl<'a> Sent<'a> {
    fn new(connector: &'a ThrottledConnector) -> Self {
        connector.throttle.lock().sent(connector.clock.mono());
        Self { connector, answered: false }
    }

    async fn answered<T, E>(mut self, answer: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let answer = answer.await;
        self.answered = answer.is_ok();
        answer
    }
}

impl Drop for Sent<'_> {
    fn drop(&mut self) {
        self.connector.throttle.lock().finished(self.connector.clock.mono(), self.answered);
    }
}

impl std::fmt::Debug for ThrottledConnector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.throttle.lock().fmt(f)
    }
}

impl std::fmt::Debug for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.connector.fmt(f)
    }
}

impl HttpConnector for ThrottledConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let inner = self.to.connect(options)?;
        Ok(HttpClient::new(Service { inner, connector: self.clone() }))
    }
}

impl HttpService for Service {
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'b>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(async move {
            let ThrottledConnector { throttle, clock, .. } = &self.connector;
            let wait = throttle.lock().reserve(clock.mono());
            if !wait.is_zero() {
                tokio::time::sleep(wait).await;
            }
            let answer = Sent::new(&self.connector).answered(self.inner.execute(request)).await?;
            if matches!(answer.status().as_u16(), 429 | 503) {
                let after = answer.headers().get("retry-after");
                let after = after.and_then(|value| retry_after(value.as_bytes(), clock.wall_ms()));
                throttle.lock().refused(clock.mono(), after);
            }
            Ok(answer)
        })
    }
}

/// Parses `Retry-After`, which is either seconds or an HTTP date.
fn retry_after(value: &[u8], now_ms: u64) -> Option<Duration> {
    let text = std::str::from_utf8(value).ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let at = httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    Some(at.saturating_sub(Duration::from_millis(now_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Mono {
        Mono::ZERO + Duration::from_millis(ms)
    }

    #[test]
    fn there_is_no_limit_before_a_throttling_response() {
        let mut throttle = Throttle::default();
        assert!((0..1000).all(|ms| throttle.reserve(at(ms)).is_zero()));
        assert_eq!(throttle.stats(at(1000)), ThrottleStats::default());
    }

    #[test]
    fn the_rate_stays_above_its_floor_during_an_outage() {
        let mut throttle = Throttle { floor: 200.0, ..Throttle::default() };
        (0..30).for_each(|second| throttle.refused(at(second * 1000), None));
        assert!((0..100).all(|_| throttle.reserve(at(30_000)) < Duration::from_millis(500)));
    }

    #[test]
    fn throttling_cuts_the_rate_which_then_recovers() {
        let mut throttle = Throttle::default();
        for ms in (0..1000).step_by(10) {
            throttle.reserve(at(ms));
        }
        throttle.refused(at(1000), None);
        throttle.refused(at(1001), None);
        assert_eq!(
            throttle.stats(at(1001)).rate.map(f64::round),
            Some(70.0),
            "one cut for answers of one second"
        );
        let waits: Vec<_> = (0..10).map(|_| throttle.reserve(at(1001))).collect();
        assert!(waits.windows(2).all(|two| two[0] < two[1]), "{waits:?}");
        assert!((100..150).contains(&waits[9].as_millis()), "{waits:?}");
        assert_eq!(throttle.stats(at(11_000)).rate.map(f64::round), Some(90.0));
        let stats = throttle.stats(at(61_002));
        assert_eq!((stats.rate, stats.refused, stats.held), (None, 2, 9));
        assert!(throttle.reserve(at(61_002)).is_zero());
    }

    #[test]
    fn the_rate_has_a_lower_bound() {
        let mut throttle = Throttle::default();
        let mut now = 0;
        let mut asked = 0;
        while now < 60_000 {
            now += 1 + throttle.reserve(at(now)).as_millis() as u64;
            throttle.refused(at(now), None);
            asked += 1;
        }
        assert!((200..500).contains(&asked), "{asked} requests in a minute");
    }

    #[test]
    fn retry_after_is_honoured_up_to_the_cap() {
        let seconds = Duration::from_secs;
        for (value, waits) in
            [(seconds(3), seconds(3)), (seconds(3_600), RETRY_AFTER_MAX), (seconds(0), seconds(0))]
        {
            let mut throttle = Throttle::default();
            assert!((0..100).all(|_| throttle.reserve(at(0)).is_zero()));
            throttle.refused(at(0), Some(value));
            let first = throttle.reserve(at(0));
            assert!((waits..waits + seconds(1)).contains(&first), "{value:?}: {first:?}");
            assert!(throttle.reserve(at(0)) > first, "requests are still spaced out after the pause");
            assert_eq!(throttle.stats(at(0)).retry_afters, u64::from(!value.is_zero()));
        }
        let mut throttle = Throttle::default();
        throttle.refused(at(0), Some(seconds(5)));
        throttle.refused(at(100), Some(seconds(1)));
        assert!(throttle.reserve(at(200)) >= seconds(4), "a later answer does not shorten it");
        assert!(throttle.reserve(at(6_000)) < seconds(1), "it is over");
    }

    #[test]
    fn a_store_is_silent_while_requests_wait_and_none_is_answered() {
        let mut throttle = Throttle::default();
        let silent = |throttle: &mut Throttle, ms| throttle.stats(at(ms)).silent.as_millis();
        assert_eq!(silent(&mut throttle, 9_000), 0, "nothing was asked");
        throttle.sent(at(10_000));
        throttle.sent(at(12_000));
        assert_eq!(silent(&mut throttle, 13_000), 3_000);
        throttle.finished(at(14_000), true);
        assert_eq!(silent(&mut throttle, 15_000), 1_000, "one of two was answered");
        throttle.sent(at(16_000));
        throttle.finished(at(20_000), false);
        assert_eq!(silent(&mut throttle, 20_000), 6_000, "a cancelled request is not a response");
        throttle.finished(at(21_000), false);
        assert_eq!(silent(&mut throttle, 30_000), 0);
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let said = |text: &str| retry_after(text.as_bytes(), 784_111_777_000);
        assert_eq!(said("120"), Some(Duration::from_secs(120)));
        assert_eq!(said("Sun, 06 Nov 1994 08:49:47 GMT"), Some(Duration::from_secs(10)));
        assert_eq!(said("Sun, 06 Nov 1994 08:49:07 GMT"), Some(Duration::ZERO), "it is past");
        assert_eq!((said("soon"), said("-1"), said("")), (None, None, None));
    }

    /// Responds to every request with 503 and `Retry-After`.
    #[derive(Debug)]
    struct Refuses;

    impl HttpService for Refuses {
        fn call<'a, 'b>(
            &'a self,
            _: HttpRequest,
        ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'b>>
        where
            'a: 'b,
            Self: 'b,
        {
            let body = object_store::client::HttpResponseBody::from(bytes::Bytes::new());
            let mut answer = HttpResponse::new(body);
            *answer.status_mut() = 503.try_into().unwrap();
            answer.headers_mut().insert("retry-after", "7".parse().unwrap());
            Box::pin(std::future::ready(Ok(answer)))
        }
    }

    #[tokio::test]
    async fn retry_after_delays_the_next_request() {
        let clock = Arc::new(geminga_common::clock::ManualClock::at_wall_ms(0));
        let to = ControlledConnector::alone(object_store::client::ReqwestConnector::default());
        let connector = ThrottledConnector { to, throttle: Arc::default(), clock };
        let service = Service { inner: HttpClient::new(Refuses), connector };
        service.call(HttpRequest::new(Vec::new().into())).await.unwrap();
        let wait = service.connector.throttle.lock().reserve(Mono::ZERO);
        assert!(wait >= Duration::from_secs(7), "{wait:?}");
        assert_eq!(service.connector.stats().retry_afters, 1);
    }
}
