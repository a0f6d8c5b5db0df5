//! Brokers and bookies on an etcd that an operator runs: with a limited user, without auto-compaction, with
//! three members.
//!
//! `GEMINGA_ETCD_FREEZE_S=30` pauses each etcd member for 30 s, and makes that test stricter: each topic
//! creation must then finish within 3 s.

use super::{PATIENCE, again};
use anyhow::{Context as _, Result, ensure};
use geminga_common::metadata::etcd::local::{self, Admin, LocalEtcd, PASSWORD};
use geminga_common::metadata::etcd::{Config, EtcdStore};
use geminga_common::metadata::{Record, list_all};
use geminga_common::tasks::TaskGroup;
use geminga_tests::client::Client;
use geminga_tests::process::binary;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const CLUSTER: &str = "prod";

/// A broker or bookie. Dropping it kills it.
struct Node {
    child: Child,
    dir: tempfile::TempDir,
    /// The second word of the `ready:` line that the process prints: for a broker, its service URL.
    url: String,
}

impl Node {
    /// Starts a broker or bookie. `settings` are environment variables without their `GEMINGA_<ROLE>_`
    /// prefix.
    fn start(role: &str, cluster: &str, etcd: &[LocalEtcd], settings: &[(&str, &str)]) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let urls: Vec<String> = etcd.iter().map(LocalEtcd::url).collect();
        let mut command = Command::new(binary()?);
        command.args([role, "--cluster", cluster, "--metadata", &format!("etcd:{}", urls.join(","))]);
        match role {
            "broker" => command.args(["--pulsar-port", "0", "--http-port", "0", "--quorum", "1/1/1"]),
            _ => command.args(["--port", "0", "--data-dir"]).arg(dir.path().join("data")),
        };
        let variable = |name| format!("GEMINGA_{}_{name}", role.to_uppercase());
        command.envs(settings.iter().map(|(name, value)| (variable(name), value)));
        let log = std::fs::File::create(dir.path().join("log"))?;
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).spawn()?;
        let mut node = Self { child, dir, url: String::new() };
        let mut line = String::new();
        BufReader::new(node.child.stdout.take().context("standard output is piped")?).read_line(&mut line)?;
        let url = line.split_whitespace().nth(1).with_context(|| format!("no ready line: {}", node.log()))?;
        node.url = url.to_owned();
        Ok(node)
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// Waits for a log line with all of these words.
    fn logs(&self, words: &[&str]) -> Result<()> {
        again(|| {
            let log = self.log();
            ensure!(
                log.lines().any(|line| words.iter().all(|word| line.contains(word))),
                "no {words:?} in {log}"
            );
            Ok(())
        })
    }

    /// Creates a topic and publishes to it. Retries as a client does; returns the time with all retries.
    fn create_topic(&self, name: &str) -> Result<Duration> {
        let begun = Instant::now();
        let topic = format!("persistent://public/default/{name}");
        let created = again(|| {
            let mut client = Client::connect(&self.url, PATIENCE)?;
            client.lookup(&topic)?;
            let producer = client.producer(&topic, &format!("p{}", begun.elapsed().as_nanos()))?;
            client.write(producer, "p", 0, b"first")?;
            client.receipt()?.context("no receipt")
        });
        created.with_context(|| self.log())?;
        Ok(begun.elapsed())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _gone_already = self.child.kill();
        let _status = self.child.wait();
    }
}

#[test]
fn nodes_run_as_an_etcd_user_limited_to_their_prefix() -> Result<()> {
    let Some(binary) = local::find("a limited etcd user", None) else { return Ok(()) };
    let etcd = [LocalEtcd::start_with(&binary, &["--bcrypt-cost=4"])];
    let restrict = async { Admin::connect(&etcd[0].url()).await.restrict("geminga", "/geminga/prod/").await };
    Runtime::new()?.block_on(restrict);
    let password = tempfile::NamedTempFile::new()?;
    std::fs::write(password.path(), PASSWORD)?;
    let file = password.path().to_str().context("the path is text")?;
    let login = [("METADATA_USER", "geminga"), ("METADATA_PASSWORD_FILE", file)];
    let _bookie = Node::start("bookie", CLUSTER, &etcd, &login)?;
    let broker = Node::start("broker", CLUSTER, &etcd, &login)?;
    broker.create_topic("limited")?;
    broker.logs(&["WARN", "not compacting etcd", "lacks the permission", "broker.etcd_compaction.mode"])
}

#[test]
fn a_mistyped_cluster_name_gets_a_warning_that_names_the_others() -> Result<()> {
    let Some(binary) = local::find("a mistyped cluster name", None) else { return Ok(()) };
    let etcd = [LocalEtcd::start(&binary)];
    let first = Node::start("bookie", CLUSTER, &etcd, &[])?;
    for role in ["broker", "broker", "bookie"] {
        let mistyped = Node::start(role, "prdo", &etcd, &[])?;
        mistyped.logs(&["WARN", "\"prdo\" has no bookies", "[\"prod\"]", "--cluster"])?;
    }
    for right in [Node::start("broker", CLUSTER, &etcd, &[])?, first] {
        ensure!(!right.log().contains("has no bookies"), "{}", right.log());
    }
    Ok(())
}

#[test]
fn the_leader_compacts_etcd_while_it_holds_no_foreign_keys() -> Result<()> {
    let Some(binary) = local::find("compaction of etcd", None) else { return Ok(()) };
    let etcd = [LocalEtcd::start(&binary)];
    let runtime = Runtime::new()?;
    let mut admin = runtime.block_on(Admin::connect(&etcd[0].url()));
    let old = runtime.block_on(admin.put("/registry/pods"));
    let broker = Node::start("broker", CLUSTER, &etcd, &[("ETCD_COMPACTION_HISTORY_MS", "1000")])?;
    broker.logs(&["WARN", "keys outside /geminga/", "broker.etcd_compaction.mode"])?;
    ensure!(!runtime.block_on(admin.is_compacted(old)), "a shared etcd was compacted");
    runtime.block_on(admin.delete("/registry/pods"));
    again(|| runtime.block_on(admin.is_compacted(old)).then_some(()).with_context(|| broker.log()))
}

/// The etcd keys that mark nodes as live. A node that loses its lease writes its key again, at a new
/// revision.
async fn liveness_keys(member: &LocalEtcd) -> Result<Vec<Record>> {
    let tasks = TaskGroup::new();
    let store = EtcdStore::connect(Config::plain(vec![member.url()]), &tasks).await?;
    let keys = list_all(&store, "/geminga/prod/v1/live/").await;
    tasks.stop();
    Ok(keys?)
}

/// Returns, for each etcd member, whether it is the leader.
async fn leaders(etcd: &[LocalEtcd]) -> Vec<bool> {
    let is_leader = async |member: &LocalEtcd| Admin::connect(&member.url()).await.is_leader().await;
    futures::future::join_all(etcd.iter().map(is_leader)).await
}

/// Whether this etcd member has revoked a lease because it took the lease to be expired.
fn has_expired_a_lease(member: &LocalEtcd) -> Result<bool> {
    let mut connection = TcpStream::connect(member.url().trim_start_matches("http://"))?;
    connection.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    let mut page = String::new();
    connection.read_to_string(&mut page)?;
    let count = page.lines().find_map(|line| line.strip_prefix("etcd_debugging_server_lease_expired_total "));
    Ok(count.context("etcd does not count expired leases")? != "0")
}

/// Keeps creating topics for `time`, and creates at least five. Returns their number and the longest time
/// that one took.
fn create_topics(broker: &Node, prefix: &str, time: Duration) -> Result<(usize, Duration)> {
    let begun = Instant::now();
    let mut count = 0;
    let mut longest = Duration::ZERO;
    while count < 5 || begun.elapsed() < time {
        longest = longest.max(broker.create_topic(&format!("{prefix}-{count}"))?);
        count += 1;
        std::thread::sleep(time / 600);
    }
    Ok((count, longest))
}

#[test]
fn frozen_etcd_member_expires_no_lease_and_blocks_no_topic() -> Result<()> {
    let Some(binary) = local::find("a frozen etcd member", None) else { return Ok(()) };
    let acceptance =
        std::env::var("GEMINGA_ETCD_FREEZE_S").ok().map(|seconds| seconds.parse()).transpose()?;
    let freeze = Duration::from_secs(acceptance.unwrap_or(0));
    let etcd = LocalEtcd::start_three(&binary);
    let runtime = Runtime::new()?;
    let bookie = Node::start("bookie", CLUSTER, &etcd, &[])?;
    let broker = Node::start("broker", CLUSTER, &etcd, &[])?;
    broker.create_topic("before")?;
    let mut live = runtime.block_on(liveness_keys(&etcd[0]))?;
    ensure!(live.len() == 2, "{live:?}");
    // Pause every etcd member, the leader last, so that the one that the nodes use is paused at some point.
    let mut members: Vec<_> = runtime.block_on(leaders(&etcd)).into_iter().zip(0..).collect();
    members.sort_unstable();
    for (_, member) in members {
        let role = if runtime.block_on(leaders(&etcd))[member] { "leader" } else { "follower" };
        etcd[member].signal("-STOP");
        let (count, frozen) = create_topics(&broker, &format!("frozen-{member}"), freeze)?;
        let logs = || format!("{}\n{}", broker.log(), bookie.log());
        let running = &etcd[(member + 1) % etcd.len()];
        ensure!(runtime.block_on(liveness_keys(running))? == live, "a lease was not renewed: {}", logs());
        ensure!(acceptance.is_none() || frozen <= Duration::from_secs(3), "too slow: {}", logs());
        etcd[member].signal("-CONT");
        let (_, thawed) = create_topics(&broker, &format!("thawed-{member}"), freeze / 6)?;
        println!(
            "{role} frozen: {count} topics, longest {frozen:.2?}; after it resumed: longest {thawed:.2?}"
        );
        // A leader that resumes may revoke the leases whose renewals it has missed, before it learns of its
        // successor. No client can prevent that (etcd's issue 15247), so the nodes must register again.
        if role == "leader" && has_expired_a_lease(&etcd[member])? {
            live = again(|| {
                let keys = runtime.block_on(liveness_keys(running))?;
                ensure!(keys.len() == live.len(), "a node has no new lease: {}", logs());
                Ok(keys)
            })?;
            broker.create_topic(&format!("revoked-{member}"))?;
            continue;
        }
        ensure!(runtime.block_on(liveness_keys(&etcd[member]))? == live, "a lease was lost: {}", logs());
        ensure!(acceptance.is_none() || thawed <= Duration::from_secs(3), "too slow: {}", logs());
    }
    broker.logs(&["WARN", "etcd member is slow or unreachable"])
}
