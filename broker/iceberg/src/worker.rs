//! One process of `geminga-tables`. It is started and read on low-priority threads, and inherits their priority.

use crate::error::{Result, TableError, failed};
use bytes::Bytes;
use geminga_common::low_priority::LowPriorityPool;
use geminga_proto_tables::{PREFIX_BYTES, Request, VERSION, frame_sizes, frame_start};
use serde::Serialize;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::timeout;

const PROGRAM: &str = "geminga-tables";
/// A worker only computes between two requests, so this does not limit a slow store.
const SILENCE_MAX: Duration = Duration::from_secs(300);
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How much of a failed worker's output is reported.
const OUTPUT_BYTES_MAX: u64 = 1024;

/// The configured program, or else the one beside this program or on the `PATH`.
fn find(configured: &Path) -> Result<PathBuf> {
    if !configured.as_os_str().is_empty() {
        return Ok(configured.to_owned());
    }
    let beside = std::env::current_exe().ok().and_then(|it| it.parent().map(Path::to_owned));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates = beside.into_iter().chain(std::env::split_paths(&path)).map(|it| it.join(PROGRAM));
    candidates
        .find(|it| it.is_file())
        .ok_or_else(|| TableError::Program(format!("{PROGRAM} is not installed")))
}

fn spawn(configured: &Path, argument: &str, input: Stdio) -> Result<Child> {
    let program = find(configured)?;
    let mut command = Command::new(&program);
    // The environment has the credentials of the object store.
    command
        .arg(argument)
        .env_clear()
        .kill_on_drop(true)
        .stdin(input)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command.spawn().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied => {
            TableError::Program(format!("cannot start {}: {error}", program.display()))
        }
        _ => failed(format!("cannot start {PROGRAM}: {error}")),
    })
}

/// Checks that the program can be started, and is of this release.
pub(crate) async fn check_program(configured: &Path) -> Result<()> {
    let output =
        timeout(SILENCE_MAX, spawn(configured, "--version", Stdio::null())?.wait_with_output()).await;
    let output = output.map_err(failed)?.map_err(failed)?;
    match String::from_utf8_lossy(&output.stdout).trim() {
        VERSION => Ok(()),
        other => Err(TableError::Program(format!("this broker needs {VERSION}, but found {other:?}"))),
    }
}

/// Dropping it kills the process.
pub(crate) struct Worker {
    process: Child,
    socket: UnixStream,
    pool: LowPriorityPool,
}

impl Worker {
    pub(crate) async fn start(configured: &Path, pool: &LowPriorityPool) -> Result<Self> {
        let configured = configured.to_owned();
        let own_pool = pool.clone();
        let start = async move {
            let (socket, input) = std::os::unix::net::UnixStream::pair().map_err(failed)?;
            let socket =
                socket.set_nonblocking(true).and_then(|()| UnixStream::from_std(socket)).map_err(failed)?;
            let process = spawn(&configured, "--job", OwnedFd::from(input).into())?;
            Ok(Self { process, socket, pool: own_pool })
        };
        pool.run(start).await?
    }

    /// Sends a frame, and waits for the next request and its body.
    pub(crate) async fn exchange(
        mut self,
        head: impl Serialize + Send + 'static,
        body: Bytes,
    ) -> Result<(Self, Request, Bytes)> {
        let pool = self.pool.clone();
        let exchange = async move {
            let start = frame_start(&head, body.len()).map_err(failed)?;
            match timeout(SILENCE_MAX, transfer(&mut self.socket, &start, body)).await {
                Ok(Ok((request, body))) => Ok((self, request, body)),
                Ok(Err(error)) => Err(self.explain(&error).await),
                Err(_) => Err(failed(format!("{PROGRAM} was silent for {} s", SILENCE_MAX.as_secs()))),
            }
        };
        pool.run(exchange).await?
    }

    /// Why the connection has failed.
    async fn explain(mut self, error: &io::Error) -> TableError {
        let Ok(Ok(status)) = timeout(EXIT_TIMEOUT, self.process.wait()).await else {
            return failed(format!("the connection to {PROGRAM} failed: {error}"));
        };
        let mut output = Vec::new();
        if let Some(stderr) = self.process.stderr.take() {
            _ = timeout(EXIT_TIMEOUT, stderr.take(OUTPUT_BYTES_MAX).read_to_end(&mut output)).await;
        }
        let words: Vec<_> =
            String::from_utf8_lossy(&output).split_whitespace().map(|it| format!(" {it}")).collect();
        failed(format!("{PROGRAM} ended with {status}.{}", words.concat()))
    }
}

async fn transfer(socket: &mut UnixStream, start: &[u8], body: Bytes) -> io::Result<(Request, Bytes)> {
    socket.write_all(start).await?;
    socket.write_all(&body).await?;
    drop(body);
    let mut prefix = [0; PREFIX_BYTES];
    socket.read_exact(&mut prefix).await?;
    let [head_bytes, body_bytes] = frame_sizes(prefix)?;
    let mut frame = vec![0; head_bytes + body_bytes];
    socket.read_exact(&mut frame).await?;
    Ok((serde_json::from_slice(&frame[..head_bytes])?, Bytes::from(frame).slice(head_bytes..)))
}
