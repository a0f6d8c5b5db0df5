//! Spans for distributed tracing. They are separate from the log and never appear in it.
//!
//! Until the process calls [`enable`], creating a span costs one atomic load and evaluates no field.

use crate::clock::Mono;
use futures::FutureExt as _;
use std::fmt::Display;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tracing::{Instrument as _, Span};

/// The `tracing` target of all spans that [`span!`](crate::span) creates.
pub const TARGET: &str = "geminga_trace";
/// The shortest time between two spans that one [`SpanLimiter`] allows.
const SAMPLE_INTERVAL_MS: u64 = 100;

/// Makes a span the child of the remote span that a W3C `traceparent` header names.
pub type SetRemoteParent = fn(&Span, &str);

static SET_REMOTE_PARENT: OnceLock<SetRemoteParent> = OnceLock::new();

/// Turns spans on for the rest of the process's life.
pub fn enable(set_remote_parent: SetRemoteParent) {
    SET_REMOTE_PARENT.get_or_init(|| set_remote_parent);
}

/// Whether the process exports spans.
#[must_use]
pub fn is_enabled() -> bool {
    SET_REMOTE_PARENT.get().is_some()
}

/// Whether the caller runs inside a span. Frequent calls check this, so that background polling starts no
/// traces.
#[must_use]
pub fn has_parent() -> bool {
    is_enabled() && !Span::current().is_none()
}

/// Continues a client's trace. Call this before the span is entered. An invalid header is ignored.
pub fn set_remote_parent(span: &Span, traceparent: &str) {
    if let Some(set) = SET_REMOTE_PARENT.get() {
        set(span, traceparent);
    }
}

/// Creates a span with a name and `tracing` fields, or a disabled span if tracing is off. With `if condition;`
/// before the name, the span is also disabled unless the condition holds.
#[macro_export]
macro_rules! span {
    (if $condition:expr; $name:literal $(, $($fields:tt)+)?) => {
        if $crate::trace::is_enabled() && $condition {
            ::tracing::info_span!(
                target: $crate::trace::TARGET,
                $name,
                otel.status_description = ::tracing::field::Empty,
                $($($fields)+)?
            )
        } else {
            ::tracing::Span::none()
        }
    };
    ($name:literal $(, $($fields:tt)+)?) => { $crate::span!(if true; $name $(, $($fields)+)?) };
}

/// Marks a span as failed. The reason leaves the process, so it must not contain credentials.
pub fn fail(span: &Span, reason: impl Display) {
    span.record("otel.status_description", tracing::field::display(reason));
}

/// Runs `work` inside a span, and marks the span as failed with the text of its error.
pub fn traced<T, E: Display>(
    span: Span,
    work: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Result<T, E>> {
    work.instrument(span.clone()).inspect(move |result| {
        if let Err(error) = result {
            fail(&span, error);
        }
    })
}

/// Limits the spans of a hot path to ten per second.
#[derive(Debug, Default)]
pub struct SpanLimiter {
    next_ms: AtomicU64,
}

impl SpanLimiter {
    /// Whether the operation that starts now gets a span.
    pub fn admit(&self, now: Mono) -> bool {
        let now_ms = now.as_millis() as u64;
        let advance = |next_ms| (now_ms >= next_ms).then_some(now_ms + SAMPLE_INTERVAL_MS);
        self.next_ms.fetch_update(Relaxed, Relaxed, advance).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limiter_admits_ten_spans_per_second() {
        let limiter = SpanLimiter::default();
        assert_eq!((0..3000).filter(|ms| limiter.admit(Mono::from_millis(*ms))).count(), 30);
    }

    #[test]
    fn no_field_is_evaluated_while_tracing_is_off() {
        let mut evaluated = 0;
        let mut count = || {
            evaluated += 1;
            true
        };
        assert!(crate::span!(if count(); "test", field = count()).is_none());
        assert_eq!(evaluated, 0);
    }
}
