//! The listener of the Pulsar port.

use crate::connection::{self, Shared};
use geminga_broker_core::Core;
use geminga_common::connections::ConnectionLimiter;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::tasks::OnFailure;
use std::sync::Arc;
use tokio::net::TcpListener;

/// Accepts clients until the broker's tasks are stopped. `catch_up` is the low-priority thread pool that
/// writes to consumers that are far behind.
pub async fn serve(
    core: Arc<Core>,
    listener: TcpListener,
    limiter: Arc<ConnectionLimiter>,
    catch_up: LowPriorityPool,
) {
    let (shared, stop) = (Arc::new(Shared::new(core.clone(), catch_up)), core.tasks().token());
    while let Some((socket, address, permit)) =
        stop.run_until_cancelled(limiter.accept(&listener, &**core.clock())).await
    {
        let serve = connection::serve(shared.clone(), socket, address);
        core.tasks().spawn(format!("connection {address}"), OnFailure::Log, async move {
            let _permit = permit;
            serve.await;
        });
    }
}
