//! A pool of low-priority threads for work that no acknowledgement waits for.
//!
//! Copying and checksumming a megabyte on a thread that serves connections delays every publisher by a
//! millisecond, and the operating system's scheduler cannot prevent that. In this pool, such work uses other
//! threads and mostly the CPU time that is left over. A pool without threads ([`LowPriorityPool::inline`])
//! runs work inline, so that simulations stay single-threaded and deterministic.
//!
//! Beware of priority inversion: a low-priority thread that is descheduled while it holds a lock blocks all
//! other users, so share only locks that are held briefly.

use crate::tasks::{OnFailure, TaskGroup};
use futures::future::BoxFuture;
use std::any::Any;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;

/// How much higher the nice value of the pool's threads is than that of the thread that creates the pool. At
/// 10, a busy pool gets about a tenth of a contended core and all idle time.
pub const NICE_INCREMENT: i32 = 10;
/// Work on fewer bytes than this stays on the calling thread, because a change of thread would cost more.
pub const INLINE_BYTES: usize = 64 << 10;
/// The stack of every runtime's threads, which is the usual one of a main thread. With Tokio's 2 MiB, an unoptimised build
/// overflows on deeply nested input that is within the limits.
pub const STACK_BYTES: usize = 8 << 20;
/// The highest nice value.
const NICE_MAX: i32 = 19;
/// How long the pool's running jobs may continue after shutdown begins.
const LINGER: Duration = Duration::from_secs(2);

/// The pool's threads have exited because the process is stopping.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the process is stopping")]
pub struct Stopped;

#[derive(Debug)]
struct Pool {
    threads: Handle,
    /// Number of running jobs.
    running: Arc<AtomicUsize>,
}

/// A low-priority thread pool. Clones share the same pool.
#[derive(Clone, Debug, Default)]
pub struct LowPriorityPool(Option<Arc<Pool>>);

/// Decrements the number of running jobs when it is dropped.
struct Running(Arc<AtomicUsize>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The result of any work. With one type, the runtime's code for these tasks is generated only once.
type Output = Box<dyn Any + Send>;

#[allow(clippy::disallowed_methods)] // the work belongs to the caller's named task
impl Pool {
    fn count_running(&self) -> Running {
        self.running.fetch_add(1, Ordering::Relaxed);
        Running(self.running.clone())
    }

    fn spawn(&self, work: BoxFuture<'static, Output>) -> AbortOnDropHandle<Output> {
        let running = self.count_running();
        AbortOnDropHandle::new(self.threads.spawn(async move {
            let _running = running;
            work.await
        }))
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() -> Output + Send>) -> JoinHandle<Output> {
        let running = self.count_running();
        self.threads.spawn_blocking(move || {
            let _running = running;
            work()
        })
    }
}

impl LowPriorityPool {
    /// A pool without threads, which runs work in the calling task.
    #[must_use]
    pub fn inline() -> Self {
        Self(None)
    }

    /// Starts `threads` threads (at least one) whose nice value is [`NICE_INCREMENT`] above the caller's.
    /// They stop with `tasks`.
    ///
    /// # Errors
    /// If the runtime cannot be created.
    pub fn new(tasks: &TaskGroup, name: &'static str, threads: usize) -> std::io::Result<Self> {
        Self::start(tasks, name, threads, Some(pool_nice()))
    }

    /// Like [`Self::new`], but at the caller's priority, for bulk work that some acknowledgements wait for.
    ///
    /// # Errors
    /// If the runtime cannot be created.
    pub fn at_normal_priority(
        tasks: &TaskGroup,
        name: &'static str,
        threads: usize,
    ) -> std::io::Result<Self> {
        Self::start(tasks, name, threads, None)
    }

    fn start(
        tasks: &TaskGroup,
        name: &'static str,
        threads: usize,
        nice: Option<i32>,
    ) -> std::io::Result<Self> {
        let lower = move || nice.into_iter().for_each(set_nice);
        let mut builder =
            if threads > 1 { Builder::new_multi_thread() } else { Builder::new_current_thread() };
        if threads > 1 {
            builder.worker_threads(threads);
        }
        let runtime = builder
            .thread_name(name)
            .thread_stack_size(STACK_BYTES)
            .on_thread_start(lower)
            .enable_all()
            .build()?;
        let pool = Pool { threads: runtime.handle().clone(), running: Arc::default() };
        let stop = tasks.token();
        let running = pool.running.clone();
        tasks.thread(name, OnFailure::StopProcess, move || {
            // A single-threaded runtime runs on this thread, for which `on_thread_start` is not called.
            lower();
            serve(runtime, async move {
                stop.cancelled().await;
                let done = async {
                    while running.load(Ordering::Relaxed) > 0 {
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                };
                let _late_work_ends_here = tokio::time::timeout(LINGER, done).await;
            });
        });
        Ok(Self(Some(Arc::new(pool))))
    }

    /// Runs `work` in the pool and waits for it. Dropping the future cancels the work. Tasks that it spawns
    /// also run in the pool, and a panic propagates to the caller.
    ///
    /// # Errors
    /// If the pool has stopped.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Stopped> {
        let Some(pool) = &self.0 else { return Ok(work.await) };
        joined(pool.spawn(Box::pin(async move { Box::new(work.await) as Output })).await)
    }

    /// Runs blocking work, such as a file read, on an additional low-priority thread that exits when it is
    /// idle. The work is not cancelled when the future is dropped. A panic propagates to the caller.
    ///
    /// # Errors
    /// If the pool has stopped.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let Some(pool) = &self.0 else { return Ok(work()) };
        joined(pool.spawn_blocking(Box::new(move || Box::new(work()) as Output)).await)
    }

    /// Like [`Self::blocking`], unless the work processes fewer than [`INLINE_BYTES`].
    ///
    /// # Errors
    /// If the pool has stopped.
    pub async fn blocking_if_large<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        if bytes < INLINE_BYTES { Ok(work()) } else { self.blocking(work).await }
    }
}

fn joined<T: 'static>(outcome: Result<Output, tokio::task::JoinError>) -> Result<T, Stopped> {
    match outcome {
        Ok(done) => Ok(*done.downcast().expect("the work returns this type")),
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(Stopped),
        },
    }
}

/// Drives `runtime` until `until` completes, then shuts it down without waiting for blocking jobs, so that a
/// slow file read cannot delay the process's exit.
fn serve(runtime: Runtime, until: impl Future<Output = ()>) {
    runtime.block_on(until);
    runtime.shutdown_background();
}

/// The nice value for the threads of a pool that this thread creates. It is an absolute value because threads
/// inherit their parent's, so applying an increment in each thread would accumulate.
#[cfg(target_os = "linux")]
fn pool_nice() -> i32 {
    let now = rustix::process::getpriority_process(Some(rustix::thread::gettid())).unwrap_or(0);
    (now + NICE_INCREMENT).min(NICE_MAX)
}

/// Permanently raises the calling thread's nice value by [`NICE_INCREMENT`]. Threads that it starts inherit
/// the value.
pub fn lower_thread_priority() {
    set_nice(pool_nice());
}

/// Sets this thread's nice value. A failure is only logged.
#[cfg(target_os = "linux")]
fn set_nice(nice: i32) {
    // Linux takes a thread's id here and changes that thread alone.
    if let Err(error) = rustix::process::setpriority_process(Some(rustix::thread::gettid()), nice) {
        tracing::warn!(%error, "cannot lower a background thread's priority; it may delay clients");
    }
}

/// Does nothing: systems other than Linux have one nice value for the whole process.
#[cfg(not(target_os = "linux"))]
fn pool_nice() -> i32 {
    0
}

#[cfg(not(target_os = "linux"))]
fn set_nice(_nice: i32) {}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicBool;
    use std::thread::ThreadId;

    fn this() -> (ThreadId, i32) {
        let id = rustix::thread::gettid();
        (std::thread::current().id(), rustix::process::getpriority_process(Some(id)).unwrap())
    }

    #[tokio::test]
    async fn work_and_its_subtasks_run_on_low_priority_threads() {
        let (here, nice) = this();
        let wanted = (nice + NICE_INCREMENT).min(NICE_MAX);
        for threads in [1, 3] {
            let tasks = TaskGroup::new();
            let pool = LowPriorityPool::new(&tasks, "lane", threads).unwrap();
            let spawning = tasks.clone();
            let seen = pool.run(async move {
                let (tell, told) = tokio::sync::oneshot::channel();
                spawning.spawn("inner", OnFailure::Log, async move {
                    tell.send(this()).unwrap();
                });
                #[allow(clippy::disallowed_methods)] // file reads use these threads
                let blocking = tokio::task::spawn_blocking(this).await.unwrap();
                [this(), told.await.unwrap(), blocking]
            });
            for (thread, nice) in seen.await.unwrap() {
                assert_ne!(thread, here);
                assert_eq!(nice, wanted, "{threads} threads");
            }
            assert_eq!(this(), (here, nice), "the caller's own priority stays");
            tasks.stop();
            assert_eq!(tasks.join(Duration::from_secs(20)).await, Vec::<String>::new());
        }
    }

    #[tokio::test]
    async fn blocking_work_gets_its_own_low_priority_thread() {
        let (here, nice) = this();
        let tasks = TaskGroup::new();
        let pool = LowPriorityPool::new(&tasks, "lane", 1).unwrap();
        let (go, gone) = std::sync::mpsc::sync_channel(1);
        let blocking = pool.clone();
        let free = pool.clone();
        let both = async move {
            // The blocking job must leave the pool's only async worker free, because that worker runs the job
            // that unblocks it.
            let waits = blocking.blocking(move || gone.recv().map(|()| this()));
            tokio::join!(waits, free.run(async move { go.send(()).unwrap() }))
        };
        let (seen, _) = pool.run(both).await.unwrap();
        let (thread, niceness) = seen.unwrap().unwrap();
        assert_ne!(thread, here);
        assert_eq!(niceness, (nice + NICE_INCREMENT).min(NICE_MAX));
        assert_eq!(LowPriorityPool::inline().blocking(this).await, Ok((here, nice)));
        tasks.stop();
        assert_eq!(tasks.join(Duration::from_secs(20)).await, Vec::<String>::new());
        assert_eq!(pool.blocking(this).await, Err(Stopped));
    }

    #[tokio::test]
    async fn busy_work_does_not_block_the_caller() {
        let tasks = TaskGroup::new();
        let pool = LowPriorityPool::new(&tasks, "lane", 1).unwrap();
        let done = Arc::new(AtomicBool::new(false));
        let hog = done.clone();
        let work = pool.run(async move {
            while !hog.load(Ordering::Relaxed) {
                std::hint::spin_loop();
            }
        });
        // This would hang if both futures ran on one thread.
        let (ended, ()) = tokio::join!(work, async { done.store(true, Ordering::Relaxed) });
        assert_eq!(ended, Ok(()));
        tasks.stop();
    }

    #[tokio::test]
    async fn a_pool_without_threads_runs_work_inline() {
        let here = std::thread::current().id();
        assert_eq!(LowPriorityPool::inline().run(async { std::thread::current().id() }).await, Ok(here));
    }

    #[tokio::test]
    async fn shutdown_finishes_running_work_and_rejects_new_work() {
        let tasks = TaskGroup::new();
        let pool = LowPriorityPool::new(&tasks, "lane", 1).unwrap();
        let (go, gone) = tokio::sync::oneshot::channel::<()>();
        let under_way = pool.run(async move { gone.await.is_ok() });
        let stopping = async {
            tokio::task::yield_now().await;
            tasks.stop();
            go.send(()).unwrap();
        };
        let (finished, ()) = tokio::join!(biased; under_way, stopping);
        assert_eq!(finished, Ok(true));
        assert_eq!(tasks.join(Duration::from_secs(20)).await, Vec::<String>::new());
        assert_eq!(pool.run(async {}).await, Err(Stopped));
    }

    #[tokio::test]
    #[should_panic(expected = "panic in the pool")]
    async fn a_panic_propagates_to_the_caller() {
        let tasks = TaskGroup::new();
        let pool = LowPriorityPool::new(&tasks, "lane", 1).unwrap();
        let _panics = pool.run(async { panic!("panic in the pool") }).await;
    }
}
