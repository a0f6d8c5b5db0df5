//! Congestion control: one [`Controller`] for each store sets the timeouts of all requests, and limits the uploads
//! in flight.
//!
//! Socket buffers hide the progress of an upload, so the controller learns from finished requests. It keeps so few
//! bytes in flight that uploads finish within seconds, and allows each a multiple of its expected time. A download
//! shows its progress, and times out only if it pauses or trickles.
//!
//! | Module | Contents |
//! |---|---|
//! | `window` | the estimates of bandwidth and latency |
//! | `retries` | the longer timeouts of repeated requests |
//! | `connector` | applies the controller to HTTP requests |

mod connector;
mod retries;
#[cfg(test)]
mod tests;
mod window;

pub(super) use connector::ControlledConnector;
use parking_lot::Mutex;
use retries::{Retries, Target};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};
pub(super) use window::SMALL_BYTES;
use window::{PeakLatency, Sample, TIMEOUT_FACTOR, Window};

/// The link counts as full for this long after an upload has shown that.
const FULL_FOR: Duration = Duration::from_secs(30);
/// Below the default of `offload.settle_s`, after which the sweep expects no request to be in progress.
const TIMEOUT_MAX: Duration = Duration::from_secs(15 * 60);

/// Who sends a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Priority {
    /// The write-ahead log, for which producers wait. Other uploads do not count against its window.
    Log,
    /// Offloading, its reads, and backups.
    Bulk,
}

impl Priority {
    /// The uploads that may be in flight whatever their size.
    fn uploads_min(self) -> u64 {
        match self {
            Self::Log => 2,
            Self::Bulk => 4,
        }
    }

    /// Listings and the completion of multipart uploads can take long even on a fast store.
    fn timeout_min(self) -> Duration {
        match self {
            Self::Log => Duration::from_secs(1),
            Self::Bulk => Duration::from_secs(30),
        }
    }
}

/// Why one attempt of a request has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AttemptError {
    /// The controller has cancelled it.
    #[error("the object store did not answer within {:.1} s", _0.as_secs_f32())]
    Timeout(Duration),
    /// The status is 429, or a server error.
    #[error("the object store answered with status {0}")]
    Status(u16),
    /// There was no response.
    #[error("the connection to the object store failed")]
    Connection,
}

/// What the controller of a store has observed. The default stands for a store without one, such as a directory.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Congestion {
    /// The bytes of uploads that may be in flight.
    pub window_bytes: Option<u64>,
    /// The bytes per second that the link carries, while uploads fill it.
    pub full_at_rate: Option<u64>,
    /// The duration of a request without a body.
    pub latency: Duration,
    /// The expected duration of the uploads in flight.
    pub transfer_time: Duration,
    /// When a request last succeeded or received bytes.
    pub progressed_at: Option<Instant>,
    /// The latest failed attempt of this client, which may have been repeated since.
    pub failure: Option<(Instant, AttemptError)>,
}

/// A number of uploads, and their size.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    uploads: u64,
    bytes: u64,
}

/// The integral of the load over time, whose differences give averages.
#[derive(Clone, Copy, Debug, Default)]
struct LoadTime {
    upload_seconds: f64,
    byte_seconds: f64,
}

/// The state of the requests of one [`Priority`].
#[derive(Debug, Default)]
struct Client {
    load: Load,
    /// The earliest start of the next upload.
    next_start: Option<Instant>,
    peak: PeakLatency,
    failure: Option<(Instant, AttemptError)>,
}

/// A request in flight.
#[derive(Debug)]
struct Flight {
    bytes: u64,
    started: Instant,
    /// The following are the controller's values at its start.
    load_time: LoadTime,
    delivered: u64,
    rate: f64,
    response_timeout: Duration,
}

/// Orders the waiting requests.
type RequestId = (Priority, u64);

#[derive(Debug, Default)]
struct State {
    window: Window,
    clients: [Client; 2],
    requests: u64,
    /// Each with its size, and a sender that is dropped at its start.
    waiting: BTreeMap<RequestId, (u64, oneshot::Sender<()>)>,
    flights: BTreeMap<RequestId, Flight>,
    /// As of the latest change of the load.
    load_time: Option<(Instant, LoadTime)>,
    /// The total size of the finished uploads.
    delivered: u64,
    retries: Retries,
    timed_out_at: Option<Instant>,
    full_at: Option<Instant>,
    progressed_at: Option<Instant>,
}

impl State {
    fn client(&mut self, priority: Priority) -> &mut Client {
        &mut self.clients[priority as usize]
    }

    fn load(&self) -> Load {
        let [log, bulk] = &self.clients;
        Load { uploads: log.load.uploads + bulk.load.uploads, bytes: log.load.bytes + bulk.load.bytes }
    }

    fn load_time(&self) -> LoadTime {
        let Some((changed_at, before)) = self.load_time else { return LoadTime::default() };
        let seconds = changed_at.elapsed().as_secs_f64();
        let load = self.load();
        LoadTime {
            upload_seconds: before.upload_seconds + load.uploads as f64 * seconds,
            byte_seconds: before.byte_seconds + load.bytes as f64 * seconds,
        }
    }

    fn change_load(&mut self, priority: Priority) -> &mut Load {
        self.load_time = Some((Instant::now(), self.load_time()));
        &mut self.client(priority).load
    }

    /// Reserves the start of an upload. `None` if it need not wait.
    fn reserve_start(&mut self, priority: Priority, bytes: u64) -> Option<Instant> {
        let now = Instant::now();
        let spacing = self.window.spacing(bytes);
        let client = self.client(priority);
        let reserved = client.next_start.filter(|at| *at > now);
        client.next_start = Some(reserved.unwrap_or(now) + spacing);
        reserved
    }

    fn has_room(&self, priority: Priority) -> bool {
        let own = self.clients[priority as usize].load;
        let counted = if priority == Priority::Log { own } else { self.load() };
        own.uploads < priority.uploads_min() || counted.bytes < self.window.bytes()
    }

    fn start(&mut self, id: RequestId, bytes: u64) {
        let priority = id.0;
        if bytes > SMALL_BYTES {
            let load = self.change_load(priority);
            load.uploads += 1;
            load.bytes += bytes;
        }
        let flight = Flight {
            bytes,
            started: Instant::now(),
            load_time: self.load_time(),
            delivered: self.delivered,
            rate: self.window.rate(),
            response_timeout: self.client(priority).peak.timeout(priority.timeout_min()),
        };
        self.flights.insert(id, flight);
    }

    fn start_waiting(&mut self) {
        for priority in [Priority::Log, Priority::Bulk] {
            while self.has_room(priority)
                && let Some((&id, &(bytes, _))) =
                    self.waiting.range((priority, 0)..(priority, u64::MAX)).next()
            {
                self.start(id, bytes);
                self.waiting.remove(&id);
            }
        }
    }

    fn sample(&self, id: RequestId) -> Sample {
        let flight = &self.flights[&id];
        let now = self.load_time();
        let duration = flight.started.elapsed();
        let average = |before: f64, after: f64| (after - before) / duration.as_secs_f64().max(1e-3);
        Sample {
            bytes: flight.bytes,
            uploads: average(flight.load_time.upload_seconds, now.upload_seconds),
            load: average(flight.load_time.byte_seconds, now.byte_seconds) as u64,
            delivered: self.delivered - flight.delivered,
            duration,
        }
    }

    /// The expected time for sending a request's body. It rises when other uploads start, or turn out to be slow.
    fn transfer_time(&self, id: RequestId) -> Duration {
        Duration::from_secs_f64(self.sample(id).shared_bytes() as f64 / self.flights[&id].rate)
    }

    fn deadline(&self, id: RequestId, response_timeout: Duration) -> Instant {
        self.flights[&id].started
            + (response_timeout + self.transfer_time(id) * TIMEOUT_FACTOR).min(TIMEOUT_MAX)
    }
}

/// The congestion controller of one store.
#[derive(Debug, Default)]
pub(crate) struct Controller(Mutex<State>);

impl Controller {
    /// Waits until a request with a body of `bytes` may start. Uploads of one priority start in order.
    async fn admit(self: &Arc<Self>, priority: Priority, target: Target, bytes: u64) -> Permit {
        let reserved = (bytes > SMALL_BYTES).then(|| self.0.lock().reserve_start(priority, bytes));
        if let Some(at) = reserved.flatten() {
            sleep_until(at).await;
        }
        let (sender, started) = oneshot::channel();
        let permit = {
            let mut state = self.0.lock();
            state.requests += 1;
            let id = (priority, state.requests);
            let retry_timeout = state.retries.timeout(target);
            let permit = Permit { controller: self.clone(), id, target, retry_timeout };
            if bytes <= SMALL_BYTES {
                state.start(id, bytes);
                return permit;
            }
            state.waiting.insert(id, (bytes, sender));
            state.start_waiting();
            permit
        };
        let _closed = started.await;
        permit
    }

    fn record_progress(&self) {
        self.0.lock().progressed_at = Some(Instant::now());
    }

    fn download_timed_out(&self, target: Target, timeout: Duration) {
        self.0.lock().retries.timed_out(target, timeout);
    }

    pub(super) fn stats(&self, priority: Priority) -> Congestion {
        let mut state = self.0.lock();
        let rate = state.window.rate();
        Congestion {
            window_bytes: Some(state.window.bytes()),
            full_at_rate: state.full_at.filter(|at| at.elapsed() < FULL_FOR).map(|_| rate as u64),
            latency: state.window.latency(),
            transfer_time: Duration::from_secs_f64(state.load().bytes as f64 / rate),
            progressed_at: state.progressed_at,
            failure: state.client(priority).failure,
        }
    }
}

/// A request's place in the queue, and then in the window. Dropping it frees that place.
struct Permit {
    controller: Arc<Controller>,
    id: RequestId,
    target: Target,
    /// The least time for a response, if an earlier attempt has timed out.
    retry_timeout: Duration,
}

impl Permit {
    /// Completes when the request has timed out, and records that.
    async fn expired(&self) -> AttemptError {
        let response_timeout = self.response_timeout();
        loop {
            let deadline = self.controller.0.lock().deadline(self.id, response_timeout);
            if Instant::now() >= deadline {
                break;
            }
            sleep_until(deadline).await;
        }
        let mut state = self.controller.0.lock();
        let sample = state.sample(self.id);
        let started = state.flights[&self.id].started;
        // Requests that were in flight together shrink the window once.
        if sample.bytes > SMALL_BYTES && state.timed_out_at.is_none_or(|at| at <= started) {
            state.window.timed_out(&sample);
            state.timed_out_at = Some(Instant::now());
        }
        state.retries.timed_out(self.target, response_timeout);
        AttemptError::Timeout(sample.duration)
    }

    fn failed(&self, error: AttemptError) {
        self.controller.0.lock().client(self.id.0).failure = Some((Instant::now(), error));
    }

    /// Records a response that the store has sent after reading the whole request.
    fn answered(&self) {
        let mut state = self.controller.0.lock();
        let sample = state.sample(self.id);
        let latency = match sample.bytes {
            ..=SMALL_BYTES => sample.duration,
            _ => sample.duration.saturating_sub(state.transfer_time(self.id)).max(state.window.latency()),
        };
        state.client(self.id.0).peak.answered(latency);
        state.retries.answered(self.target);
        if state.window.answered(&sample) {
            state.full_at = Some(Instant::now());
        }
        // Only a finished upload shows that the link is slow. After a timeout, the others may be lost too.
        if sample.bytes > SMALL_BYTES {
            let rate = state.window.rate();
            state.flights.values_mut().for_each(|flight| flight.rate = flight.rate.min(rate));
        }
        state.delivered += sample.bytes;
        state.progressed_at = Some(Instant::now());
    }

    /// The time that the request was allowed for its response to begin.
    fn response_timeout(&self) -> Duration {
        self.controller.0.lock().flights[&self.id].response_timeout.max(self.retry_timeout)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.controller.0.lock();
        state.waiting.remove(&self.id);
        if let Some(flight) = state.flights.remove(&self.id).filter(|flight| flight.bytes > SMALL_BYTES) {
            let load = state.change_load(self.id.0);
            load.uploads -= 1;
            load.bytes -= flight.bytes;
            state.start_waiting();
        }
    }
}
