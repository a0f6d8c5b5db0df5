//! Runs the action of a form once, however often the browser sends it, and to whichever broker.
//!
//! Each rendered form has a random field. The first request claims a digest of all fields in the metadata store, and
//! later stores there where it has sent the browser. A repeated request goes to the same page.

use super::render::{ONCE_FIELD, Outcome};
use super::visit::Visit;
use crate::form_leases::FormLeases;
use crate::response::{RestError, RestResult};
use axum::http::StatusCode;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_catalog::NamespaceError;
use geminga_common::error::Code;
use geminga_common::metadata::{Compare, LeaseId, MetaError, MetadataStore, Op, Txn, TxnOutcome};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;
use tokio::time::Instant;

/// How long a form is remembered.
const TTL: Duration = Duration::from_secs(600);
/// How long a repeated request waits for the first.
const WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The record of an action that may or may not have taken effect. That of a running one is empty.
const FAILED: &[u8] = b"failed";

/// Runs `action` unless this form was sent before.
pub(super) async fn once(
    visit: &Visit<'_>,
    form: &str,
    action: BoxFuture<'_, RestResult<Outcome>>,
) -> RestResult<Outcome> {
    if visit.field(ONCE_FIELD).is_none() {
        return action.await;
    }
    let catalog = visit.dispatcher.core.catalog();
    let store = &*catalog.metadata();
    let digest = BuildHasherDefault::<DefaultHasher>::default().hash_one((form, &visit.req.query));
    let key = catalog.cluster_keys().sent_form(digest);
    let until = Instant::now() + WAIT;
    let lease = loop {
        match store.get(&key).await.map_err(unavailable)?.map(|record| record.value) {
            None => match claim(store, &key).await.map_err(unavailable)? {
                Some(lease) => break lease,
                None => continue,
            },
            Some(value) if value.is_empty() && Instant::now() < until => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            Some(value) if value.is_empty() || value == FAILED => return Err(sent_before()),
            Some(location) => return Ok(Outcome::redirect(String::from_utf8_lossy(&location).into_owned())),
        }
    };
    let outcome = action.await;
    let record = match &outcome {
        Ok(Outcome::Redirect(location, _)) => Some(Bytes::from(location.clone())),
        Err(error) if error.status.is_server_error() => Some(Bytes::from_static(FAILED)),
        // A preview or a refusal has changed nothing, so it may be sent again.
        _ => None,
    };
    let _expires_anyway = match record {
        Some(value) => remember(store, &visit.dispatcher.form_leases, key, value, lease).await,
        None => store.lease_revoke(lease).await,
    };
    outcome
}

/// `None` if another request was first.
async fn claim(store: &dyn MetadataStore, key: &str) -> Result<Option<LeaseId>, MetaError> {
    let lease = store.lease_grant(TTL).await?;
    let put = Op::Put { key: key.to_owned(), value: Bytes::new(), lease: Some(lease) };
    match store.txn(Txn { compares: vec![Compare::Absent(key.to_owned())], ops: vec![put] }).await {
        Ok(TxnOutcome::Committed(_)) => Ok(Some(lease)),
        refused => store.lease_revoke(lease).await.and(refused).map(|_| None),
    }
}

async fn remember(
    store: &dyn MetadataStore,
    sent: &FormLeases,
    key: String,
    value: Bytes,
    lease: LeaseId,
) -> Result<(), MetaError> {
    let oldest = sent.add(lease);
    store.txn(Txn { compares: Vec::new(), ops: vec![Op::Put { key, value, lease: Some(lease) }] }).await?;
    match oldest {
        Some(lease) => store.lease_revoke(lease).await,
        None => Ok(()),
    }
}

fn unavailable(error: MetaError) -> RestError {
    NamespaceError::from(error).into()
}

fn sent_before() -> RestError {
    let text = "this form was sent before, and its outcome is not known. Check it, and load the page again for a new form";
    RestError::new(StatusCode::CONFLICT, format!("{}: {text}", Code::CONFLICT))
}
