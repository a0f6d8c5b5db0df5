//! The `etcdctl` operations that tests need. Every method panics if etcd rejects the call.

use etcd_client::{AlarmAction, AlarmOptions, AlarmType, Client, ConnectOptions, GetOptions, Permission};
use std::time::Duration;

/// The password of every etcd user that the tests create.
pub const PASSWORD: &str = "secret";

/// An administrative connection to one etcd member. It logs in as root once authentication is on.
pub struct Admin {
    url: String,
    client: Client,
}

impl Admin {
    /// Connects and waits until the member serves reads.
    pub async fn connect(url: &str) -> Self {
        let mut client = Client::connect([url], None).await.expect("a valid URL");
        let ready = async {
            while client.get("ready", None).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), ready).await.expect("etcd elects a leader");
        Self { url: url.to_owned(), client }
    }

    /// Turns authentication on, with a user that may read and write below `prefix` only.
    pub async fn restrict(&mut self, user: &str, prefix: &str) {
        for name in ["root", user] {
            self.client.user_add(name, PASSWORD, None).await.expect("a new user");
            self.client.role_add(name).await.expect("a new role");
            self.client.user_grant_role(name, name).await.expect("the role is granted");
        }
        let permission = Permission::read_write(prefix).with_prefix();
        self.client.role_grant_permission(user, permission).await.expect("the permission is granted");
        self.client.auth_enable().await.expect("authentication is turned on");
        self.log_in().await;
    }

    /// Adds an etcd role. This raises the revision of etcd's auth store, which invalidates existing JWT
    /// tokens.
    pub async fn add_role(&mut self, name: &str) {
        self.client.role_add(name).await.expect("a new role");
        self.log_in().await;
    }

    async fn log_in(&mut self) {
        let options = ConnectOptions::new().with_user("root", PASSWORD);
        self.client = Client::connect([&self.url], Some(options)).await.expect("root logs in");
    }

    /// Writes a key. Returns its revision.
    pub async fn put(&mut self, key: &str) -> u64 {
        let response = self.client.put(key, "x", None).await.expect("a put");
        response.header().expect("a header").revision() as u64
    }

    /// Deletes a key.
    pub async fn delete(&mut self, key: &str) {
        self.client.delete(key, None).await.expect("a delete");
    }

    /// Whether etcd has compacted `revision`, so that it can no longer be read.
    pub async fn is_compacted(&mut self, revision: u64) -> bool {
        match self.client.get("any", Some(GetOptions::new().with_revision(revision as i64))).await {
            Ok(_) => false,
            Err(error) if error.to_string().contains("compacted") => true,
            Err(error) => panic!("reading revision {revision}: {error}"),
        }
    }

    /// Whether this member is the Raft leader.
    pub async fn is_leader(&mut self) -> bool {
        let status = self.client.status().await.expect("a status");
        status.header().is_some_and(|header| header.member_id() == status.leader())
    }

    /// Defragments the member and clears its NOSPACE alarm.
    pub async fn defragment_and_disarm(&mut self) {
        let status = self.client.status().await.expect("a status");
        self.client.defragment().await.expect("a defragmentation");
        let mut member = AlarmOptions::new();
        member.with_member(status.header().expect("a header").member_id());
        let disarmed = self.client.alarm(AlarmAction::Deactivate, AlarmType::Nospace, Some(member)).await;
        disarmed.expect("the alarm is cleared");
    }
}
