//! Applies a [`Controller`] to HTTP requests. It is below all retry loops, so it sees each attempt.

use super::retries::Target;
use super::{AttemptError, Congestion, Controller, Priority, SMALL_BYTES};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http_body::{Body, Frame, SizeHint};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep, timeout};

/// The timeout of requests to other services, such as those that issue tokens.
const OTHER_TIMEOUT: Duration = Duration::from_secs(30);
/// A response may always pause for this long, because TCP does so after repeated losses.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// A response must deliver this much in the time for which it may pause.
const STEP_BYTES: usize = 64 << 10;

/// Tells whether a request goes to the store.
type Filter = Arc<dyn Fn(&HttpRequest) -> bool + Send + Sync>;

/// An HTTP connector whose clients follow a [`Controller`].
#[derive(Clone)]
pub(in crate::blob) struct ControlledConnector {
    pub(in crate::blob) to: Arc<dyn HttpConnector>,
    pub(in crate::blob) controller: Arc<Controller>,
    pub(in crate::blob) priority: Priority,
    pub(in crate::blob) is_for_store: Filter,
}

impl ControlledConnector {
    /// A connector with a controller of its own.
    #[cfg(test)]
    pub(in crate::blob) fn alone(to: impl HttpConnector) -> Self {
        let is_for_store = Arc::new(|_: &HttpRequest| true);
        Self { to: Arc::new(to), controller: Arc::default(), priority: Priority::Bulk, is_for_store }
    }

    pub(in crate::blob) fn stats(&self) -> Congestion {
        self.controller.stats(self.priority)
    }
}

impl fmt::Debug for ControlledConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to.fmt(f)
    }
}

impl HttpConnector for ControlledConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Service { inner: self.to.connect(options)?, connector: self.clone() }))
    }
}

#[derive(Debug)]
struct Service {
    inner: HttpClient,
    connector: ControlledConnector,
}

fn timed_out(error: AttemptError) -> HttpError {
    HttpError::new(HttpErrorKind::Timeout, error)
}

impl Service {
    async fn send_to_store(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let ControlledConnector { controller, priority, .. } = &self.connector;
        let bytes = request.body().content_length() as u64;
        let target = Target::of(&request);
        let permit = controller.admit(*priority, target, bytes).await;
        let response = tokio::select! {
            biased;
            response = self.inner.execute(request) => {
                response.inspect_err(|_| permit.failed(AttemptError::Connection))?
            }
            error = permit.expired() => {
                permit.failed(error);
                return Err(timed_out(error));
            }
        };
        match response.status().as_u16() {
            200..300 => permit.answered(),
            404 | 412 if bytes <= SMALL_BYTES => permit.answered(),
            status @ (429 | 500..) => permit.failed(AttemptError::Status(status)),
            // A store may refuse a request before it has read the body, so this says nothing about the link.
            _ => {}
        }
        let progress = response.status().is_success().then(|| (controller.clone(), target));
        Ok(WatchedBody::wrap(response, permit.response_timeout().max(PAUSE_MIN), progress))
    }

    async fn send_elsewhere(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = timeout(OTHER_TIMEOUT, self.inner.execute(request)).await;
        let response = response.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))??;
        Ok(WatchedBody::wrap(response, OTHER_TIMEOUT, None))
    }
}

impl HttpService for Service {
    fn call<'a, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        if (self.connector.is_for_store)(&request) {
            self.send_to_store(request).boxed()
        } else {
            self.send_elsewhere(request).boxed()
        }
    }
}

/// The body of a response, which fails if its reader waits for `step_timeout` in all without receiving [`STEP_BYTES`].
struct WatchedBody {
    inner: HttpResponseBody,
    step_timeout: Duration,
    /// The bytes of the current step, and the time that is left for it.
    received: usize,
    time_left: Duration,
    /// Runs while the reader waits.
    timer: Option<Pin<Box<Sleep>>>,
    /// Records each step as progress, and gives the next attempt longer after a timeout.
    controller: Option<(Arc<Controller>, Target)>,
}

impl WatchedBody {
    fn wrap(
        response: HttpResponse,
        step_timeout: Duration,
        controller: Option<(Arc<Controller>, Target)>,
    ) -> HttpResponse {
        response.map(|inner| {
            let time_left = step_timeout;
            HttpResponseBody::new(Self {
                inner,
                step_timeout,
                received: 0,
                time_left,
                timer: None,
                controller,
            })
        })
    }

    fn count(&mut self, bytes: usize) {
        if let Some(timer) = self.timer.take() {
            self.time_left = timer.deadline().saturating_duration_since(Instant::now());
        }
        self.received += bytes;
        if self.received >= STEP_BYTES {
            self.received = 0;
            self.time_left = self.step_timeout;
            if let Some((controller, _)) = &self.controller {
                controller.record_progress();
            }
        }
    }
}

impl Body for WatchedBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.inner).poll_frame(cx) {
            if let Some(Ok(frame)) = &frame {
                self.count(frame.data_ref().map_or(0, Bytes::len));
            }
            return Poll::Ready(frame);
        }
        let time_left = self.time_left;
        ready!(self.timer.get_or_insert_with(|| Box::pin(sleep(time_left))).poll_unpin(cx));
        if let Some((controller, target)) = &self.controller {
            controller.download_timed_out(*target, self.step_timeout);
        }
        Poll::Ready(Some(Err(timed_out(AttemptError::Timeout(self.step_timeout)))))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
