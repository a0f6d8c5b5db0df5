//! Runs expensive work on a tenant's input, such as schemas and imports, off the threads that serve clients.
//!
//! A tenant has one request here at a time, and its others wait in order. So it takes one thread at most, and the memory
//! of one request. Nothing interrupts a job: each must limit its own steps and memory, or check a [`CpuBudget`].
//!
//! Jobs that the routing of its messages waits for have a second turn, so that they do not queue behind its schemas.
//!
//! Password hashes have their own turns and their own thread, at normal priority. So a login never waits for a schema,
//! and a change of a password waits for no login of its tenant.

use crate::clock::thread_cpu_time;
use crate::keyed_lock::{KeyedGuard, KeyedLock};
use crate::low_priority::{LowPriorityPool, Stopped};
use crate::names::TenantName;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The most jobs that run at a time. A single tenant takes two at most, and so never makes another wait.
const JOBS_MAX: usize = 3;
/// The CPU time of a job that cannot count its steps.
const JOB_CPU_MAX: Duration = Duration::from_millis(500);

/// The pool. Clones share it.
#[derive(Clone, Debug)]
pub struct TenantPool {
    threads: LowPriorityPool,
    slots: Arc<Semaphore>,
    hash_slot: Arc<Semaphore>,
    turns: KeyedLock,
}

/// A tenant has one turn for each of these.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Queue {
    Jobs,
    Routing,
    Logins,
    NewPasswords,
}

/// A tenant's turn, for all jobs of one request. Its holder must not ask for another.
pub struct Turn {
    pool: TenantPool,
    queue: Queue,
    held: Arc<KeyedGuard>,
}

impl TenantPool {
    /// A pool that runs its jobs on `threads`.
    #[must_use]
    pub fn new(threads: LowPriorityPool) -> Self {
        Self {
            threads,
            slots: Arc::new(Semaphore::new(JOBS_MAX)),
            hash_slot: Arc::new(Semaphore::new(1)),
            turns: KeyedLock::default(),
        }
    }

    async fn wait_in(&self, queue: Queue, tenant: Option<&TenantName>) -> Turn {
        Turn { held: Arc::new(self.turns.lock(&(queue, tenant)).await), queue, pool: self.clone() }
    }

    /// Waits until the tenant's earlier requests have ended.
    pub async fn turn(&self, tenant: &TenantName) -> Turn {
        self.wait_in(Queue::Jobs, Some(tenant)).await
    }

    /// Waits until the tenant's earlier logins have been checked. All logins that name no existing tenant share a turn.
    pub async fn login_turn(&self, tenant: Option<&TenantName>) -> Turn {
        self.wait_in(Queue::Logins, tenant).await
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

    /// Like [`Self::run`], for a job that the routing of messages waits for.
    ///
    /// # Errors
    /// The process is stopping.
    pub async fn run_for_routing<T: Send + 'static>(
        &self,
        tenant: &TenantName,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        self.wait_in(Queue::Routing, Some(tenant)).await.run(job).await
    }

    /// Like [`Self::run`], for the hash of a new password.
    ///
    /// # Errors
    /// The process is stopping.
    pub async fn hash_password<T: Send + 'static>(
        &self,
        tenant: &TenantName,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        self.wait_in(Queue::NewPasswords, Some(tenant)).await.run(job).await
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
        let is_hash = matches!(self.queue, Queue::Logins | Queue::NewPasswords);
        let slots = if is_hash { &self.pool.hash_slot } else { &self.pool.slots };
        let slot = slots.clone().acquire_owned().await.map_err(|_| Stopped)?;
        let held = self.held.clone();
        let job = move || {
            let _until_the_end = (slot, held);
            job()
        };
        if !is_hash {
            return self.pool.threads.blocking(job).await;
        }
        #[allow(clippy::disallowed_methods)] // computation, not disk work
        tokio::task::spawn_blocking(job).await.map_err(|_| Stopped)
    }
}

/// Limits a job that runs a library whose steps it cannot count. It measures the CPU time of the thread that created it, so
/// a busy machine does not use it up.
pub struct CpuBudget {
    until: Option<Duration>,
    is_spent: Cell<bool>,
}

impl CpuBudget {
    /// Half a second from now on.
    #[must_use]
    pub fn start() -> Self {
        Self { until: Some(thread_cpu_time() + JOB_CPU_MAX), is_spent: Cell::new(false) }
    }

    /// For work that must not be refused, because it follows from stored data.
    #[must_use]
    pub fn unlimited() -> Self {
        Self { until: None, is_spent: Cell::new(false) }
    }

    /// Whether the job may take another step. It costs a system call.
    pub fn allows_more(&self) -> bool {
        if !self.is_spent() {
            self.is_spent.set(self.until.is_some_and(|until| thread_cpu_time() >= until));
        }
        !self.is_spent()
    }

    /// Whether [`Self::allows_more`] has refused a step, so that the job's result is incomplete.
    pub fn is_spent(&self) -> bool {
        self.is_spent.get()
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
        assert_eq!(pool.run_for_routing(&busy, || 4).await, Ok(4));
        let _login = pool.login_turn(Some(&busy)).await;
        assert_eq!(pool.hash_password(&busy, || 3).await, Ok(3));
        end.send(()).unwrap();
        assert_eq!(pool.run(&busy, || 2).await, Ok(2));
    }
}
