//! Runs expensive work on a tenant's input, such as schemas and imports, off the threads that serve clients.
//!
//! A tenant has one request here at a time, and its others wait in order. So it takes one thread at most, and the memory
//! of one request. Nothing interrupts a job: each must limit its own steps and memory.

use crate::keyed_lock::{KeyedGuard, KeyedLock};
use crate::low_priority::{LowPriorityPool, Stopped};
use crate::names::TenantName;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The most jobs that run at a time. With two, a single busy tenant never makes another wait.
const JOBS_MAX: usize = 2;

/// The pool. Clones share it.
#[derive(Clone, Debug)]
pub struct TenantPool {
    threads: LowPriorityPool,
    slots: Arc<Semaphore>,
    turns: KeyedLock,
}

/// A tenant's turn, for all jobs of one request. Its holder must not ask for another.
pub struct Turn {
    pool: TenantPool,
    held: Arc<KeyedGuard>,
}

impl TenantPool {
    /// A pool that runs its jobs on `threads`.
    #[must_use]
    pub fn new(threads: LowPriorityPool) -> Self {
        Self { threads, slots: Arc::new(Semaphore::new(JOBS_MAX)), turns: KeyedLock::default() }
    }

    /// Waits until the tenant's earlier requests have ended.
    pub async fn turn(&self, tenant: &TenantName) -> Turn {
        Turn { held: Arc::new(self.turns.lock(tenant).await), pool: self.clone() }
    }

    /// Runs one job in a turn of its own.
    ///
    /// # Errors
    /// The process is stopping.
    pub async fn run<T: Send + 'static>(
        &self,
        tenant: &TenantName,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        self.turn(tenant).await.run(job).await
    }
}

impl Turn {
    /// Runs a job after those that other tenants are waiting with. The turn lasts until the job ends, even if its request
    /// is cancelled.
    ///
    /// # Errors
    /// The process is stopping.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let slot = self.pool.slots.clone().acquire_owned().await.map_err(|_| Stopped)?;
        let held = self.held.clone();
        let job = move || {
            let _until_the_end = (slot, held);
            job()
        };
        self.pool.threads.blocking(job).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::TaskGroup;
    use futures::FutureExt as _;

    #[tokio::test]
    async fn a_cancelled_job_holds_up_only_its_own_tenant() {
        let tasks = TaskGroup::new();
        let pool = TenantPool::new(LowPriorityPool::new(&tasks, "jobs", 1).unwrap());
        let [busy, other] = ["busy", "other"].map(|name| TenantName::parse(name).unwrap());
        let (end, ended) = std::sync::mpsc::sync_channel(1);
        assert!(pool.run(&busy, move || ended.recv()).now_or_never().is_none());
        assert!(pool.turn(&busy).now_or_never().is_none());
        assert_eq!(pool.run(&other, || 1).await, Ok(1));
        end.send(()).unwrap();
        assert_eq!(pool.run(&busy, || 2).await, Ok(2));
    }
}
