//! Logs the CPU time of each task when it ends, if this module's log level is `trace`.
//!
//! A task runs on one core at a time, so the busiest one limits what more cores can gain. A profiler cannot tell two tasks
//! with the same code apart.

use crate::clock::thread_cpu_time;
use futures::future::BoxFuture;
use std::future::poll_fn;
use std::time::Duration;

struct Usage {
    task: String,
    cpu: Duration,
    polls: u64,
}

impl Usage {
    fn measure<T>(&mut self, poll: impl FnOnce() -> T) -> T {
        let before = thread_cpu_time();
        let result = poll();
        self.cpu += thread_cpu_time().saturating_sub(before);
        self.polls += 1;
        result
    }
}

impl Drop for Usage {
    fn drop(&mut self) {
        let cpu_us = self.cpu.as_micros() as u64;
        tracing::trace!(task = self.task, cpu_us, polls = self.polls, "a task has ended");
    }
}

/// Returns the future to run in place of `task`. While profiling, each poll costs two system calls.
pub(crate) fn wrap(name: &str, mut task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
    if !tracing::enabled!(tracing::Level::TRACE) {
        return task;
    }
    let mut usage = Usage { task: name.to_owned(), cpu: Duration::ZERO, polls: 0 };
    Box::pin(poll_fn(move |context| usage.measure(|| task.as_mut().poll(context))))
}
