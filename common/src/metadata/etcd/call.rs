//! One call to etcd: its timeout, and when it may be repeated.

use super::super::{MetaError, Revision};
use super::failover::Members;
use super::failure::Failure;
use super::member::read_header;
use crate::retry::Backoff;
use etcd_client::{Client, Error, StatusResponse};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of attempts for a call that is safe to repeat.
const ATTEMPTS: u32 = 3;
/// Backoff between attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(100));

/// Sends calls to a healthy etcd member. Cheap to clone.
#[derive(Clone)]
pub(super) struct Calls {
    pub(super) members: Arc<Members>,
}

impl Calls {
    async fn once<T, F: Future<Output = Result<T, Error>>>(
        &self,
        call: &impl Fn(&Client) -> F,
    ) -> Result<T, Failure> {
        let members = &*self.members;
        let route = members.healthy_route().await?;
        let outcome = tokio::select! {
            biased;
            outcome = members.member(route).call(call) => outcome,
            () = members.outdated(route) => {
                Err(Failure::Indeterminate("no answer before a failover or etcd leader change".to_owned()))
            }
            () = tokio::time::sleep(members.call_timeout) => Err(members.timed_out()),
        };
        if matches!(outcome, Err(Failure::NotSent(_) | Failure::Indeterminate(_))) {
            members.suspect(route);
        }
        outcome
    }

    /// Makes an etcd call, and retries it with backoff while `again` accepts the failure, up to `ATTEMPTS`
    /// attempts in all.
    async fn attempts<T, F: Future<Output = Result<T, Error>>>(
        &self,
        call: impl Fn(&Client) -> F,
        again: impl Fn(&Failure) -> bool,
    ) -> Result<T, Failure> {
        let mut retries = BACKOFF.start();
        for _ in 1..ATTEMPTS {
            match self.once(&call).await {
                Err(failure) if again(&failure) => tokio::time::sleep(retries.next_delay()).await,
                settled => return settled,
            }
        }
        self.once(&call).await
    }

    /// Makes a call that is safe to apply twice, so it may be retried after an unknown outcome.
    pub(super) async fn idempotent<T, F: Future<Output = Result<T, Error>>>(
        &self,
        call: impl Fn(&Client) -> F,
    ) -> Result<T, Failure> {
        self.attempts(call, |failure| matches!(failure, Failure::NotSent(_) | Failure::Indeterminate(_)))
            .await
    }

    /// Makes an etcd call that must not be applied twice. It is retried only if the last attempt was never
    /// sent.
    pub(super) async fn at_most_once<T, F: Future<Output = Result<T, Error>>>(
        &self,
        call: impl Fn(&Client) -> F,
    ) -> Result<T, Failure> {
        self.attempts(call, |failure| matches!(failure, Failure::NotSent(_))).await
    }

    /// Makes an etcd call that is safe to retry, and reports every failure as [`MetaError::Unavailable`].
    pub(super) async fn read<T, F: Future<Output = Result<T, Error>>>(
        &self,
        call: impl Fn(&Client) -> F,
    ) -> Result<T, MetaError> {
        self.idempotent(call).await.map_err(Failure::of_read)
    }

    /// Fetches the status of the etcd member in use; `None` if the etcd user may not read it.
    pub(super) async fn status(&self) -> Result<Option<StatusResponse>, MetaError> {
        let call = |client: &Client| {
            let mut maintenance = client.maintenance_client();
            async move { maintenance.status().await }
        };
        match self.idempotent(call).await {
            Ok(status) => Ok(Some(status)),
            Err(Failure::Denied(_)) => Ok(None),
            Err(failure) => Err(failure.of_read()),
        }
    }

    /// Fetches etcd's newest revision with a linearizable read.
    pub(super) async fn revision(&self) -> Result<Revision, MetaError> {
        let response = self.read(|client| read_header(client, &self.members.prefix)).await?;
        let missing = || MetaError::Unavailable("etcd's response has no header".to_owned());
        Ok(Revision(response.header().ok_or_else(missing)?.revision() as u64))
    }
}
