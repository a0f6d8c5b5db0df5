//! Runs a real etcd for tests, on the loopback interface and with a temporary data directory.
#![allow(clippy::disallowed_methods)] // needs real files, processes and clocks

mod admin;

pub use admin::{Admin, PASSWORD};

use std::io::Write as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// TLS flags, with paths relative to etcd's directory. Clients must present a certificate too.
const TLS_FLAGS: &[&str] =
    &["--cert-file=certificate.pem", "--key-file=key.pem", "--trusted-ca-file=ca.pem", "--client-cert-auth"];
/// How long to wait for a newly started etcd to listen on its port.
const START: Duration = Duration::from_secs(30);

/// Paths of etcd binaries to try: `GEMINGA_ETCD` (a list as in PATH), what `tests/etcd` installed, and PATH.
fn candidates() -> Vec<PathBuf> {
    let given = std::env::var_os("GEMINGA_ETCD").unwrap_or_default();
    let mut paths: Vec<PathBuf> = std::env::split_paths(&given).collect();
    let home = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".cache"));
    if let Some(cache) = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or(home) {
        paths.extend(["3.6", "3.4"].map(|v| cache.join(format!("geminga-tests/etcd-{v}/etcd"))));
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    paths.extend(std::env::split_paths(&path).map(|dir| dir.join("etcd")));
    paths.into_iter().filter(|path| path.is_file()).collect()
}

/// Finds an etcd binary of the given minor version, such as `3.6`, or of any version. If there is none,
/// reports the skipped test `what` on standard error, where `tests/run` counts it, and returns `None`.
///
/// # Panics
/// If there is none and `CI` is set, because CI must not skip tests.
#[must_use]
pub fn find(what: &str, version: Option<&str>) -> Option<PathBuf> {
    let found = candidates().into_iter().find(|path| version.is_none_or(|wanted| is_version(path, wanted)));
    if found.is_none() {
        let wanted = version.unwrap_or("of any version");
        let mut err = std::io::stderr();
        let _printed = writeln!(err, "left out: {what}: no etcd {wanted}; `tests/etcd` installs one");
        assert!(
            std::env::var_os("CI").is_none(),
            "{what} needs etcd {wanted}, and tests must not be skipped when CI is set"
        );
    }
    found
}

fn is_version(path: &Path, wanted: &str) -> bool {
    let Ok(output) = Command::new(path).arg("--version").output() else { return false };
    String::from_utf8_lossy(&output.stdout).contains(&format!("etcd Version: {wanted}."))
}

/// A running etcd. Dropping it kills it and removes its data.
#[derive(Debug)]
pub struct LocalEtcd {
    binary: PathBuf,
    dir: PathBuf,
    ports: (u16, u16),
    tls: bool,
    /// Extra command-line flags for etcd, which override the defaults.
    flags: Vec<String>,
    child: Option<Child>,
}

impl LocalEtcd {
    /// Starts one member and waits until it listens.
    ///
    /// # Panics
    /// If etcd does not start.
    #[must_use]
    pub fn start(binary: &Path) -> Self {
        Self::start_with(binary, &[])
    }

    /// Like [`Self::start`], with extra flags.
    ///
    /// # Panics
    /// If etcd does not start.
    #[must_use]
    pub fn start_with(binary: &Path, flags: &[&str]) -> Self {
        let mut etcd = Self::prepare(binary, crate::ports::free().expect("free ports"));
        etcd.flags = flags.iter().map(ToString::to_string).collect();
        etcd.resume();
        etcd
    }

    /// Starts a cluster of three members and waits until they listen.
    ///
    /// # Panics
    /// If a member does not start.
    #[must_use]
    pub fn start_three(binary: &Path) -> [Self; 3] {
        let ports: [u16; 6] = crate::ports::free().expect("free ports");
        let mut members = [0, 2, 4].map(|at| Self::prepare(binary, [ports[at], ports[at + 1]]));
        let peers = members.each_ref().map(Self::peer).join(",");
        for member in &mut members {
            member.flags = vec![format!("--initial-cluster={peers}")];
            member.spawn();
        }
        members.iter_mut().for_each(Self::wait_until_listening);
        members
    }

    /// Starts one member with mutual TLS and a freshly generated CA. If `openssl` is missing, reports the
    /// skipped test on standard error and returns `None`.
    ///
    /// # Panics
    /// If etcd does not start, or if `openssl` is missing and `CI` is set.
    #[must_use]
    pub fn start_with_tls(binary: &Path) -> Option<Self> {
        let installed = Command::new("openssl").arg("version").stdout(Stdio::null()).status().is_ok();
        if !installed {
            let _printed = writeln!(std::io::stderr(), "left out: TLS to etcd: no openssl");
            assert!(std::env::var_os("CI").is_none(), "TLS to etcd needs openssl");
            return None;
        }
        let mut etcd = Self::prepare(binary, crate::ports::free().expect("free ports"));
        etcd.tls = true;
        etcd.generate_certificates();
        etcd.resume();
        Some(etcd)
    }

    fn prepare(binary: &Path, [clients, peers]: [u16; 2]) -> Self {
        let memory = Path::new("/dev/shm");
        let parent = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
        let dir = parent.join(format!("geminga-etcd-{}-{}", std::process::id(), clients));
        std::fs::create_dir_all(&dir).expect("a directory for etcd");
        let ports = (clients, peers);
        Self { binary: binary.to_owned(), dir, ports, tls: false, flags: Vec::new(), child: None }
    }

    fn name(&self) -> String {
        format!("member-{}", self.ports.0)
    }

    /// This member's entry in etcd's `--initial-cluster` flag.
    fn peer(&self) -> String {
        format!("{}=http://127.0.0.1:{}", self.name(), self.ports.1)
    }

    /// The URL on which this etcd member serves clients.
    #[must_use]
    pub fn url(&self) -> String {
        format!("{}://127.0.0.1:{}", if self.tls { "https" } else { "http" }, self.ports.0)
    }

    /// Generates a CA and a certificate for 127.0.0.1 signed by it.
    fn generate_certificates(&self) {
        let openssl = |line: &str| {
            let made = Command::new("openssl").args(line.split(' ')).current_dir(&self.dir).output();
            let made = made.expect("openssl runs");
            assert!(made.status.success(), "{line}: {}", String::from_utf8_lossy(&made.stderr));
        };
        let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
        openssl(&format!("req -x509 {key} -keyout ca.key -out ca.pem -subj /CN=authority -days 2"));
        openssl(&format!("req {key} -keyout key.pem -out request.pem -subj /CN=etcd"));
        std::fs::write(self.dir.join("names"), "subjectAltName=IP:127.0.0.1\n").expect("a file");
        let sign = "-CA ca.pem -CAkey ca.key -CAcreateserial -days 2 -extfile names -out certificate.pem";
        openssl(&format!("x509 -req -in request.pem {sign}"));
    }

    /// Reads one of the PEM files `ca`, `certificate` and `key`.
    ///
    /// # Panics
    /// If etcd was started without TLS.
    #[must_use]
    pub fn pem(&self, what: &str) -> Vec<u8> {
        std::fs::read(self.dir.join(format!("{what}.pem"))).expect("generated at start-up")
    }

    /// Sends a signal, such as `-STOP`, to the etcd process; see [`signal`].
    ///
    /// # Panics
    /// If etcd is not running or the signal cannot be sent.
    pub fn signal(&self, name: &str) {
        signal(self.child.as_ref().expect("etcd is running").id(), name).expect("the signal is sent");
    }

    /// Kills etcd with SIGKILL and keeps its data for [`Self::resume`].
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _gone_already = child.kill();
            let _status = child.wait();
        }
    }

    /// Restarts etcd with the same ports and data.
    ///
    /// # Panics
    /// If etcd does not start.
    pub fn resume(&mut self) {
        self.spawn();
        self.wait_until_listening();
    }

    fn spawn(&mut self) {
        let client = self.url();
        let peer = format!("http://127.0.0.1:{}", self.ports.1);
        let child = Command::new(&self.binary)
            .args(["--name", &self.name(), "--log-level", "error", "--heartbeat-interval", "100"])
            .args(["--election-timeout", "1000", "--data-dir"])
            .arg(self.dir.join("data"))
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &self.peer()])
            .args(&self.flags)
            .args(if self.tls { TLS_FLAGS } else { &[] })
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("etcd starts");
        self.child = Some(child);
    }

    fn wait_until_listening(&mut self) {
        let begun = Instant::now();
        while TcpStream::connect(("127.0.0.1", self.ports.0)).is_err() {
            let status = self.child.as_mut().and_then(|child| child.try_wait().ok().flatten());
            assert!(status.is_none(), "etcd ended: {status:?}");
            assert!(begun.elapsed() < START, "etcd does not listen");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Sends a signal, such as `-KILL`, to a process. For `-STOP` it waits until all threads have stopped: the
/// kernel delivers the signal to one thread, and the others keep running until that thread is scheduled.
///
/// # Errors
/// If there is no such process, or it does not stop within 30 s.
pub fn signal(process: u32, name: &str) -> std::io::Result<()> {
    if !Command::new("kill").args([name, &process.to_string()]).status()?.success() {
        return Err(std::io::Error::other(format!("kill {name} {process} failed")));
    }
    let begun = Instant::now();
    while name == "-STOP" && !is_stopped(process)? {
        if begun.elapsed() > START {
            return Err(std::io::Error::other(format!("process {process} did not stop")));
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

fn is_stopped(process: u32) -> std::io::Result<bool> {
    for thread in std::fs::read_dir(format!("/proc/{process}/task"))? {
        let stat = std::fs::read_to_string(thread?.path().join("stat"));
        let state = stat.as_deref().ok().and_then(|stat| stat.rsplit_once(") "));
        if !state.is_some_and(|(_, state)| state.starts_with('T')) {
            return Ok(false);
        }
    }
    Ok(true)
}

impl Drop for LocalEtcd {
    fn drop(&mut self) {
        self.kill();
        let _best_effort = std::fs::remove_dir_all(&self.dir);
    }
}
