//! Sends requests and opens streams to other brokers.

use crate::frame::{self, PAYLOAD_MAX};
use crate::handshake::{Identity, Service};
use crate::pool::{Pool, Route};
use crate::transport::{CallError, PeerLink, Transfer};
use bytes::Bytes;
use geminga_common::tls::{self, Stream};
use geminga_common::zones::{FindMeter, Meter};
use std::io::ErrorKind;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

/// The time allowed for connecting and for the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

impl CallError {
    fn connect_timeout() -> Self {
        Self::NotSent("no connection in time".to_owned())
    }
}

/// This broker's end of the link. Cheap to clone.
#[derive(Clone)]
pub struct Link {
    pub(crate) identity: Arc<Identity>,
    pool: Arc<Pool>,
    meters: Arc<OnceLock<FindMeter>>,
}

/// Closes a route's idle connections if a caller gives up after a long wait, as a timeout here would.
struct Unanswered<'a> {
    route: Option<&'a Route>,
    since: Instant,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some(route) = self.route.filter(|_| self.since.elapsed() >= CONNECT_TIMEOUT) {
            route.clear();
        }
    }
}

impl Link {
    /// Creates the link. Connections are opened on demand.
    #[must_use]
    pub fn new(identity: Identity) -> Self {
        Self { identity: Arc::new(identity), pool: Arc::default(), meters: Arc::default() }
    }

    /// Counts the bytes of all later requests and streams. Only the first call has an effect.
    pub fn set_meters(&self, find: FindMeter) {
        self.meters.get_or_init(|| find);
    }

    /// The meter for a stream from [`Self::open_stream`].
    #[must_use]
    pub fn meter(&self, address: &str) -> Meter {
        self.meters.get().map(|find| find(address)).unwrap_or_default()
    }

    /// Sends a request once to the broker whose link listens on `address`, and returns the response.
    ///
    /// # Errors
    /// The peer cannot be reached, is not a broker of this cluster, or does not answer within `timeout`.
    pub async fn request(
        &self,
        service: Service,
        address: &str,
        request: &[u8],
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let route = self.pool.route(address, service);
        let deadline = Instant::now() + timeout;
        let _permit =
            timeout_at(deadline, route.permits.acquire()).await.map_err(|_| CallError::connect_timeout())?;
        let mut stream = match route.take() {
            Some(stream) => stream,
            None => self.connect(address, service, deadline).await?,
        };
        let exchange = async {
            let mut stream = self.meter(address).wrap(&mut stream);
            frame::write(&mut stream, request).await?;
            frame::read(&mut stream, PAYLOAD_MAX).await
        };
        let mut unanswered = Unanswered { route: Some(&route), since: Instant::now() };
        let reason = match timeout_at(deadline, exchange).await {
            Ok(Ok(response)) => {
                unanswered.route = None;
                route.put(stream);
                return Ok(response);
            }
            Ok(Err(error)) => tls::explain(&error),
            Err(_) => format!("no answer within {timeout:?}"),
        };
        route.clear();
        Err(CallError::NoAnswer(reason))
    }

    /// Opens a stream of a service that uses them. The peer's [`crate::Handler::stream`] receives `header`.
    ///
    /// # Errors
    /// The peer cannot be reached, or is not a broker of this cluster.
    pub async fn open_stream(
        &self,
        service: Service,
        address: &str,
        header: &[u8],
    ) -> Result<Stream, CallError> {
        let route = self.pool.route(address, service);
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        // The permit covers only the handshake, so that many reconnecting clients do not fill the peer's port.
        let _permit =
            timeout_at(deadline, route.permits.acquire()).await.map_err(|_| CallError::connect_timeout())?;
        let mut stream = self.connect(address, service, deadline).await?;
        frame::write(&mut stream, header).await?;
        Ok(stream)
    }

    async fn connect(&self, address: &str, service: Service, deadline: Instant) -> Result<Stream, CallError> {
        let connect = async {
            let handshake = self.identity.connect(dial(address).await?, address, service);
            handshake.await.map_err(CallError::from)
        };
        let deadline = deadline.min(Instant::now() + CONNECT_TIMEOUT);
        // Boxed, so that the state of a TLS handshake does not enlarge every caller's future.
        timeout_at(deadline, Box::pin(connect)).await.unwrap_or_else(|_| Err(CallError::connect_timeout()))
    }
}

/// Connects to one of the host's addresses. The error is [`CallError::Refused`] only if all of them refuse.
async fn dial(address: &str) -> Result<TcpStream, CallError> {
    let resolved = tokio::net::lookup_host(address).await?;
    let mut failure = None;
    for candidate in resolved {
        match TcpStream::connect(candidate).await {
            Ok(socket) => return Ok(socket),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                failure.get_or_insert(CallError::Refused);
            }
            Err(error) => failure = Some(error.into()),
        }
    }
    Err(failure.unwrap_or_else(|| CallError::NotSent("the host name has no address".to_owned())))
}

impl PeerLink for Link {
    fn call<'a>(
        &'a self,
        service: Service,
        address: &'a str,
        request: Bytes,
        timeout: Duration,
    ) -> Transfer<'a, Bytes> {
        Box::pin(async move { self.request(service, address, &request, timeout).await })
    }
}
