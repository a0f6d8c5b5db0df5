//! Conformance tests for every backend. The simulated store and a directory always run. An S3 server runs
//! under `tests/s3 with`, and the Azure and Google emulators under `tests/clouds with`.

use super::azure::Azure;
use super::congestion::ControlledConnector;
use super::metered::Metered;
use super::presigned::{Call, Sender};
use super::sim::{Faults, SimBlobs};
use super::throttle::ThrottledConnector;
use super::{BlobError, BlobStore, abort_uploads, discard, gcs, s3, store};
use crate::config::Config;
use crate::meters::Meters;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use geminga_common::clock::SystemClock;
use geminga_common::low_priority::LowPriorityPool;
use object_store::path::Path;
use object_store::signer::Method;
use std::sync::Arc;
use std::time::Duration;

/// The minimum part size that S3 accepts.
const PART: usize = 5 << 20;

fn later() -> u64 {
    SystemClock::shared().wall_ms() + 60_000
}

fn keys(listed: &[super::ListedObject]) -> Vec<&str> {
    listed.iter().map(|object| object.key.as_str()).collect()
}

async fn objects_are_kept(blobs: &dyn BlobStore) {
    let a = "c/202611/aa/1/1-000000000000000a";
    let b = "c/202611/aa/1/2-000000000000000b";
    let bytes = || vec![Bytes::from_static(b"hello "), Bytes::from_static(b"world")];
    assert!(matches!(blobs.size(a).await, Err(BlobError::NotFound(_))));
    assert!(matches!(blobs.range(a, 0..1).await, Err(BlobError::NotFound(_))));
    blobs.put(a, bytes(), later()).await.unwrap();
    blobs.put(a, bytes(), later()).await.unwrap();
    blobs.put(b, vec![Bytes::from_static(b"x")], later()).await.unwrap();
    assert_eq!(blobs.size(a).await, Ok(11));
    assert_eq!(&blobs.range(a, 4..7).await.unwrap()[..], b"o w");
    assert!(blobs.range(a, 8..12).await.is_err(), "fewer bytes than asked for are an error");
    let pieces = blobs.stream_range(a, 4..7).try_collect::<Vec<_>>().await.unwrap();
    assert_eq!(pieces.concat(), b"o w");
    let absent = blobs.stream_range("c/202611/aa/1/9-000000000000000a", 0..1).next().await;
    assert!(matches!(absent, Some(Err(BlobError::NotFound(_)))), "{absent:?}");
    let listed = blobs.list("c", None, 10).await.unwrap();
    assert_eq!((keys(&listed), listed[0].size), (vec![a, b], 11));
    assert_eq!(keys(&blobs.list("c", Some(a), 10).await.unwrap()), [b]);
    assert_eq!(keys(&blobs.list("c", None, 1).await.unwrap()), [a]);
    assert_eq!(blobs.list("d", None, 10).await, Ok(vec![]));
    for _ in 0..2 {
        blobs.remove(a).await.unwrap();
        discard(blobs, b).await.unwrap();
    }
    assert_eq!(blobs.list("c", None, 10).await, Ok(vec![]));
}

/// What a backend does when a multipart upload is started twice for the same key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Second {
    /// The second start creates a separate upload, which remains when the first is completed.
    Upload,
    /// The second start resumes the first upload.
    Nothing,
}

async fn uploads_are_completed_or_aborted(blobs: &dyn BlobStore, second: Second) {
    let a = "c/202611/bb/1/1-000000000000000a";
    let b = "c/202611/bb/1/2-000000000000000b";
    let part = |byte: u8, bytes: usize| vec![Bytes::from(vec![byte; bytes])];
    let upload = blobs.begin(a, later()).await.unwrap();
    let parts = vec![
        blobs.part(a, &upload, 0, part(1, PART)).await.unwrap(),
        blobs.part(a, &upload, 1, part(2, 9)).await.unwrap(),
    ];
    assert!(matches!(blobs.size(a).await, Err(BlobError::NotFound(_))), "no object before it is completed");
    assert_eq!(blobs.list("c", None, 10).await, Ok(vec![]));
    // Start a second upload whose response is "lost", and one under another key.
    let _lost = blobs.begin(a, later()).await.unwrap();
    let other = blobs.begin(b, later()).await.unwrap();
    let under_way =
        |uploads: Vec<(String, super::UploadId)>| uploads.into_iter().map(|(key, _)| key).collect::<Vec<_>>();
    let beside = if second == Second::Upload { &[a][..] } else { &[] };
    assert_eq!(under_way(blobs.uploads(a).await.unwrap()), [beside, &[a]].concat());
    assert_eq!(under_way(blobs.uploads("c").await.unwrap()), [beside, &[a, b]].concat());
    blobs.complete(a, &upload, parts).await.unwrap();
    assert_eq!(under_way(blobs.uploads(a).await.unwrap()), beside);
    abort_uploads(blobs, a).await.unwrap();
    assert_eq!(blobs.uploads(a).await, Ok(vec![]));
    assert_eq!(blobs.size(a).await, Ok(PART as u64 + 9), "the object stays");
    assert_eq!(&blobs.range(a, PART as u64 - 1..PART as u64 + 1).await.unwrap()[..], [1, 2]);
    // An aborted upload can never become an object, whatever its uploader still sends.
    let stored = blobs.part(b, &other, 0, part(3, 9)).await.unwrap();
    discard(blobs, b).await.unwrap();
    // S3 rejects such a part; S3Proxy accepts it but never uses it.
    let _either_way = blobs.part(b, &other, 1, part(3, 9)).await;
    assert!(blobs.complete(b, &other, vec![stored]).await.is_err());
    assert_eq!((blobs.uploads("c").await, blobs.size(b).await.is_err()), (Ok(vec![]), true));
    discard(blobs, a).await.unwrap();
    assert!(matches!(blobs.size(a).await, Err(BlobError::NotFound(_))));
}

async fn expired_writes_are_rejected(blobs: &dyn BlobStore) {
    let key = "c/202611/cc/1/1-000000000000000a";
    let past = SystemClock::shared().wall_ms() - 1;
    assert!(blobs.put(key, vec![Bytes::from_static(b"x")], past).await.is_err());
    assert!(blobs.begin(key, past).await.is_err());
    assert_eq!((blobs.size(key).await.is_err(), blobs.uploads(key).await), (true, Ok(vec![])));
}

async fn create_never_overwrites(blobs: &dyn BlobStore) {
    let key = "c/geminga.id";
    assert!(matches!(blobs.get_small(key).await, Err(BlobError::NotFound(_))));
    assert_eq!(blobs.create(key, vec!["fir".into(), "st".into()]).await, Ok(true));
    for late in ["second", "first"] {
        assert_eq!(blobs.create(key, vec![Bytes::from(late)]).await, Ok(false));
        assert_eq!(blobs.get_small(key).await, Ok(Bytes::from_static(b"first")));
    }
    blobs.remove(key).await.unwrap();
    // Exactly one of many concurrent creates wins, and its bytes are stored.
    let texts: Vec<String> = (0..16).map(|n| format!("of {n}")).collect();
    let made = texts.iter().map(|text| blobs.create(key, vec![Bytes::from(text.clone())]));
    let made: Vec<bool> = futures::future::join_all(made).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(made.iter().filter(|made| **made).count(), 1, "{made:?}");
    let first = made.iter().position(|made| *made).unwrap();
    assert_eq!(blobs.get_small(key).await, Ok(Bytes::from(texts[first].clone())));
    blobs.remove(key).await.unwrap();
    blobs.put(key, vec![Bytes::from(vec![0; super::SMALL_MAX as usize + 1])], later()).await.unwrap();
    assert!(matches!(blobs.get_small(key).await, Err(BlobError::Failed { .. })), "too much to be read whole");
    blobs.remove(key).await.unwrap();
}

async fn conforms(blobs: &dyn BlobStore, second: Second) {
    create_never_overwrites(blobs).await;
    objects_are_kept(blobs).await;
    uploads_are_completed_or_aborted(blobs, second).await;
}

#[tokio::test]
async fn the_simulated_store_conforms() {
    // The simulated store has no clock, so request expiry is tested by the fault simulations in `tests.rs`.
    conforms(&SimBlobs::new(Faults::default()), Second::Upload).await;
}

fn opened(config: &Config) -> Arc<dyn BlobStore> {
    let clock = SystemClock::shared();
    store::open(config, clock.clone(), &Meters::new(clock), LowPriorityPool::inline()).unwrap()
}

#[tokio::test]
async fn a_directory_conforms() {
    let directory = tempfile::tempdir().unwrap();
    let config = Config { url: format!("file://{}", directory.path().display()), ..Config::default() };
    let blobs = opened(&config);
    conforms(&*blobs, Second::Upload).await;
    expired_writes_are_rejected(&*blobs).await;
    // A second process aborts the upload that a crashed one left.
    let key = "c/202611/dd/1/1-000000000000000a";
    let upload = blobs.begin(key, later()).await.unwrap();
    blobs.part(key, &upload, 0, vec![Bytes::from_static(b"x")]).await.unwrap();
    let other = opened(&config);
    assert_eq!(other.uploads(key).await.unwrap().len(), 1);
    discard(&*other, key).await.unwrap();
    assert_eq!(blobs.uploads(key).await, Ok(vec![]));
}

#[tokio::test]
#[allow(clippy::disallowed_methods)] // simulates mounting and unmounting
async fn a_replaced_directory_is_neither_written_nor_recreated() {
    let parent = tempfile::tempdir().unwrap();
    let root = parent.path().join("store");
    let aside = parent.path().join("aside");
    let config = Config { url: format!("file://{}", root.display()), ..Config::default() };
    let blobs = opened(&config);
    let id = "c/geminga.id";
    let key = "c/202611/dd/1/1-000000000000000a";
    let bytes = || vec![Bytes::from_static(b"x")];
    assert!(matches!(blobs.get_small(id).await, Err(BlobError::NotFound(_))));
    assert!(blobs.put(key, bytes(), later()).await.is_err());
    assert!(!root.exists(), "only the identity object creates the directory");
    blobs.create(id, vec![Bytes::from_static(b"ours")]).await.unwrap();
    blobs.get_small(id).await.unwrap();
    blobs.put(key, bytes(), later()).await.unwrap();
    let upload = blobs.begin(key, later()).await.unwrap();
    let part = blobs.part(key, &upload, 0, bytes()).await.unwrap();
    // Simulate an unmount, which leaves an empty directory or none.
    std::fs::rename(&root, &aside).unwrap();
    for empty in [true, false] {
        if empty {
            std::fs::create_dir(&root).unwrap();
        }
        assert!(matches!(blobs.get_small(id).await, Err(BlobError::NotFound(_))));
        assert!(matches!(blobs.put(key, bytes(), later()).await, Err(BlobError::Failed { .. })));
        assert!(matches!(blobs.begin(key, later()).await, Err(BlobError::Failed { .. })));
        let completed = blobs.complete(key, &upload, vec![part.clone()]).await;
        assert!(matches!(completed, Err(BlobError::Failed { .. })), "{completed:?}");
        if empty {
            assert_eq!(std::fs::read_dir(&root).unwrap().count(), 0);
            std::fs::remove_dir(&root).unwrap();
        }
        assert!(!root.exists());
    }
    std::fs::rename(&aside, &root).unwrap();
    blobs.get_small(id).await.unwrap();
    blobs.put(key, bytes(), later()).await.unwrap();
    assert_eq!(blobs.size(key).await, Ok(1));
}

/// Returns the settings of the test server that `tests/s3 with` or `tests/clouds with` started, if any.
fn real(scheme: &str, variable: &str, prefix: &str) -> Option<Config> {
    let Ok(endpoint) = std::env::var(variable) else {
        println!("no test server: {variable} is not set; see tests/s3 and tests/clouds");
        return None;
    };
    Some(Config { url: format!("{scheme}://conformance/{prefix}"), endpoint, ..Config::default() })
}

async fn a_real_store_conforms(scheme: &str, variable: &str, second: Second) {
    let at = |prefix| real(scheme, variable, prefix);
    let (Some(one), Some(two)) = (at("one"), at("two")) else { return };
    let blobs = opened(&one);
    conforms(&*blobs, second).await;
    expired_writes_are_rejected(&*blobs).await;
    // Another prefix of the same bucket is another store.
    let other = opened(&two);
    other.put("c/x", vec![Bytes::from_static(b"x")], later()).await.unwrap();
    other.begin("c/y", later()).await.unwrap();
    assert_eq!((blobs.list("c", None, 9).await, blobs.uploads("c").await), (Ok(vec![]), Ok(vec![])));
    // A missing bucket must not look like an empty one.
    let nowhere = opened(&Config { url: format!("{scheme}://nobody/x"), ..one });
    let refused = nowhere.get_small("c/geminga.id").await;
    assert!(matches!(refused, Err(BlobError::Refused { .. })), "{refused:?}");
}

/// Simulates a broker that pauses between signing and sending. `Sender::call` checks the deadline, so this
/// signs and sends separately.
async fn late_presigned_requests_are_rejected(blobs: &dyn BlobStore, sender: &Sender, calls: Vec<Call<'_>>) {
    let mut held = Vec::new();
    for mut call in calls {
        call.until_ms = SystemClock::shared().wall_ms() + 2_000;
        held.push((sender.signed(&call).await.unwrap(), call));
    }
    tokio::time::sleep(Duration::from_millis(3_500)).await;
    for (signed, call) in held {
        let late = sender.send(&call, &signed).await.unwrap_err();
        assert!(matches!(late.status, 400 | 403), "{} {:?}: {late:?}", call.method, call.query);
        assert!(matches!(sender.signed(&call).await, Err(BlobError::Failed { .. })));
    }
    assert!(matches!(blobs.size("k").await, Err(BlobError::NotFound(_))));
    assert_eq!(blobs.uploads("k").await, Ok(vec![]));
}

/// Returns an HTTP connector that throttles requests and counts them in metrics of its own.
fn connector(config: &Config) -> ThrottledConnector {
    let clock = SystemClock::shared();
    let counted =
        Metered::new(Meters::new(clock.clone()), "conformance", &config.endpoint, LowPriorityPool::inline());
    ThrottledConnector::new(clock, ControlledConnector::alone(counted))
}

/// A put and a multipart start request, as S3 and Google expect them.
fn of_buckets(path: &Path) -> Vec<Call<'static>> {
    let mut begin = Call::new(Method::POST, "k", path.clone(), 0);
    begin.query = vec![("uploads", String::new())];
    vec![Call::new(Method::PUT, "k", path.clone(), 0), begin]
}

#[tokio::test]
async fn real_s3_conforms() {
    a_real_store_conforms("s3", "GEMINGA_TEST_S3", Second::Upload).await;
}

#[tokio::test]
async fn real_s3_rejects_late_presigned_requests() {
    let Some(config) = real("s3", "GEMINGA_TEST_S3", "late") else { return };
    let s3 = s3::open(
        &config,
        "conformance",
        "late",
        SystemClock::shared(),
        connector(&config),
        LowPriorityPool::inline(),
    )
    .unwrap();
    late_presigned_requests_are_rejected(&s3, &s3.sender, of_buckets(&s3.path("k"))).await;
}

#[tokio::test]
async fn real_google_conforms() {
    a_real_store_conforms("gs", "GEMINGA_TEST_GOOGLE", Second::Upload).await;
}

#[tokio::test]
async fn real_google_rejects_late_presigned_requests() {
    let Some(config) = real("gs", "GEMINGA_TEST_GOOGLE", "late") else { return };
    let gcs = gcs::open(
        &config,
        "conformance",
        "late",
        SystemClock::shared(),
        connector(&config),
        LowPriorityPool::inline(),
    )
    .unwrap();
    late_presigned_requests_are_rejected(&gcs, &gcs.sender, of_buckets(&gcs.path("k"))).await;
}

#[tokio::test]
async fn real_azure_conforms() {
    a_real_store_conforms("az", "GEMINGA_TEST_AZURE", Second::Nothing).await;
}

#[tokio::test]
async fn real_azure_rejects_late_presigned_requests() {
    let Some(config) = real("az", "GEMINGA_TEST_AZURE", "late") else { return };
    let azure = Azure::open(
        &config,
        "conformance",
        "late",
        SystemClock::shared(),
        connector(&config),
        LowPriorityPool::inline(),
    )
    .unwrap();
    let call = |query, headers| Call { query, headers, ..Call::new(Method::PUT, "k", azure.path("k"), 0) };
    let whole = call(vec![], vec![("x-ms-blob-type", "BlockBlob".to_owned())]);
    let block = call(vec![("comp", "block".to_owned()), ("blockid", "00000000".to_owned())], vec![]);
    late_presigned_requests_are_rejected(&azure, &azure.sender, vec![whole, block]).await;
}

/// Requests that reach Azure after their upload was aborted never create a blob, even if the uploaded blocks
/// still exist.
#[tokio::test]
async fn real_azure_completes_an_upload_only_over_its_own_marker() {
    let Some(config) = real("az", "GEMINGA_TEST_AZURE", "mark") else { return };
    let azure = Azure::open(
        &config,
        "conformance",
        "mark",
        SystemClock::shared(),
        connector(&config),
        LowPriorityPool::inline(),
    )
    .unwrap();
    let part = || vec![Bytes::from_static(b"x")];
    let ended = azure.begin("k", later()).await.unwrap();
    let parts = vec![azure.part("k", &ended, 0, part()).await.unwrap()];
    abort_uploads(&azure, "k").await.unwrap();
    let again = azure.part("k", &ended, 0, part()).await;
    assert!(azure.complete("k", &ended, parts.clone()).await.is_err(), "{again:?}");
    assert!(matches!(azure.size("k").await, Err(BlobError::NotFound(_))));
    // Neither a repeated begin nor an abort harms a completed object.
    let upload = azure.begin("m", later()).await.unwrap();
    azure.part("m", &upload, 0, part()).await.unwrap();
    assert!(azure.complete("m", &ended, parts.clone()).await.is_err(), "another mark");
    azure.complete("m", &upload, parts).await.unwrap();
    assert!(azure.begin("m", later()).await.is_err());
    azure.abort("m", &upload).await.unwrap();
    assert_eq!(azure.size("m").await, Ok(1));
    azure.remove("m").await.unwrap();
}
