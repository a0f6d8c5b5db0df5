//! The conformance suite, on whole cores in simulated time, and the tests of formats and permissions.

use futures::FutureExt as _;

/// Runs a case for at most ten simulated minutes. The brokers must end before a panic, or they abort the process.
fn run(case: futures::future::LocalBoxFuture<'_, ()>) {
    let limited =
        async { tokio::time::timeout(600 * fixture::SECOND, case).await.expect("the case completes") };
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).event_interval(1);
    let result = builder.build().unwrap().block_on(std::panic::AssertUnwindSafe(limited).catch_unwind());
    assert!(result.is_ok(), "the case has panicked");
}

/// Makes tests of functions that take a [`fixture::Fixture`].
macro_rules! conformance {
    (any: $($case:ident),+ $(,)?) => {$(conformance!(@ $case: direct 0 0, forwarded 1 0, partitioned 1 3);)+};
    (plain: $($case:ident),+ $(,)?) => {$(conformance!(@ $case: direct 0 0, forwarded 1 0);)+};
    (@ $case:ident: $($name:ident $broker:literal $partitions:literal),+) => {
        mod $case {$(
            #[test]
            fn $name() {
                let start = crate::tests::fixture::Fixture::start($broker, $partitions);
                crate::tests::run(Box::pin(async { super::$case(start.await).await }));
            }
        )+}
    };
}

mod access;
mod admin;
mod delivery;
mod failures;
mod fixture;
mod formats;
mod wire;
