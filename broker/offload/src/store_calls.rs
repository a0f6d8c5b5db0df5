//! The metrics of an object store's calls.

use geminga_common::metrics::{CallMetrics, CallNames, Labels, Page};

const NAMES: CallNames = CallNames {
    latency: (
        "geminga_object_store_latency_seconds",
        "Duration of an object store call, including its retries.",
    ),
    errors: ("geminga_object_store_errors_total", "Object store calls that failed."),
};

#[derive(Clone, Copy)]
pub(crate) enum Operation {
    Put,
    Multipart,
    Get,
    Head,
    List,
    Delete,
}

/// The label values, in the order of [`Operation`].
pub(crate) const OPERATIONS: [&str; 6] = ["put", "multipart", "get", "head", "list", "delete"];

/// The latency and the failures of an object store's calls, by operation.
#[derive(Debug, Default)]
pub struct StoreCalls(pub(crate) [CallMetrics; OPERATIONS.len()]);

impl StoreCalls {
    /// Adds the metrics of all operations.
    pub fn add_to(&self, page: &mut Page, labels: &Labels) {
        self.0.iter().zip(OPERATIONS).for_each(|(calls, name)| calls.add_to(page, NAMES, labels, name));
    }
}
