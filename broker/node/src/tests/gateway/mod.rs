//! The conformance suite, on whole cores in simulated time, and the tests of formats and permissions.

/// Makes tests of functions that take a [`fixture::Fixture`].
macro_rules! conformance {
    (any: $($case:ident),+ $(,)?) => {$(conformance!(@ $case: direct 0 0, forwarded 1 0, partitioned 1 3);)+};
    (plain: $($case:ident),+ $(,)?) => {$(conformance!(@ $case: direct 0 0, forwarded 1 0);)+};
    (@ $case:ident: $($name:ident $broker:literal $partitions:literal),+) => {
        mod $case {$(
            #[test]
            fn $name() {
                let start = crate::tests::gateway::fixture::Fixture::start($broker, $partitions);
                crate::simulated_cluster::run(Box::pin(async { super::$case(start.await).await }));
            }
        )+}
    };
}

mod access;
mod admin;
mod delivery;
mod failures;
mod fixture;
