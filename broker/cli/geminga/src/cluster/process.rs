//! Starts, checks and stops the processes of a local cluster. They outlive the command that starts them. A
//! process is identified by its id and its start time, because ids are reused.

use super::security::Security;
use super::state::{Cluster, Kind, Process, Running, log};
use crate::process::StopSignals;
use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The state of one process of the local cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Status {
    Running,
    /// Paused by a signal.
    Paused,
    /// Exiting, but some threads remain, so its ports and directory are still in use.
    Ending,
    Down,
}

/// Sleeps between status checks, and fails once SIGINT or SIGTERM arrives. The command stops only here, after
/// it has saved the ids of the started processes in `cluster.json`.
pub(super) struct Poller {
    runtime: tokio::runtime::Runtime,
    stop: StopSignals,
    signalled: bool,
}

impl Poller {
    pub(super) fn new() -> Result<Self> {
        let runtime = crate::process::runtime(1)?;
        let stop = runtime.block_on(async { StopSignals::listen() })?;
        Ok(Self { runtime, stop, signalled: false })
    }

    /// Sleeps for one poll interval, or fails if SIGINT or SIGTERM has arrived.
    fn pause(&mut self) -> Result<()> {
        self.interrupted()?;
        let stop = &mut self.stop;
        self.signalled = self
            .runtime
            .block_on(async { tokio::time::timeout(POLL_INTERVAL, stop.received()).await })
            .is_ok();
        self.interrupted()
    }

    /// Runs `work` until it ends, or fails once SIGINT or SIGTERM arrives.
    pub(super) fn run<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.interrupted()?;
        let stop = &mut self.stop;
        let outcome = self.runtime.block_on(async {
            tokio::select! {
                outcome = work => Some(outcome),
                () = stop.received() => None,
            }
        });
        self.signalled = outcome.is_none();
        outcome.context("interrupted; repeat the command to continue")?
    }

    /// Fails if SIGINT or SIGTERM has arrived.
    pub(super) fn interrupted(&self) -> Result<()> {
        anyhow::ensure!(
            !self.signalled,
            "interrupted; the started processes keep running. List them with `geminga cluster status`, or \
             stop them with `geminga cluster down`"
        );
        Ok(())
    }
}

/// Checks that the `--etcd` path is a file, and makes it absolute.
pub(super) fn etcd_at(path: &Path) -> Result<PathBuf> {
    anyhow::ensure!(path.is_file(), "there is no etcd at {}; correct --etcd", path.display());
    Ok(path.canonicalize()?)
}

/// Returns the configured etcd binary, or else the one on PATH.
fn find_etcd(named: Option<&Path>) -> Result<PathBuf> {
    if let Some(path) = named {
        return etcd_at(path);
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|dir| dir.join("etcd")).find(|path| path.is_file());
    found.context(
        "etcd is not on PATH. Debian and Ubuntu have it as `apt-get install etcd-server`; releases are at \
         https://github.com/etcd-io/etcd/releases. Or pass --etcd PATH (3.4 or above)",
    )
}

/// Reads a process's state letter, thread count and start time from `/proc`.
fn read_stat(id: u32) -> Option<(char, u32, u64)> {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
    // The name in parentheses may contain any character, so count fields from its end.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let state = fields.next()?.chars().next()?;
    let threads = fields.nth(16)?.parse().ok()?;
    Some((state, threads, fields.nth(1)?.parse().ok()?))
}

/// Whether a process has been sent SIGKILL. It keeps its state until it gets a CPU or its disk call returns.
fn has_pending_kill(id: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{id}/status")).unwrap_or_default();
    let pending =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("ShdPnd:")?.trim(), 16).ok());
    pending.is_some_and(|signals| signals & (1 << (Signal::KILL.as_raw() - 1)) != 0)
}

pub(super) fn status_of(process: &Process) -> Status {
    match process.running.and_then(|running| Some((running, read_stat(running.id)?))) {
        Some((running, (state, threads, started))) if running.started == started => match state {
            // The state letter describes the main thread. Other threads may still wait for the disk, or for a
            // CPU at their low priority, and the process's files stay open until they exit.
            'Z' | 'X' if threads > 1 => Status::Ending,
            'Z' | 'X' => Status::Down,
            _ if has_pending_kill(running.id) => Status::Ending,
            'T' | 't' => Status::Paused,
            _ => Status::Running,
        },
        _ => Status::Down,
    }
}

fn command(dir: &Path, cluster: &Cluster, process: &Process) -> Result<Command> {
    let url = |port: u16| cluster.http_url(port);
    let data = dir.join(&process.name);
    let metadata = cluster.metadata_url();
    let (pulsar_flag, http_flag) =
        if cluster.secure { ("--pulsar-tls-port", "--https-port") } else { ("--pulsar-port", "--http-port") };
    let own = std::env::current_exe().context("finding the geminga binary")?;
    let port = process.port.to_string();
    let configured = |command: &mut Command| {
        if let Some(config) = &cluster.config {
            command.arg("--config").arg(config);
        }
    };
    Ok(match process.kind {
        Kind::Etcd => {
            let clients = url(process.port);
            let peers = url(process.second_port);
            let mut command = Command::new(find_etcd(cluster.etcd.as_deref())?);
            command.args(["--name", "etcd", "--log-level", "warn", "--data-dir"]).arg(data);
            command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
            command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
            command.args(["--initial-cluster", &format!("etcd={peers}")]);
            // Geminga never reads old etcd revisions, so etcd may discard them.
            command.args(["--auto-compaction-mode", "periodic", "--auto-compaction-retention", "10m"]);
            command
        }
        Kind::Bookie => {
            let mut command = Command::new(own);
            command.args(["bookie", "--id", &process.name, "--cluster", CLUSTER, "--metadata", &metadata]);
            command.args(["--port", &port, http_flag, &process.second_port.to_string()]);
            command.arg("--data-dir").arg(data);
            // The default would size each bookie for the whole machine.
            let settings = super::shared_settings::shared(cluster)?;
            if super::shared_settings::configured(&settings, "bookie.store.shards").is_none() {
                command.args(["--shards", "1"]);
            }
            configured(&mut command);
            command
        }
        Kind::Broker => {
            let mut command = Command::new(own);
            let http = process.second_port.to_string();
            command.args(["broker", "--cluster", CLUSTER, "--metadata", &metadata]);
            command.args([pulsar_flag, &port, http_flag, &http]);
            for (protocol, port) in process.optional.iter() {
                command.args([protocol.port_flag(cluster.secure), port.to_string()]);
            }
            let has_tls = super::shared_settings::configured(
                &super::shared_settings::shared(cluster)?,
                "broker.tls.cert_file",
            )
            .is_some();
            if has_tls && !cluster.secure && process.name != cluster.of(Kind::Broker).name {
                // The configured TLS ports belong to the first broker.
                command.args(["--pulsar-tls-port", "0", "--https-port", "0"]);
            }
            if !cluster.has_bookies_by_default() {
                command.args(["--storage-class", "object"]);
            }
            if let Some(url) = super::shared_settings::own_bucket(dir, cluster)? {
                command.env(crate::config::variable_of("broker.offload.url"), url);
            }
            let copies = cluster.copies().max(1);
            let acks = (copies / 2 + 1).min(copies);
            command.args(["--quorum", &format!("{copies}/{copies}/{acks}")]);
            configured(&mut command);
            command
        }
    })
}

/// Name of the cluster in metadata.
pub(super) const CLUSTER: &str = "local";

/// Starts process `n` in its own process group, with its output appended to its log.
pub(super) fn start(dir: &Path, cluster: &Cluster, n: usize) -> Result<Running> {
    let process = &cluster.processes[n];
    let path = log(dir, &process.name);
    let out = File::options().create(true).append(true).open(&path);
    let out = out.with_context(|| format!("writing {}", path.display()))?;
    let mut command = command(dir, cluster, process)?;
    if let Some(security) = Security::of(dir, cluster)? {
        security.apply(process, &mut command);
    }
    command.stdin(Stdio::null()).stdout(out.try_clone()?).stderr(out).current_dir(dir).process_group(0);
    let begun = path.metadata()?.len();
    std::fs::write(log_offset_file(dir, &process.name), begun.to_string())?;
    let child = command.spawn().with_context(|| format!("starting {}", process.name))?;
    let (_, _, started) =
        read_stat(child.id()).with_context(|| format!("{} exited immediately", process.name))?;
    Ok(Running { id: child.id(), started })
}

/// The file that holds the log offset at which the process's current run starts.
fn log_offset_file(dir: &Path, name: &str) -> PathBuf {
    dir.join("logs").join(format!("{name}.start"))
}

fn log_since_start(dir: &Path, name: &str) -> Result<String> {
    let begun = std::fs::read_to_string(log_offset_file(dir, name))?.trim().parse().unwrap_or(0);
    let mut file = File::open(log(dir, name))?;
    file.seek(std::io::SeekFrom::Start(begun))?;
    let mut text = Vec::new();
    file.read_to_end(&mut text)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Waits until a broker or bookie prints its ready line, or etcd accepts connections.
pub(super) fn wait_ready(dir: &Path, process: &Process, until: Instant, poller: &mut Poller) -> Result<()> {
    loop {
        let ready = match process.kind {
            Kind::Etcd => std::net::TcpStream::connect(("127.0.0.1", process.port)).is_ok(),
            Kind::Bookie | Kind::Broker => {
                log_since_start(dir, &process.name)?.lines().any(|line| line.starts_with("ready:"))
            }
        };
        if ready {
            return Ok(());
        }
        if status_of(process) == Status::Down {
            let output = log_since_start(dir, &process.name)?;
            let last: Vec<&str> = output.lines().rev().take(5).collect();
            anyhow::bail!("it exited, logging: {}", last.into_iter().rev().collect::<Vec<_>>().join(" | "));
        }
        if Instant::now() >= until {
            let output = log_since_start(dir, &process.name)?;
            let last = output.lines().last().unwrap_or("(none)");
            anyhow::bail!("it is running but not ready; its last log line is: {last}");
        }
        poller.pause()?;
    }
}

/// Waits until an exiting process has no threads left.
pub(super) fn wait_exited(process: &Process, limit: Duration, poller: &mut Poller) -> Result<()> {
    let until = Instant::now() + limit;
    while status_of(process) == Status::Ending {
        let id = process.running.map_or(0, |running| running.id);
        anyhow::ensure!(
            Instant::now() < until,
            "{} was killed and has not exited after {} s; process {id} may be waiting for its disk. Try \
             again later",
            process.name,
            limit.as_secs()
        );
        poller.pause()?;
    }
    Ok(())
}

/// Sends SIGTERM, and SIGKILL after `limit`. Returns the outcome for display, or `None` if the process was
/// not running.
pub(super) fn stop(process: &Process, limit: Duration) -> Result<Option<&'static str>> {
    let initial = status_of(process);
    let Some(running) = process.running.filter(|_| initial != Status::Down) else { return Ok(None) };
    let id = i32::try_from(running.id).ok().and_then(Pid::from_raw).context("process id out of range")?;
    let send = |signal| kill_process(id, signal).with_context(|| format!("stopping {}", process.name));
    send(Signal::TERM)?;
    if initial == Status::Paused {
        send(Signal::CONT)?;
    }
    let until = Instant::now() + limit;
    while status_of(process) != Status::Down {
        if Instant::now() >= until {
            send(Signal::KILL)?;
            return Ok(Some("did not stop in time and was killed"));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(Some("stopped"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_this_process(started: u64) -> Process {
        let running = Some(Running { id: std::process::id(), started });
        Process {
            name: "self".into(),
            kind: Kind::Broker,
            port: 0,
            second_port: 0,
            optional: Default::default(),
            running,
        }
    }

    #[test]
    fn a_reused_process_id_is_not_mistaken_for_ours() {
        let (_, threads, started) = read_stat(std::process::id()).unwrap();
        assert!(threads >= 1);
        assert_eq!(status_of(&of_this_process(started)), Status::Running);
        let another = of_this_process(started + 1);
        assert_eq!(status_of(&another), Status::Down);
        assert_eq!(stop(&another, Duration::ZERO).unwrap(), None, "a reused id must not be signalled");
    }

    /// A process must not count as down while it has threads: on a busy machine, a killed broker's remaining
    /// threads can keep its ports open.
    #[test]
    fn a_process_that_has_threads_left_is_not_down() {
        const FIRST_THREAD_ENDS: &str = "import ctypes, threading, time\n\
            threading.Thread(target=time.sleep, args=(5,)).start()\n\
            ctypes.CDLL(None).pthread_exit(None)";
        let mut child = match Command::new("python3").args(["-c", FIRST_THREAD_ENDS]).spawn() {
            Ok(child) => child,
            Err(error) => {
                assert!(std::env::var_os("CI").is_none(), "python3: {error}");
                return; // Skipped: the test needs Python to exit only the main thread.
            }
        };
        let until = Instant::now() + Duration::from_secs(20);
        let started = loop {
            assert!(Instant::now() < until, "its first thread does not end");
            match read_stat(child.id()) {
                Some(('Z', _, started)) => break started,
                _ => std::thread::sleep(Duration::from_millis(5)),
            }
        };
        let running = Some(Running { id: child.id(), started });
        let process = Process { running, ..of_this_process(0) };
        assert_eq!(status_of(&process), Status::Ending);
        let mut poller = Poller::new().unwrap();
        assert!(
            wait_exited(&process, Duration::ZERO, &mut poller)
                .unwrap_err()
                .to_string()
                .contains("not exited")
        );
        wait_exited(&process, Duration::from_secs(20), &mut poller).unwrap();
        assert_eq!(status_of(&process), Status::Down);
        child.wait().unwrap();
    }

    /// Otherwise `cluster up` right after `kill -9` would not restart the process.
    #[test]
    fn a_killed_process_is_never_reported_as_running() {
        for _ in 0..100 {
            let mut child = Command::new("sleep").arg("60").spawn().unwrap();
            let running = Some(Running { id: child.id(), started: read_stat(child.id()).unwrap().2 });
            child.kill().unwrap();
            let status = status_of(&Process { running, ..of_this_process(0) });
            child.wait().unwrap();
            assert_ne!(status, Status::Running);
        }
    }

    #[test]
    fn the_error_names_a_missing_etcd_path() {
        let error = find_etcd(Some(Path::new("/nowhere/etcd"))).unwrap_err().to_string();
        assert!(error.contains("/nowhere/etcd"), "{error}");
    }
}
