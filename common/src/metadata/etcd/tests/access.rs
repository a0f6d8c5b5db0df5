//! Tests against etcd with authentication: a user limited to the cluster's prefix, and tokens that go stale.

use super::super::compaction::{Compactor, Mode, Obstacle};
use super::super::local::{Admin, PASSWORD};
use super::*;

const PREFIX: &str = "/geminga/c/v1/";

fn limited(etcd: &LocalEtcd, prefix: &str) -> Config {
    let user = Some(("geminga".into(), PASSWORD.into()));
    Config { user, prefix: prefix.into(), ..Config::plain(vec![etcd.url()]) }
}

fn put(key: &str) -> Txn {
    Txn { compares: vec![], ops: vec![Op::put(key, "1")] }
}

#[tokio::test]
async fn a_user_limited_to_the_prefix_can_make_every_call() {
    for version in ["3.4", "3.6"] {
        let Some(binary) = find("a limited etcd user", Some(version)) else { continue };
        let etcd = LocalEtcd::start_with(&binary, &["--bcrypt-cost=4"]);
        let tasks = TaskGroup::new();
        Admin::connect(&etcd.url()).await.restrict("geminga", PREFIX).await;
        let store = EtcdStore::connect(limited(&etcd, PREFIX), &tasks).await.unwrap();
        let key = format!("{PREFIX}k");
        let mut watch = store.watch(PREFIX).await.unwrap();
        let lease = store.lease_grant(Duration::from_secs(60)).await.unwrap();
        let leased = Op::Put { key: key.clone(), value: "1".into(), lease: Some(lease) };
        store.txn(Txn { compares: vec![], ops: vec![leased] }).await.unwrap();
        assert!(matches!(next(&mut watch).await, WatchEvent::Put(record) if record.key == key));
        let only_compares = Txn { compares: vec![Compare::Exists(key.clone())], ops: vec![] };
        assert!(matches!(store.txn(only_compares).await, Ok(TxnOutcome::Committed(_))));
        assert_eq!(list_all(&store, PREFIX).await.unwrap().len(), 1);
        store.lease_keep_alive(lease).await.unwrap();
        store.lease_revoke(lease).await.unwrap();
        assert_eq!(store.get(&key).await.unwrap(), None);

        let compactor = Compactor::new(Mode::Auto, Duration::ZERO);
        assert_eq!(compactor.check(&store).await, Err(Obstacle::Unverifiable));
        tasks.stop();
    }
}

#[tokio::test]
async fn a_missing_permission_is_reported_with_the_prefix() {
    let Some(binary) = find("a missing etcd permission", None) else { return };
    let etcd = LocalEtcd::start_with(&binary, &["--bcrypt-cost=4"]);
    Admin::connect(&etcd.url()).await.restrict("geminga", PREFIX).await;
    let config = Config { start_timeout: Duration::from_secs(3), ..limited(&etcd, "/geminga/typo/v1/") };
    let error = EtcdStore::connect(config, &TaskGroup::new()).await.unwrap_err().to_string();
    assert!(error.contains("permission denied") && error.contains("/geminga/typo/v1/"), "{error}");
}

#[tokio::test]
async fn a_change_to_users_or_roles_leads_to_a_new_login() {
    for version in ["3.4", "3.6"] {
        let Some(binary) = find("a stale etcd token", Some(version)) else { continue };
        // Use JWT tokens: only they carry the auth store's revision, and so go stale when a role is added.
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::io::Write::write_all(&mut secret.as_file(), b"signing key").unwrap();
        let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.path().display());
        let etcd = LocalEtcd::start_with(&binary, &["--bcrypt-cost=4", &jwt]);
        let tasks = TaskGroup::new();
        let mut admin = Admin::connect(&etcd.url()).await;
        admin.restrict("geminga", PREFIX).await;
        let store = EtcdStore::connect(limited(&etcd, PREFIX), &tasks).await.unwrap();
        let key = format!("{PREFIX}k");

        admin.add_role("before a write").await;
        store.txn(put(&key)).await.unwrap();
        admin.add_role("before a read").await;
        let written = store.get(&key).await.unwrap().unwrap().mod_revision;

        admin.add_role("before a watch resumes").await;
        let (watch, mut events) = crate::metadata::watches::Watch::new(PREFIX);
        tasks.spawn("watch", OnFailure::Log, watch::run(store.calls.clone(), watch, written, tasks.token()));
        let revision = admin.put(&key).await;
        assert_eq!(next(&mut events).await.revision(), Some(Revision(revision)));
        tasks.stop();
    }
}
