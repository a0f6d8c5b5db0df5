//! Groups of named tasks and threads. All background work is spawned here, so that shutdown can report what
//! is still running and no panic goes unnoticed.

use crate::error::Code;
use futures::FutureExt as _;
use futures::future::{BoxFuture, LocalBoxFuture};
use parking_lot::Mutex;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// What to do when a task panics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnFailure {
    /// Only log the panic. For tasks that serve a single client or connection.
    Log,
    /// Abort the process. For tasks that own state on which others rely.
    StopProcess,
}

/// Runs the tasks of a simulated process, so that a simulation can pause them or drop them all.
pub trait Scheduler: std::fmt::Debug + Send + Sync {
    /// Returns the future that the runtime polls in place of `task`.
    fn wrap(self: Arc<Self>, name: &str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()>;
}

/// A group of tasks and threads that stop together. Cloning shares the group.
#[derive(Clone, Debug)]
pub struct TaskGroup {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    stop: CancellationToken,
    next: AtomicU64,
    running: Mutex<BTreeMap<u64, Cow<'static, str>>>,
    finished: Notify,
    scheduler: Option<Arc<dyn Scheduler>>,
}

struct Registration {
    inner: Arc<Inner>,
    id: u64,
    on_failure: OnFailure,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let name = self.inner.running.lock().remove(&self.id).unwrap_or_default();
        if std::thread::panicking() {
            tracing::error!(code = %Code::INTERNAL, task = %name, "task panicked");
            if self.on_failure == OnFailure::StopProcess {
                std::process::abort();
            }
        }
        self.inner.finished.notify_waiters();
    }
}

impl Default for TaskGroup {
    fn default() -> Self {
        Self::new()
    }
}

impl TaskGroup {
    /// An empty group.
    #[must_use]
    pub fn new() -> Self {
        Self::with_scheduler(None)
    }

    /// An empty group. Only simulations pass a scheduler.
    #[must_use]
    pub fn with_scheduler(scheduler: Option<Arc<dyn Scheduler>>) -> Self {
        let inner = Inner {
            stop: CancellationToken::new(),
            next: AtomicU64::new(0),
            running: Mutex::default(),
            finished: Notify::new(),
            scheduler,
        };
        Self { inner: Arc::new(inner) }
    }

    /// A token that is cancelled when the group stops. Tasks must watch it.
    #[must_use]
    pub fn token(&self) -> CancellationToken {
        self.inner.stop.clone()
    }

    /// Runs a future as a named task on the current runtime.
    pub fn spawn(
        &self,
        name: impl Into<Cow<'static, str>>,
        on_failure: OnFailure,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_boxed(name.into(), on_failure, Box::pin(task));
    }

    /// Not generic, because the runtime generates about a hundred functions for each type of task.
    #[allow(clippy::disallowed_methods)] // all tasks are spawned here
    fn spawn_boxed(&self, name: Cow<'static, str>, on_failure: OnFailure, task: BoxFuture<'static, ()>) {
        let task = match &self.inner.scheduler {
            Some(scheduler) => scheduler.clone().wrap(&name, task),
            None => crate::task_profile::wrap(&name, task),
        };
        let registration = self.register(name, on_failure);
        let _detached = tokio::spawn(task.map(move |()| drop(registration)));
    }

    /// Runs a future on a thread of its own, which has timers but no I/O driver, so that a busy runtime cannot delay
    /// it. With a [`Scheduler`] it is an ordinary task.
    ///
    /// # Errors
    /// The thread's runtime cannot be created.
    pub fn spawn_isolated(
        &self,
        name: &'static str,
        on_failure: OnFailure,
        task: BoxFuture<'static, ()>,
    ) -> std::io::Result<()> {
        if self.inner.scheduler.is_some() {
            self.spawn_boxed(name.into(), on_failure, task);
        } else {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
            self.thread(name, on_failure, move || runtime.block_on(task));
        }
        Ok(())
    }

    /// Runs a closure on a named thread of its own.
    ///
    /// # Panics
    /// If the thread cannot be created.
    pub fn thread(
        &self,
        name: impl Into<Cow<'static, str>>,
        on_failure: OnFailure,
        body: impl FnOnce() + Send + 'static,
    ) {
        self.thread_boxed(name.into(), on_failure, Box::new(body));
    }

    #[allow(clippy::disallowed_methods)] // all threads are spawned here
    fn thread_boxed(&self, name: Cow<'static, str>, on_failure: OnFailure, body: Box<dyn FnOnce() + Send>) {
        let registration = self.register(name.clone(), on_failure);
        std::thread::Builder::new()
            .name(name.into_owned())
            .spawn(move || {
                let _registration = registration;
                body();
            })
            .expect("the system grants a thread at start-up");
    }

    /// Signals every task to stop.
    pub fn stop(&self) {
        self.inner.stop.cancel();
    }

    /// Waits for all tasks and threads to finish. Returns the names of those still running after `deadline`.
    pub async fn join(&self, deadline: Duration) -> Vec<String> {
        let all_finished = async {
            loop {
                let finished = self.inner.finished.notified();
                if self.inner.running.lock().is_empty() {
                    return;
                }
                finished.await;
            }
        };
        match tokio::time::timeout(deadline, all_finished).await {
            Ok(()) => Vec::new(),
            Err(_) => self.inner.running.lock().values().map(ToString::to_string).collect(),
        }
    }

    fn register(&self, name: Cow<'static, str>, on_failure: OnFailure) -> Registration {
        let id = self.inner.next.fetch_add(1, Ordering::Relaxed);
        self.inner.running.lock().insert(id, name);
        Registration { inner: self.inner.clone(), id, on_failure }
    }
}

/// Runs a server's main future. A runtime with one thread schedules all its tasks inside `block_on`, so that call is
/// compiled here, with this crate's optimisation and not with the caller's.
pub fn run_main<T>(runtime: &Runtime, main: impl Future<Output = T>) -> T {
    fn block_on(runtime: &Runtime, main: LocalBoxFuture<'_, ()>) {
        runtime.block_on(main);
    }
    let mut output = None;
    block_on(runtime, Box::pin(main.map(|value| output = Some(value))));
    output.expect("the future has completed")
}
