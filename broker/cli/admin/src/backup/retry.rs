//! Repeats the requests of a backup or restore while a broker or the store is unavailable.

use crate::refusal::status_of;
use anyhow::Result;
use geminga_common::error::Code;
use geminga_common::retry::{self, Backoff};
use geminga_common::rng::Rng;
use reqwest::StatusCode;
use std::time::Duration;

/// About a minute in total, which covers the take-over of a dead broker.
const BACKOFF: Backoff =
    Backoff { attempts_max: Some(30), ..Backoff::new(Duration::from_millis(100), Duration::from_secs(4)) };

fn is_temporary(error: &anyhow::Error) -> bool {
    let codes = [Code::SERVICE_NOT_READY, Code::TIMED_OUT, Code::NOT_OWNER, Code::OBJECT_STORE_UNAVAILABLE];
    match status_of(error) {
        Some(status) => status == StatusCode::SERVICE_UNAVAILABLE,
        None => codes.iter().any(|code| error.to_string().starts_with(&code.to_string())),
    }
}

pub(super) async fn persist<T, F: Future<Output = Result<T>>>(call: impl FnMut() -> F) -> Result<T> {
    retry::run(BACKOFF, &mut Rng::from_system(), is_temporary, call).await
}
