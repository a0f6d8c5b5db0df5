//! The conformance suite: each case runs with a direct and with a forwarded handle, on whole cores in simulated time.

/// Makes tests of functions that take a [`fixture::Fixture`].
macro_rules! conformance {
    (any: $($case:ident),+ $(,)?) => {$(
        conformance!(@ $case: direct Direct true, forwarded Forwarded true,
            direct_in_memory Direct false, forwarded_in_memory Forwarded false);
    )+};
    (durable: $($case:ident),+ $(,)?) => {$(
        conformance!(@ $case: direct Direct true, forwarded Forwarded true);
    )+};
    (@ $case:ident: $($name:ident $route:ident $durable:literal),+) => {
        mod $case {
            use crate::queue::tests::fixture::{Fixture, Route};
            use geminga_broker_node::simulated_cluster::run;
            $(
                #[test]
                fn $name() {
                    run(Box::pin(async { super::$case(Fixture::start(Route::$route, $durable).await).await }));
                }
            )+
        }
    };
}

mod declarations;
mod delivery;
mod failures;
mod fixture;
mod idle;
mod limits;
mod wire;
