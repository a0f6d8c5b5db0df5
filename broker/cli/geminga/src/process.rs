//! Start-up and shutdown steps that all server roles share: logging, runtime, listeners and signals.

use crate::log_format::{self, EscapedFields, LogFormat};
use crate::{failure, moved_log_targets, systemd};
use anyhow::Context as _;
use geminga_bookie_client::ledgers::StorageClass;
use geminga_broker::{AUDIT_TARGET, Broker};
use geminga_common::connections::ConnectionLimits;
use geminga_common::error::Code;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::tasks::{OnFailure, TaskGroup};
use geminga_common::trace;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing_subscriber::filter::{FilterExt as _, filter_fn};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer, Registry};

/// How long topics may take to unload at shutdown.
const DRAIN_DEADLINE: Duration = Duration::from_secs(3);
/// How long background tasks may take to end at shutdown.
const STOP_DEADLINE: Duration = Duration::from_secs(1);

/// Makes a configured data directory absolute.
pub(crate) fn absolute(dir: &Path) -> anyhow::Result<PathBuf> {
    let refused = |error| {
        let shown = dir.display();
        failure::coded(
            Code::CONFIG_INVALID,
            format_args!("the data directory \"{shown}\" cannot be used ({error}). Pass --data-dir"),
        )
    };
    std::path::absolute(dir).map_err(refused)
}

/// Logs to standard error.
pub(crate) fn start_log(directives: &str, format: LogFormat) -> anyhow::Result<()> {
    start_log_with_spans(directives, format, None)
}

/// Logs to standard error, and passes the tracing spans to `spans`. Neither sees what is meant for the other.
pub(crate) fn start_log_with_spans(
    directives: &str,
    format: LogFormat,
    spans: Option<Box<dyn Layer<Registry> + Send + Sync>>,
) -> anyhow::Result<()> {
    log_format::IN_USE.get_or_init(|| format);
    let filter = log_filter(directives)?;
    // The audit log stays on at any log level, unless a directive names it.
    let filter = match directives.contains(AUDIT_TARGET) {
        true => filter,
        false => filter.add_directive(format!("{AUDIT_TARGET}=info").parse()?),
    };
    // Keep serving if standard error is closed.
    let log = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(false);
    let log = log.log_internal_errors(false);
    let log = match format {
        LogFormat::Text => log.fmt_fields(EscapedFields::default()).boxed(),
        LogFormat::Json => log.json().boxed(),
    };
    let log = log.and_then(crate::support::KeepWarnings);
    match spans {
        None => Registry::default().with(log).with(filter).init(),
        Some(spans) => {
            let is_span = filter_fn(|site| site.target() == trace::TARGET);
            let log = log.with_filter(filter.and(filter_fn(|site| site.target() != trace::TARGET)));
            let spans = spans.with_filter(is_span.with_max_level_hint(tracing::Level::INFO));
            Registry::default().with(spans.and_then(log)).init();
        }
    }
    for target in unknown_targets(&moved_log_targets::follow(directives)) {
        let own = LOG_CRATES.join(", ");
        tracing::warn!(
            target,
            "'log' has a target that matches no Geminga crate. Unless it names a library, use one of {own}"
        );
    }
    Ok(())
}

pub(crate) fn log_filter(directives: &str) -> anyhow::Result<tracing_subscriber::EnvFilter> {
    tracing_subscriber::EnvFilter::try_new(moved_log_targets::follow(directives)).map_err(|error| {
        let help = "pass `info`, or directives such as `warn,geminga_broker=debug`";
        failure::coded(
            Code::CONFIG_INVALID,
            format_args!("'log' is `{directives}`, which is not a valid log filter ({error}); {help}"),
        )
    })
}

/// The crates that log. A log target starts with one of these names.
const LOG_CRATES: &[&str] = &[
    "geminga",
    "geminga_bookie",
    "geminga_bookie_client",
    "geminga_broker",
    "geminga_broker_admin",
    "geminga_broker_amqp",
    "geminga_broker_auth",
    "geminga_broker_catalog",
    "geminga_broker_cluster",
    "geminga_broker_gateway",
    "geminga_broker_node",
    "geminga_broker_rules",
    "geminga_broker_topic",
    "geminga_broker_kafka",
    "geminga_broker_mqtt",
    "geminga_broker_nsq",
    "geminga_broker_pulsar",
    "geminga_broker_rocketmq",
    "geminga_broker_rpc",
    "geminga_broker_storage",
    "geminga_broker_websocket",
    "geminga_common",
    "geminga_offload",
];

/// Returns the targets in `directives` that match none of Geminga's crates. They are misspelt or belong to a
/// library. A target matches by prefix.
fn unknown_targets(directives: &str) -> Vec<&str> {
    let targets =
        directives.split(',').map(str::trim).filter_map(|directive| match directive.find(['=', '[']) {
            Some(end) => directive.get(..end),
            // A directive without `=` or `[` is a log level if it parses as one, and otherwise a target.
            None => directive.parse::<tracing::level_filters::LevelFilter>().is_err().then_some(directive),
        });
    let known = |target: &&str| {
        LOG_CRATES.iter().any(|part| match target.strip_prefix(part) {
            Some(rest) => rest.is_empty() || rest.starts_with("::"),
            None => part.starts_with(*target),
        })
    };
    targets.filter(|target| !known(target)).collect()
}

/// Raises the soft limit on open files to the hard limit. The usual soft limit of 1024 exists only for
/// programs that use `select`.
pub(crate) fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return;
    }
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let shown = |limit: Option<u64>| limit.map_or("unlimited".to_owned(), |limit| limit.to_string());
    let from = shown(limit.current);
    let to = shown(limit.maximum);
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => tracing::info!(%from, %to, "the limit on open files (`ulimit -n`) was raised"),
        // Not fatal: the connection limits are derived from the limit in effect.
        Err(error) => tracing::warn!(%from, %to, %error, "the limit on open files could not be raised"),
    }
}

/// Derives the maximum numbers of client connections from the process's limit on open files.
pub(crate) fn connection_limits() -> ConnectionLimits {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let limits = ConnectionLimits::of_open_files(limit);
    tracing::debug!(limit, limits.pulsar, limits.http, "connection limits");
    limits
}

/// Prints the `ready:` line that scripts wait for, and notifies systemd. The server keeps running if that fails.
pub(crate) fn print_ready(line: std::fmt::Arguments<'_>) {
    if let Some(notice) = geminga_common::build_profile::unoptimised_notice() {
        tracing::warn!("{notice}");
    }
    systemd::notify_ready();
    let mut out = std::io::stdout().lock();
    if let Err(error) = writeln!(out, "ready: {line}").and_then(|()| out.flush()) {
        tracing::warn!(%error, "cannot write the ready line to standard output; serving anyway: {line}");
    }
}

/// The line that names the web console of the HTTP port `http`.
pub(crate) fn console_line(http: &str) -> String {
    format!("console: {http}/console/")
}

/// Prints [`console_line`]. It follows the `ready:` line, because scripts expect that one first.
pub(crate) fn print_console(http: &str) {
    let _stdout_may_be_closed = writeln!(std::io::stdout(), "{}", console_line(http));
}

/// Rejects advertising `0.0.0.0` or `::`, which would make peers connect to their own machine. `setting`
/// names the key and flag for the error message.
pub(crate) fn check_advertised(bind: IpAddr, advertised: &str, setting: &str) -> anyhow::Result<()> {
    let address = match advertised {
        "" => Some(bind),
        // The address may have a port. Host names are not resolved here.
        given => given.parse().or_else(|_| given.parse().map(|address: SocketAddr| address.ip())).ok(),
    };
    match address {
        Some(address) if address.to_canonical().is_unspecified() => Err(failure::coded(
            Code::CONFIG_INVALID,
            format_args!(
                "cannot advertise {address}, because other machines cannot connect to it. Set {setting}"
            ),
        )),
        _ => Ok(()),
    }
}

/// Maximum number of worker threads.
const THREADS_MAX: usize = 256;

/// The cores of the machine, or the cgroup's CPU limit if that is lower.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Resolves the setting `threads`, where 0 stands for half of the cores.
pub(crate) fn worker_threads(threads: usize) -> usize {
    if threads == 0 { cores().div_ceil(2) } else { threads }
}

/// Builds a runtime with [`worker_threads`].
///
/// # Errors
/// If `threads` exceeds [`THREADS_MAX`], or the runtime cannot be created.
pub(crate) fn runtime(threads: usize) -> anyhow::Result<tokio::runtime::Runtime> {
    if threads > THREADS_MAX {
        return Err(failure::coded(
            Code::CONFIG_INVALID,
            format_args!("'threads' is {threads}; the allowed range is 0 to {THREADS_MAX}"),
        ));
    }
    let threads = worker_threads(threads);
    // One thread needs no work stealing: cheaper wake-ups and less memory.
    let mut builder = if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    builder.worker_threads(threads).thread_stack_size(geminga_common::low_priority::STACK_BYTES);
    builder
        .on_thread_park(geminga_broker::coalesce_wakeups)
        .enable_all()
        .build()
        .context("starting the runtime")
}

/// Like [`runtime`], and starts the thread that returns freed memory. That thread ends with the process.
pub(crate) fn server_runtime(threads: usize) -> anyhow::Result<tokio::runtime::Runtime> {
    TaskGroup::new()
        .thread("free-memory", OnFailure::StopProcess, || geminga_allocator::purge_periodically());
    runtime(threads)
}

/// Starts the low-priority pool for catch-up reads, with one thread per four cores. `tasks` must stop after
/// the broker's tasks, which use the pool until they end.
///
/// # Errors
/// If the threads cannot be started.
pub(crate) fn catch_up_pool(tasks: &TaskGroup) -> anyhow::Result<LowPriorityPool> {
    LowPriorityPool::new(tasks, "catch-up", cores().div_ceil(4)).context("starting the catch-up read threads")
}

/// Binds a listener. Port 0 picks a free port.
pub(crate) async fn listen(bind: IpAddr, port: u16) -> anyhow::Result<TcpListener> {
    let address = SocketAddr::new(bind, port);
    TcpListener::bind(address).await.map_err(|error| match error.kind() {
        std::io::ErrorKind::AddrInUse => failure::coded(
            Code::PORT_IN_USE,
            format_args!(
                "cannot listen on {address}: address in use by another server or an outgoing connection. \
                 Stop that process, or choose another port (0 picks a free one)"
            ),
        ),
        _ => {
            let code = Code::CONFIG_INVALID;
            let text = format!("{code}: cannot listen on {address}: {error}; correct 'bind' and the port");
            anyhow::Error::new(error).context(text)
        }
    })
}

/// Listeners for SIGTERM and SIGINT, which ask a server to shut down.
pub(crate) struct StopSignals(Signal, Signal);

/// The signal that kills a process when a file exceeds `ulimit -f`. This is its number on Linux and BSD.
const SIGXFSZ: i32 = 25;

impl StopSignals {
    pub(crate) fn listen() -> anyhow::Result<Self> {
        // Handle SIGXFSZ, so that exceeding `ulimit -f` fails the write instead of killing the process, and
        // the error can name the file. The handler stays installed after the drop.
        drop(signal(SignalKind::from_raw(SIGXFSZ))?);
        Ok(Self(signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?))
    }

    /// Waits for SIGTERM or SIGINT.
    pub(crate) async fn received(&mut self) {
        tokio::select! {
            _ = self.0.recv() => {}
            _ = self.1.recv() => {}
        }
    }
}

/// Refuses the default storage class `object` without an object store.
pub(crate) fn require_object_store(class: StorageClass, offload_url: &str) -> anyhow::Result<()> {
    if class == StorageClass::Object && offload_url.is_empty() {
        let text = "the storage class `object` needs an object store, but offload.url is not set";
        return Err(failure::coded(Code::OBJECT_STORE_NOT_CONFIGURED, text));
    }
    Ok(())
}

/// Refuses to start with the default storage class `object` unless the object store supports it. A store that is only
/// unavailable is checked again before its first use.
pub(crate) async fn check_default_class(broker: &Broker) -> anyhow::Result<()> {
    if broker.core().config().default_class() != StorageClass::Object {
        return Ok(());
    }
    match broker.core().check_object_class().await {
        Err(error) if error.code == Code::OBJECT_STORE_UNAVAILABLE => {
            tracing::warn!(code = %error.code, %error, "cannot check the object store; no message is accepted until it answers");
            Ok(())
        }
        result => result.map_err(|error| failure::coded(error.code, error)),
    }
}

/// Unloads topics, stops `tasks`, and then stops `base_tasks`, which they depend on. Each phase has a
/// deadline, and tasks that miss it are logged.
pub(crate) async fn stop(broker: &Arc<Broker>, tasks: &TaskGroup, base_tasks: &TaskGroup) {
    tracing::info!("stopping: unloading topics");
    if !broker.drain(DRAIN_DEADLINE).await {
        tracing::warn!(
            "topics took too long to unload; their ledgers will be recovered when they are next loaded"
        );
    }
    for group in [tasks, base_tasks] {
        group.stop();
        for late in group.join(STOP_DEADLINE).await {
            tracing::warn!(task = %late, "task is still running at the shutdown deadline");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unspecified_address_cannot_be_advertised() {
        let check = |bind: &str, advertised| {
            check_advertised(bind.parse().unwrap(), advertised, "'advertised' (--advertised)")
        };
        for (bind, advertised) in [
            ("0.0.0.0", ""),
            ("::", ""),
            ("::ffff:0.0.0.0", ""),
            ("0.0.0.0", "0.0.0.0"),
            ("10.0.0.1", "0.0.0.0:3181"),
            ("::", "[::]:3181"),
        ] {
            let message = check(bind, advertised).unwrap_err().to_string();
            assert!(
                message.starts_with("GM-6004: ") && message.contains("--advertised"),
                "{bind} {advertised}: {message}"
            );
        }
        for (bind, advertised) in [
            ("127.0.0.1", ""),
            ("10.0.0.1", ""),
            ("0.0.0.0", "10.0.0.1"),
            ("0.0.0.0", "bookie-0.example:3181"),
            ("::", "[fd00::1]:3181"),
        ] {
            check(bind, advertised).unwrap();
        }
    }

    #[test]
    fn unknown_log_targets_are_found() {
        assert_eq!(unknown_targets("info"), [""; 0]);
        assert_eq!(unknown_targets("warn, geminga_broker=debug,geminga_bookie::engine=trace"), [""; 0]);
        assert_eq!(unknown_targets("geminga=debug,geminga_b,[span]=info,debug"), [""; 0]);
        assert_eq!(
            unknown_targets("info,geminga_brokr=debug,h2,geminga_brokers::x"),
            ["geminga_brokr", "h2", "geminga_brokers::x"]
        );
    }
}
