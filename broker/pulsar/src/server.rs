//! The listeners of the Pulsar ports.

use crate::connection::{self, Shared};
use geminga_broker_core::Core;
use geminga_common::connections::ConnectionLimiter;
use geminga_common::listener::Listener;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::tasks::OnFailure;
use std::sync::Arc;

/// Accepts clients until the broker's tasks are stopped. `catch_up` is the low-priority thread pool that
/// writes to consumers that are far behind.
pub async fn serve(
    core: Arc<Core>,
    listeners: Vec<Listener>,
    limiter: Arc<ConnectionLimiter>,
    catch_up: LowPriorityPool,
) {
    let shared = Arc::new(Shared::new(core.clone(), catch_up));
    let ports = listeners.iter().map(|listener| accept(&core, &shared, listener, &limiter));
    core.tasks().token().run_until_cancelled(futures::future::join_all(ports)).await;
}

async fn accept(core: &Core, shared: &Arc<Shared>, listener: &Listener, limiter: &Arc<ConnectionLimiter>) {
    loop {
        let (socket, address, permit) = limiter.accept(&listener.socket, &**core.clock()).await;
        let (shared, transport, clock) = (shared.clone(), listener.transport.clone(), core.clock().clone());
        core.tasks().spawn(format!("connection {address}"), OnFailure::Log, async move {
            // Boxed, so that the state of a TLS handshake does not enlarge every connection's task.
            let stream = tokio::select! {
                stream = Box::pin(transport.open(socket, address, &*clock)) => stream,
                () = permit.evicted() => None,
            };
            if let Some(stream) = stream {
                connection::serve(shared, stream, address, &permit).await;
            }
        });
    }
}
