//! Runs the real binary as a child process on free ports, and kills it on drop.
//!
//! These helpers use real clocks and files, because the tests cover the process as a user sees it.
#![allow(clippy::disallowed_methods)]

use anyhow::{Context as _, Result, bail, ensure};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// The longest wait for a server to print its `ready:` line, or to exit if it should refuse to start.
const LIMIT: Duration = Duration::from_secs(30);
/// Timeout for `GEMINGA_BIN` to appear, if another process is still building it.
const BUILD_MAX: Duration = Duration::from_secs(3600);

/// Returns the binary's path. Waits for `GEMINGA_BIN` to exist if it is set, and otherwise builds the binary.
///
/// # Errors
/// The build fails or the file does not appear.
pub fn binary() -> Result<PathBuf> {
    static BUILT: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    if let Some(path) = std::env::var_os("GEMINGA_BIN").map(PathBuf::from) {
        let until = Instant::now() + BUILD_MAX;
        while !path.exists() {
            ensure!(Instant::now() < until, "{} is not there", path.display());
            std::thread::sleep(Duration::from_millis(200));
        }
        return Ok(path);
    }
    BUILT.get_or_init(|| build().map_err(|why| format!("{why:#}"))).clone().map_err(anyhow::Error::msg)
}

fn build() -> Result<PathBuf> {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // In the root, this is the build that `cargo run` makes, without the features of this test.
    command.args(["build", "--quiet", "--locked"]).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    // Test executables are in `deps`, below the binaries of the same profile.
    let mut dir = std::env::current_exe()?;
    dir.pop();
    dir.pop();
    if dir.ends_with("release") {
        command.arg("--release");
    }
    ensure!(command.status()?.success(), "building the binary failed");
    Ok(dir.join("geminga"))
}

/// A running `geminga standalone`. Dropping it kills it.
pub struct Standalone {
    child: Child,
    /// The Pulsar service URL, from the `ready:` line that the server prints.
    pub pulsar: String,
    /// The admin API's URL, from the `ready:` line that the server prints.
    pub http: String,
    /// The Pulsar and HTTP URLs of the TLS ports, if they are open beside the plain ones.
    pub tls_urls: Vec<String>,
    /// Time from spawning the server until it printed its `ready:` line.
    pub ready_after: Duration,
}

fn command(data_dir: &Path, more: &[&str]) -> Result<Command> {
    let mut command = Command::new(binary()?);
    command.args(["standalone", "--pulsar-port", "0", "--http-port", "0", "--data-dir"]).arg(data_dir);
    if !more.contains(&"--log") {
        command.args(["--log", "warn"]);
    }
    command.args(more).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Ok(command)
}

impl Standalone {
    /// Starts the server and waits for its ready line.
    ///
    /// # Errors
    /// The server exits, prints something else, or times out.
    pub fn start(data_dir: &Path, more: &[&str]) -> Result<Self> {
        Self::start_with(data_dir, more, Stdio::inherit())
    }

    /// Starts the server with its log appended to the file `log`, and waits until it is ready.
    ///
    /// # Errors
    /// As for [`Self::start`], or the file cannot be written.
    pub fn start_logged(data_dir: &Path, more: &[&str], log: &Path) -> Result<Self> {
        let log = std::fs::OpenOptions::new().create(true).append(true).open(log)?;
        Self::start_with(data_dir, more, log.into())
    }

    fn start_with(data_dir: &Path, more: &[&str], log: Stdio) -> Result<Self> {
        Self::spawn(command(data_dir, more)?.stderr(log), data_dir)
    }

    /// Starts the server under `ulimit` arguments such as `-n 160`, with its log appended to a file.
    ///
    /// # Errors
    /// As for [`Self::start_logged`], or `ulimit` fails.
    pub fn start_limited(ulimit: &str, data_dir: &Path, more: &[&str], log: &Path) -> Result<Self> {
        let log = std::fs::OpenOptions::new().create(true).append(true).open(log)?;
        let bare = command(data_dir, more)?;
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("ulimit {ulimit} && exec \"$0\" \"$@\""));
        shell.arg(bare.get_program()).args(bare.get_args());
        Self::spawn(shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log), data_dir)
    }

    fn spawn(command: &mut Command, data_dir: &Path) -> Result<Self> {
        let begun = Instant::now();
        let mut child = command.spawn()?;
        let stdout = child.stdout.take().context("standard output is piped")?;
        let (line, lines) = std::sync::mpsc::sync_channel(1);
        let _reader = std::thread::Builder::new().name("ready-line".into()).spawn(move || {
            let mut text = String::new();
            let read = BufReader::new(stdout).read_line(&mut text);
            // The send fails if the test has stopped waiting for the line, which is harmless.
            let _ = line.send(read.map(|_| text));
        })?;
        let mut server = Self {
            child,
            pulsar: String::new(),
            http: String::new(),
            tls_urls: Vec::new(),
            ready_after: Duration::ZERO,
        };
        let text = lines.recv_timeout(LIMIT).context("no ready line in time")??;
        server.ready_after = begun.elapsed();
        let words: Vec<&str> = text.split_whitespace().collect();
        let ["ready:", pulsar, http, tls @ .., "data", dir] = words.as_slice() else {
            bail!("no ready line: {text:?}")
        };
        ensure!(Path::new(dir) == data_dir, "the ready line names {dir}");
        server.pulsar = (*pulsar).to_owned();
        server.http = (*http).to_owned();
        server.tls_urls = tls.iter().map(|url| (*url).to_owned()).collect();
        Ok(server)
    }

    /// Kills the server with SIGKILL and waits for it.
    ///
    /// # Errors
    /// The signal or the wait fails.
    pub fn kill(mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Sends SIGTERM, and returns the exit status and the shutdown time.
    ///
    /// # Errors
    /// The server does not exit in time.
    pub fn terminate(mut self) -> Result<(ExitStatus, Duration)> {
        let begun = Instant::now();
        let sent = Command::new("kill").args(["-TERM", &self.child.id().to_string()]).status()?;
        ensure!(sent.success(), "no signal could be sent");
        let status = wait(&mut self.child)?;
        Ok((status, begun.elapsed()))
    }

    /// The server's process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status, if the server has exited.
    ///
    /// # Errors
    /// The status cannot be read.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Sends an HTTP request and returns the status and body.
    ///
    /// # Errors
    /// The connection fails or the response is not HTTP.
    pub fn request(&self, method: &str, path: &str) -> Result<(u16, String)> {
        self.request_with(method, path, "")
    }

    /// Returns the stats of a topic in `public/default`.
    ///
    /// # Errors
    /// The request fails.
    pub fn stats(&self, topic: &str) -> Result<serde_json::Value> {
        let (status, body) =
            self.request("GET", &format!("/admin/v2/persistent/public/default/{topic}/stats"))?;
        ensure!(status == 200, "{status} {body}");
        Ok(serde_json::from_str(&body)?)
    }

    /// Sends an HTTP request with a JSON body and returns the status and body.
    ///
    /// # Errors
    /// The connection fails or the response is not HTTP.
    pub fn request_with(&self, method: &str, path: &str, body: &str) -> Result<(u16, String)> {
        self.request_with_headers(method, path, "", body)
    }

    /// Like [`Self::request_with`], with additional header lines that each end in CR LF.
    ///
    /// # Errors
    /// The connection fails or the response is not HTTP.
    pub fn request_with_headers(
        &self,
        method: &str,
        path: &str,
        headers: &str,
        body: &str,
    ) -> Result<(u16, String)> {
        let host = self.http.trim_start_matches("http://");
        let mut stream = TcpStream::connect(host)?;
        stream.set_read_timeout(Some(LIMIT))?;
        write!(
            stream,
            "{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Type: application/json\r\n\
             {headers}Content-Length: {}\r\n\r\n{body}",
            body.len()
        )?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let status = answer.split(' ').nth(1).context("no status line")?.parse()?;
        let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        Ok((status, body.to_owned()))
    }

    /// Runs `geminga perf` against the server and returns its JSON report.
    ///
    /// # Errors
    /// The command fails or its report is not JSON.
    pub fn perf(&self, args: &[&str]) -> Result<serde_json::Value> {
        let mut command = Command::new(binary()?);
        command.arg("perf").args(args).args(["--url", &self.pulsar, "--json"]);
        let output = command.output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "perf {args:?} failed: {said}");
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}

impl Drop for Standalone {
    fn drop(&mut self) {
        // The kill may fail because the server has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn wait(child: &mut Child) -> Result<ExitStatus> {
    let until = Instant::now() + LIMIT;
    while Instant::now() < until {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    child.kill()?;
    child.wait()?;
    bail!("the process did not end in {LIMIT:?}")
}

/// Runs `geminga` to completion. Returns whether it succeeded, its stdout and its stderr.
///
/// # Errors
/// It cannot be started.
pub fn run(args: &[&str]) -> Result<(bool, String, String)> {
    let output = Command::new(binary()?).args(args).stdin(Stdio::null()).output()?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok((output.status.success(), text(&output.stdout), text(&output.stderr)))
}

/// Starts a standalone server that must refuse to run, and returns its stderr.
///
/// # Errors
/// It keeps running, exits successfully, or prints a ready line.
pub fn refused(data_dir: &Path, more: &[&str]) -> Result<String> {
    must_refuse(command(data_dir, more)?)
}

/// Starts `geminga ROLE`, which must refuse to run, and returns its stderr.
///
/// # Errors
/// It keeps running, exits successfully, or prints a ready line.
pub fn refused_as(role: &str, data_dir: &Path, more: &[&str]) -> Result<String> {
    let mut command = Command::new(binary()?);
    command.args([role, "--log", "warn", "--data-dir"]).arg(data_dir).args(more);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    must_refuse(command)
}

fn must_refuse(mut command: Command) -> Result<String> {
    let mut child = command.spawn()?;
    let status = wait(&mut child)?;
    let Output { stdout, stderr, .. } = child.wait_with_output()?;
    let stdout = String::from_utf8_lossy(&stdout);
    let stderr = String::from_utf8_lossy(&stderr);
    ensure!(!status.success(), "it ended with success: {stdout}{stderr}");
    ensure!(!stdout.contains("ready:"), "it said it was ready: {stdout}");
    Ok(stderr.into_owned())
}
