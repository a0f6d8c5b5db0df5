//! Counts requests and bytes per tenant at the HTTP layer. It sits below all retry logic, so it sees what the
//! store bills. Requests to other hosts, such as credential services, are not counted.
//!
//! Every request starts on the low-priority pool, from any caller. A connection stays on the runtime
//! that created it, so this keeps TLS and socket I/O off the threads that serve publishers.

use crate::cost::{Account, Kind};
use crate::key;
use crate::meters::Meters;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_common::ids::TopicId;
use geminga_common::low_priority::LowPriorityPool;
use http_body_util::BodyExt as _;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService, ReqwestConnector,
};
use object_store::path::Path;
use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

/// An HTTP connector whose clients count the requests to one bucket.
#[derive(Clone)]
pub(super) struct Metered {
    meters: Meters,
    bucket: String,
    /// The endpoint's path, which precedes the bucket name. Usually empty.
    below: String,
    pool: LowPriorityPool,
}

/// An HTTP client that counts its object store requests and their bytes per tenant.
struct Client {
    to: Metered,
    inner: HttpClient,
}

impl Metered {
    pub(super) fn new(meters: Meters, bucket: &str, endpoint: &str, pool: LowPriorityPool) -> Self {
        let path = endpoint.split_once("://").and_then(|(_, rest)| rest.split_once('/'));
        let path = path.map_or("", |(_, path)| path.trim_matches('/'));
        let below = if path.is_empty() { String::new() } else { format!("/{path}") };
        Self { meters, bucket: bucket.to_owned(), below, pool }
    }

    pub(super) fn is_for_bucket(&self, request: &HttpRequest) -> bool {
        let uri = request.uri();
        let path = plain(uri.path());
        let own_host = uri.host().and_then(|host| host.strip_prefix(&self.bucket));
        let in_path = path.strip_prefix(&self.below).and_then(|path| path.strip_prefix('/'));
        let in_path = in_path.and_then(|path| path.strip_prefix(&self.bucket));
        let begins = |rest: Option<&str>, with: char| rest.is_some_and(|rest| rest.starts_with(with));
        begins(own_host, '.') || begins(in_path, '/') || in_path == Some("")
    }

    /// Returns a request's kind and its tenant's usage counters, or `None` if it does not go to the bucket.
    fn account(&self, request: &HttpRequest) -> Option<(Kind, Arc<Account>)> {
        if !self.is_for_bucket(request) {
            return None;
        }
        let path = plain(request.uri().path());
        let query = request.uri().query().unwrap_or_default();
        let kind = kind(request.method().as_str(), query)?;
        let topic = topic_of(&path, query, request.body().as_bytes().map(AsRef::as_ref));
        Some((kind, self.meters.account(topic)))
    }
}

impl Client {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let inner = self.inner.clone();
        let sent = self.to.pool.run(async move { inner.execute(request).await }).await;
        sent.unwrap_or_else(|stopped| Err(HttpError::new(HttpErrorKind::Interrupted, stopped)))
    }
}

impl HttpConnector for Metered {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let inner = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(Client { to: self.clone(), inner }))
    }
}

impl HttpService for Client {
    fn call<'a, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        async move {
            let Some((kind, account)) = self.to.account(&request) else {
                return self.send(request).await;
            };
            account.request(kind, request.body().content_length() as u64);
            let (head, body) = self.send(request).await?.into_parts();
            let counted = body.map_frame(move |frame| {
                account.received(frame.data_ref().map_or(0, |data| data.len() as u64));
                frame
            });
            Ok(HttpResponse::from_parts(head, HttpResponseBody::new(counted)))
        }
        .boxed()
    }
}

impl fmt::Debug for Metered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "counted requests to {}", self.bucket)
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to.fmt(f)
    }
}

/// Percent-decodes a path. Google's client escapes the slashes in a key.
fn plain(path: &str) -> Cow<'_, str> {
    match Path::from_url_path(path) {
        Ok(plain) if path.contains('%') => Cow::Owned(format!("/{plain}")),
        _ => Cow::Borrowed(path),
    }
}

fn names(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

fn kind(method: &str, query: &str) -> Option<Kind> {
    let has = |wanted: &str| names(query).any(|(name, _)| name == wanted);
    Some(match method {
        "HEAD" => Kind::Head,
        "DELETE" => Kind::Delete,
        "POST" if has("delete") => Kind::Delete,
        "GET" if has("uploads") || has("list-type") || has("comp") => Kind::List,
        "GET" => Kind::Get,
        "POST" if has("uploads") || has("uploadId") => Kind::Multipart,
        "PUT" if has("uploadId") || has("comp") => Kind::Multipart,
        "PUT" => Kind::Put,
        _ => return None,
    })
}

/// Finds a request's topic from its path, its listing prefix, or the first key of a bulk delete.
fn topic_of(path: &str, query: &str, body: Option<&[u8]>) -> Option<TopicId> {
    let listed = || {
        let (_, prefix) = names(query).find(|(name, _)| *name == "prefix")?;
        key::topic_of(&prefix.replace("%2F", "/"))
    };
    let removed = || {
        let text = std::str::from_utf8(body?).ok()?;
        key::topic_of(text.split_once("<Key>")?.1.split_once("</Key>")?.0)
    };
    key::topic_of(path).or_else(listed).or_else(removed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cost::Usage;
    use geminga_common::clock::ManualClock;

    const KEY: &str = "/bucket/pre/c/202611/dd/1/7-000000000000000a";

    #[test]
    fn requests_have_the_kinds_that_stores_bill() {
        let kinds = [
            ("PUT", "", Kind::Put),
            ("PUT", "X-Amz-Expires=60&X-Amz-Signature=uploads", Kind::Put),
            ("GET", "", Kind::Get),
            ("HEAD", "", Kind::Head),
            ("GET", "list-type=2&prefix=c", Kind::List),
            ("GET", "uploads=&prefix=c", Kind::List),
            ("POST", "delete", Kind::Delete),
            ("DELETE", "", Kind::Delete),
            ("DELETE", "uploadId=x", Kind::Delete),
            ("POST", "uploads=", Kind::Multipart),
            ("PUT", "partNumber=1&uploadId=x", Kind::Multipart),
            ("POST", "uploadId=x", Kind::Multipart),
            ("PUT", "sp=w&sig=x&comp=block&blockid=00000001", Kind::Multipart),
            ("GET", "restype=container&comp=list&prefix=c", Kind::List),
        ];
        for (method, query, wanted) in kinds {
            assert_eq!(kind(method, query), Some(wanted), "{method} {query}");
        }
    }

    #[test]
    fn the_topic_is_read_from_path_prefix_and_body() {
        let object = key::object(
            "c",
            1_790_000_000_000,
            TopicId(41),
            geminga_common::ids::LedgerId(9),
            key::AttemptId(5),
        );
        let body = format!("<Delete><Object><Key>pre/{object}</Key></Object></Delete>");
        assert_eq!(topic_of(&format!("/bucket/pre/{object}"), "", None), Some(TopicId(41)));
        let prefix = format!("uploads=&prefix=pre%2F{}", object.replace('/', "%2F"));
        assert_eq!(topic_of("/bucket", &prefix, None), Some(TopicId(41)));
        assert_eq!(topic_of("/bucket", "delete", Some(body.as_bytes())), Some(TopicId(41)));
        for other in ["/bucket/pre/c/geminga.id", KEY, "/", ""] {
            assert_eq!(topic_of(other, "", None), None, "{other}: its hash is not that of a topic 1");
        }
    }

    #[test]
    fn requests_to_other_hosts_are_not_counted() {
        let meters = Meters::new(Arc::new(ManualClock::at_wall_ms(0)));
        let metered = Metered::new(meters.clone(), "bucket", "", LowPriorityPool::inline());
        let counted = |uri: &str| {
            let mut request = HttpRequest::new(Vec::new().into());
            *request.uri_mut() = uri.parse().unwrap();
            metered.account(&request).is_some()
        };
        for ours in
            ["http://s3:9/bucket/c/x", "http://s3/bucket?uploads", "https://bucket.s3.eu.amazonaws.com/c/x"]
        {
            assert!(counted(ours), "{ours}");
        }
        for other in
            ["http://169.254.169.254/latest/api/token", "http://s3/bucket2/c/x", "https://sts.amazonaws.com/"]
        {
            assert!(!counted(other), "{other}");
        }
        assert!(meters.usage_by_tenant().iter().all(|(_, bill)| *bill == Usage::default()));
    }

    #[test]
    fn buckets_are_recognised_under_an_endpoint_path_and_when_escaped() {
        let meters = Meters::new(Arc::new(ManualClock::at_wall_ms(0)));
        let counted = |bucket: &str, endpoint: &str, uri: &str| {
            let mut request = HttpRequest::new(Vec::new().into());
            *request.uri_mut() = uri.parse().unwrap();
            Metered::new(meters.clone(), bucket, endpoint, LowPriorityPool::inline())
                .account(&request)
                .is_some()
        };
        let emulator = "http://127.0.0.1:1/account/";
        assert!(counted("box", emulator, "http://127.0.0.1:1/account/box/c/x"));
        assert!(!counted(
            "box",
            emulator,
            "http://127.0.0.1:1/account/?restype=service&comp=userdelegationkey"
        ));
        assert!(counted("a-b", "", "https://storage.googleapis.com/a%2Db/c%2F7%2D1"));
        assert!(!counted("a-b", "", "https://iamcredentials.googleapis.com/v1/projects/-/x"));
    }

    /// A fake for tests that reports which thread an HTTP request runs on.
    #[derive(Debug)]
    struct Probe(std::sync::mpsc::SyncSender<std::thread::ThreadId>);

    impl HttpService for Probe {
        fn call<'a, 'b>(&'a self, _: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
        where
            'a: 'b,
            Self: 'b,
        {
            async move {
                self.0.send(std::thread::current().id()).unwrap();
                Ok(HttpResponse::new(HttpResponseBody::new(
                    http_body_util::Empty::new().map_err(|e| match e {}),
                )))
            }
            .boxed()
        }
    }

    #[tokio::test]
    async fn all_requests_start_on_the_low_priority_pool() {
        let tasks = geminga_common::tasks::TaskGroup::new();
        let pool = LowPriorityPool::new(&tasks, "lane", 1).unwrap();
        let meters = Meters::new(Arc::new(ManualClock::at_wall_ms(0)));
        let (sender, receiver) = std::sync::mpsc::sync_channel(4);
        let to = Metered::new(meters, "bucket", "", pool.clone());
        let client = Client { to, inner: HttpClient::new(Probe(sender)) };
        let pool_thread = pool.run(async { std::thread::current().id() }).await.unwrap();
        for uri in ["http://s3/bucket/c/x", "http://169.254.169.254/latest/api/token"] {
            let mut request = HttpRequest::new(Vec::new().into());
            *request.uri_mut() = uri.parse().unwrap();
            client.call(request).await.unwrap();
            assert_eq!(receiver.recv().unwrap(), pool_thread, "{uri}");
        }
        tasks.stop();
    }
}
