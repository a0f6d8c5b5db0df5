//! Errors of refused starts: one line with a code, the file or setting concerned, and what to do.

use super::{copy, says};
use anyhow::{Context as _, Result, ensure};
use geminga_common::clock::SystemClock;
use geminga_common::disk::RealDisk;
use geminga_common::metadata::redb::RedbStore;
use geminga_common::tasks::TaskGroup;
use geminga_tests::process::{Standalone, refused, refused_as, run};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Checks that a refused start's output `said` has the common error format, and contains `code` and `words`.
fn refusal(said: &str, code: &str, words: &[&str]) -> Result<()> {
    let lines: Vec<&str> = said.lines().collect();
    ensure!(lines.len() == 1, "one line was wanted: {said}");
    ensure!(lines[0].starts_with("geminga: "), "{said}");
    for unwanted in ["panicked", "backtrace", "Error {", "Kind("] {
        ensure!(!said.contains(unwanted), "`{unwanted}` is in: {said}");
    }
    says(said, &[code])?;
    says(said, words)
}

fn text(path: &Path) -> &str {
    path.to_str().expect("test paths are text")
}

/// Creates a data directory with 50 messages and kills its server.
fn used(dir: &Path) -> Result<()> {
    let server = Standalone::start(dir, &[])?;
    let made = server.request("PUT", "/admin/v2/persistent/public/default/kept/subscription/s")?;
    ensure!(made.0 == 204, "{made:?}");
    let sent =
        server.perf(&["produce", "--topic", "kept", "--messages", "50", "--rate", "0", "--no-batch"])?;
    ensure!(sent["messages"] == 50, "{sent}");
    server.kill()
}

/// Creates a data directory with metadata and a store, but no messages.
fn fresh(dir: &Path) -> Result<()> {
    Standalone::start(dir, &[])?.kill()
}

fn starts_with_its_messages(dir: &Path) -> Result<()> {
    let server = Standalone::start(dir, &[])?;
    let stats = server.stats("kept")?;
    ensure!(stats["storageSize"].as_u64() > Some(50 * 1024), "{stats}");
    server.kill()
}

#[test]
fn metadata_and_a_store_that_do_not_belong_together_are_refused() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let ours = dir.path().join("ours");
    let others = dir.path().join("others");
    used(&ours)?;
    used(&others)?;
    let metadata = ours.join("metadata.redb");
    let store = ours.join("bookie");
    let aside = |path: &Path| path.with_extension("aside");
    let paths = [text(&metadata), text(&store), "do not belong together", "Restore both"];

    std::fs::rename(&metadata, aside(&metadata))?;
    refusal(&refused(&ours, &[])?, "GM-6008", &paths)?;
    ensure!(!metadata.exists(), "the refused start made metadata");
    copy(&others.join("metadata.redb"), &metadata)?;
    refusal(&refused(&ours, &[])?, "GM-6008", &paths)?;
    std::fs::remove_file(&metadata)?;
    blank_metadata(&metadata)?;
    refusal(&refused(&ours, &[])?, "GM-6008", &paths)?;
    std::fs::rename(aside(&metadata), &metadata)?;

    std::fs::rename(&store, aside(&store))?;
    refusal(&refused(&ours, &[])?, "GM-6008", &paths)?;
    ensure!(!store.join("FORMAT").exists(), "the refused start formatted a store");
    copy(&others.join("bookie"), &store)?;
    refusal(&refused(&ours, &[])?, "GM-6008", &paths)?;
    std::fs::remove_dir_all(&store)?;
    copy(&aside(&store), &store)?;
    starts_with_its_messages(&ours)?;

    // The server has started once since the copy was made, so the copy must be refused as outdated.
    std::fs::remove_dir_all(&store)?;
    std::fs::rename(aside(&store), &store)?;
    refusal(&refused(&ours, &[])?, "GM-6008", &[text(&metadata), text(&store), "older copy"])
}

#[test]
fn rolled_back_metadata_is_refused_without_serve_damaged() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let metadata = dir.path().join("metadata.redb");
    let older = dir.path().join("older");
    let publish = |arguments: &[&str]| {
        let server = Standalone::start(dir.path(), arguments)?;
        let sent = server.perf(&["produce", "--topic", "kept", "--messages", "50", "--rate", "0"])?;
        ensure!(sent["messages"] == 50, "{sent}");
        server.kill()
    };
    used(dir.path())?;
    copy(&metadata, &older)?;
    publish(&[])?;
    copy(&older, &metadata)?;
    let words = [text(&metadata), "an older copy", "Restore both", "--serve-damaged"];
    refusal(&refused(dir.path(), &[])?, "GM-6008", &words)?;
    // New messages go to new ledgers, and later starts need no flag.
    publish(&["--serve-damaged"])?;
    publish(&[])
}

#[test]
fn empty_metadata_file_counts_as_missing() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let metadata = dir.path().join("metadata.redb");
    std::fs::write(&metadata, "")?;
    fresh(dir.path())?; // succeeds, because no store exists yet
    std::fs::write(&metadata, "")?;
    let words = [text(&metadata), "metadata file is missing", "Restore both"];
    refusal(&refused(dir.path(), &[])?, "GM-6008", &words)?;
    ensure!(std::fs::metadata(&metadata)?.len() == 0, "the refused start made metadata");
    Ok(())
}

/// Creates an empty metadata store, as the first step of a first start does.
fn blank_metadata(path: &Path) -> Result<()> {
    let tasks = TaskGroup::new();
    let store = RedbStore::open(RealDisk::shared(), path, SystemClock::shared(), &tasks)?;
    tasks.stop();
    drop(store);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let late = runtime.block_on(tasks.join(Duration::from_secs(10)));
    ensure!(late.is_empty(), "the store does not close");
    Ok(())
}

#[test]
fn interrupted_first_start_resumes() -> Result<()> {
    let dir = tempfile::tempdir()?;
    // Simulate a first start that was interrupted before it created the bookie store.
    let first = dir.path().join("first");
    std::fs::create_dir(&first)?;
    blank_metadata(&first.join("metadata.redb"))?;
    used(&first)?;
    // Simulate a first start that was interrupted while formatting the bookie store, after it wrote the
    // identity files and before `FORMAT`.
    let second = dir.path().join("second");
    fresh(&second)?;
    std::fs::remove_file(second.join("metadata.redb"))?;
    blank_metadata(&second.join("metadata.redb"))?;
    for file in ["FORMAT", "manifest.redb", "BALLAST"] {
        drop(std::fs::remove_file(second.join("bookie").join(file)));
    }
    for file in std::fs::read_dir(second.join("bookie/journal"))? {
        let path = file?.path();
        if path.extension().is_some_and(|kind| kind == "jnl") {
            std::fs::remove_file(path)?;
        }
    }
    used(&second)?;
    // Simulate a first start that was interrupted after formatting the store, before registering it in
    // metadata.
    let third = dir.path().join("third");
    fresh(&third)?;
    std::fs::remove_file(third.join("metadata.redb"))?;
    blank_metadata(&third.join("metadata.redb"))?;
    used(&third)?;
    starts_with_its_messages(&third)
}

fn with_config(dir: &Path, content: &str) -> Result<(PathBuf, String)> {
    let file = dir.join("geminga.toml");
    std::fs::write(&file, content)?;
    let said = refused(&dir.join("data"), &["--config", text(&file)])?;
    Ok((file, said))
}

#[test]
fn invalid_configuration_files_are_reported() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let table: &[(&str, &str, &[&str])] = &[
        ("[standalon]\nhttp_port = 1\n", "GM-6003", &["'standalon'", "'standalone'"]),
        ("[standalone.brokr]\ncache = '1MiB'\n", "GM-6003", &["'standalone.brokr'", "'standalone.broker'"]),
        ("[standalone.broker]\ncach = '1MiB'\n", "GM-6003", &["'standalone.broker.cach'", "broker.cache'"]),
        ("[bookie]\nzoen = 'a'\n", "GM-6003", &["'bookie.zoen'", "'bookie.zone'"]),
        ("[broker.servce]\n", "GM-6003", &["'broker.servce'", "'broker.service'"]),
        ("http_port = 1\n", "GM-6003", &["'http_port'"]),
        ("[standalone]\nhttp_port = 'x'\n", "GM-6004", &["'standalone.http_port'"]),
        ("standalone = 1\n", "GM-6004", &["'standalone'", "a table"]),
        ("[standalone]\nlog = 'info'\nhttp_port = \n", "GM-6005", &["line 3"]),
        ("[standalone.broker]\nledger_entries = 0\n", "GM-6004", &["ledger_entries"]),
        ("[standalone.bookie]\nflush_ms = 1\n", "GM-6004", &["flush_ms"]),
        (
            "[standalone.bookie]\njournal_file_size = '1 MiB'\n",
            "GM-6004",
            &["journal_file_size is 1048576 bytes", "needs 5394432", "max_message_size"],
        ),
        ("[standalone.bookie]\nid = 'a b'\n", "GM-6004", &["id is not a valid name"]),
    ];
    for (content, code, words) in table {
        let (file, said) = with_config(dir.path(), content)?;
        refusal(&said, code, words).with_context(|| (*content).to_owned())?;
        let in_file = !said.contains("invalid store settings") && !said.contains("[standalone.broker]");
        ensure!(!in_file || said.contains(text(&file)), "the file is not named: {said}");
    }
    ensure!(!dir.path().join("data").exists(), "a refused start wrote something");
    let missing = dir.path().join("none.toml");
    let said = refused(&dir.path().join("data"), &["--config", text(&missing)])?;
    refusal(&said, "GM-6005", &[text(&missing), "--config"])
}

#[test]
fn invalid_flags_are_reported() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    refusal(&refused(&data, &["--bind", "nonsense"])?, "GM-6004", &["bind", "the command line"])?;
    let said = run(&["standalone", "--data-dir", text(&data), "--log", "geminga=loud=x"])?;
    ensure!(!said.0, "it ran");
    refusal(&said.2, "GM-6004", &["'log'", "geminga=loud=x"])?;
    ensure!(!data.exists(), "a refused start wrote something");
    let taken = std::net::TcpListener::bind("127.0.0.1:0")?;
    let port = taken.local_addr()?.port().to_string();
    let said = run(&[
        "standalone",
        "--data-dir",
        text(&data),
        "--pulsar-port",
        &port,
        "--http-port",
        "0",
        "--log",
        "warn",
    ])?;
    ensure!(!said.0, "it ran");
    refusal(&said.2, "GM-6006", &[&format!("127.0.0.1:{port}"), "another server"])
}

/// Changes one byte.
fn damage(file: &Path, offset: usize) -> Result<()> {
    let mut bytes = std::fs::read(file)?;
    *bytes.get_mut(offset).with_context(|| format!("{} has no byte {offset}", file.display()))? ^= 0x40;
    Ok(std::fs::write(file, bytes)?)
}

#[test]
fn damaged_files_are_named() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    used(&data)?;
    let format = data.join("bookie/FORMAT");
    damage(&format, 14)?;
    refusal(&refused(&data, &[])?, "GM-4005", &[text(&data.join("bookie")), "FORMAT", "backup"])?;
    damage(&format, 14)?;
    let metadata = data.join("metadata.redb");
    let whole = std::fs::read(&metadata)?;
    // Corrupt the metadata file's header, allocator state and data pages. Each corruption must be reported or
    // harmless, never a panic.
    let mut refusals = 0;
    for offset in [0, 9, 70, 4096, 4100, 8200, 12_300, whole.len() / 2, whole.len() - 100] {
        damage(&metadata, offset)?;
        match Standalone::start(&data, &[]) {
            Ok(server) => server.kill()?,
            Err(_) => {
                refusal(&refused(&data, &[])?, "GM-4005", &[text(&metadata), "backup"])
                    .with_context(|| format!("byte {offset}"))?;
                refusals += 1;
            }
        }
        std::fs::write(&metadata, &whole)?;
    }
    // Not every corruption stops the start: redb, the metadata database, recovers from some with the second
    // copy of its root.
    ensure!(refusals >= 1, "no damage was noticed");
    let mut emptied = whole.clone();
    emptied[4096..].fill(0);
    for content in [&emptied[..], b"not a database"] {
        std::fs::write(&metadata, content)?;
        refusal(&refused(&data, &[])?, "GM-4005", &[text(&metadata), "backup"])?;
    }
    std::fs::write(&metadata, &whole)?;
    starts_with_its_messages(&data)
}

/// Sets the immutable attribute, which blocks even root. Returns false if that is not possible.
fn set_immutable(path: &Path, on: bool) -> bool {
    let flag = if on { "+i" } else { "-i" };
    Command::new("chattr").arg(flag).arg(path).output().is_ok_and(|done| done.status.success())
}

#[test]
fn immutable_directories_are_reported() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    used(&data)?;
    for part in ["", "bookie", "bookie/journal"] {
        let path = data.join(part);
        if !set_immutable(&path, true) {
            println!("not possible here: immutable directories need chattr and root");
            return Ok(());
        }
        // The data directory's lock file already exists, so test the top level with a new subdirectory.
        let outcome = refused(&path.join(if part.is_empty() { "new" } else { "" }), &[]);
        let said = if part.is_empty() { outcome } else { refused(&data, &[]) };
        set_immutable(&path, false);
        refusal(&said?, "GM-6009", &[text(&path), "lsattr"]).with_context(|| part.to_owned())?;
    }
    starts_with_its_messages(&data)
}

#[test]
fn inspect_explains_its_failures() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    let store = data.join("bookie");
    let server = Standalone::start(&data, &[])?;
    let inspect = |dir: &Path| run(&["bookie", "inspect", text(dir)]);
    let (good, shown, error) = inspect(&store)?;
    ensure!(!good && shown.is_empty(), "a running store was looked into: {shown}");
    refusal(&error, "GM-6001", &[text(&store), "stop it"])?;
    ensure!(server.request("GET", "/admin/v2/brokers/health")?.0 == 200, "it is no longer healthy");
    server.kill()?;
    let (good, shown, error) = inspect(&store)?;
    ensure!(good && shown.contains("0 findings"), "{shown}{error}");
    refusal(&inspect(&data)?.2, "GM-6009", &[text(&data), "DATA-DIR/bookie"])?;
    refusal(&inspect(&data.join("none"))?.2, "GM-6009", &[text(&data.join("none"))])?;
    std::fs::remove_file(store.join("journal/IDENTITY"))?;
    refusal(&inspect(&store)?.2, "GM-4005", &["1 findings", text(&store)])
}

#[test]
fn waiting_for_etcd_is_logged_with_a_rate_limit() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("geminga.toml");
    // Bound but not listening: connections are refused, and no other process can take the port.
    let closed = tokio::net::TcpSocket::new_v4()?;
    closed.bind("127.0.0.1:0".parse()?)?;
    let address = closed.local_addr()?.to_string();
    let metadata = format!("[bookie.metadata]\nurl = 'etcd:http://{address}'\nstart_timeout_ms = 4000\n");
    std::fs::write(&file, metadata)?;
    let begun = Instant::now();
    let said = refused_as("bookie", &dir.path().join("data"), &["--config", text(&file)])?;
    ensure!(begun.elapsed() >= Duration::from_secs(4), "it did not wait: {said}");
    let waiting = said.lines().filter(|line| line.contains("waiting for etcd")).count();
    ensure!((1..=4).contains(&waiting), "said {waiting} times: {said}");
    let last = said.lines().last().context("it said nothing")?;
    refusal(last, "GM-5001", &[&address, "is it running"])
}

#[test]
fn perf_reports_the_limit_for_oversized_messages() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Standalone::start(dir.path(), &[])?;
    let limit = 5 << 20;
    for batching in ["--batch", "--no-batch"] {
        let size = (limit + 1).to_string();
        let args = ["perf", "produce", "--url", &server.pulsar, "--size", &size, "--messages", "1", batching];
        let (good, _, error) = run(&args)?;
        ensure!(!good, "it went through");
        says(&error, &["--size 5242881", "5242880 bytes", "max_message_size"])?;
        // A message of exactly the limit is accepted, and batches stay within the limit.
        let size = limit.to_string();
        let sent = server.perf(&["produce", "--size", &size, "--messages", "3", "--rate", "0", batching])?;
        ensure!(sent["messages"] == 3 && sent["failed"] == 0, "{sent}");
    }
    let large = ["--size", "3000000", "--messages", "6", "--rate", "0", "--batch-bytes", "50000000"];
    let sent = server.perf(&[&["produce"][..], &large[..]].concat())?;
    ensure!(sent["messages"] == 6, "{sent}");
    Ok(())
}

#[test]
fn help_lists_every_command() -> Result<()> {
    let (good, shown, _) = run(&["--help"])?;
    ensure!(good, "{shown}");
    says(&shown, &["standalone", "bookie", "broker", "cluster", "perf"])?;
    ensure!(!shown.contains("standalone, perf\n"), "the summary names two commands only: {shown}");
    says(&run(&["perf", "--help"])?.1, &["produce", "consume"])
}

#[test]
fn a_port_that_is_taken_leaves_the_data_directory_usable() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let taken = std::net::TcpListener::bind("127.0.0.1:0")?;
    let port = taken.local_addr()?.port().to_string();
    for _ in 0..3 {
        let args = ["standalone", "--data-dir", text(dir.path()), "--pulsar-port", &port, "--http-port", "0"];
        ensure!(!run(&args)?.0, "it ran");
    }
    used(dir.path())
}

#[test]
fn malformed_frames_are_logged_with_a_rate_limit() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let log = dir.path().join("log");
    let server = Standalone::start_logged(&dir.path().join("data"), &["--log", "info"], &log)?;
    let address = server.pulsar.trim_start_matches("pulsar://");
    let mut peers = Vec::new();
    for _ in 0..20 {
        let mut stranger = TcpStream::connect(address)?;
        stranger.set_read_timeout(Some(Duration::from_secs(10)))?;
        stranger.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")?;
        peers.push(stranger.local_addr()?.to_string());
        // Wait until the server closes or resets the connection.
        let _reset = stranger.read(&mut [0; 16]);
    }
    let said = std::fs::read_to_string(&log)?;
    let lines: Vec<&str> =
        said.lines().filter(|line| line.contains("closed a connection for invalid data")).collect();
    ensure!((1..=2).contains(&lines.len()), "{} lines for 20 strangers: {said}", lines.len());
    says(lines[0], &["INFO", &peers[0], "reason=malformed frame"])
}
