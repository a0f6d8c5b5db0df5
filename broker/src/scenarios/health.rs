//! The health check fails when the metadata store or the bookies fail, and deletes its test ledger.

use super::*;
use geminga_bookie_client::rpc::AddError;

#[tokio::test]
async fn the_health_check_fails_while_a_message_cannot_be_stored() {
    type Fault = fn(&Server, bool);
    let faults: [(&str, Fault); 3] = [
        ("GM-5001", |server, on| server.switches.metadata_down.store(on, SeqCst)),
        ("GM-4007", |server, on| server.switches.no_bookies.store(on, SeqCst)),
        ("GM-4002", |server, on| {
            server.bookie(|faults| faults.refuse_adds = on.then_some(AddError::DiskFull))
        }),
    ];
    let server = Server::start().await;
    server.admin.health().await.unwrap();
    for (code, fault) in faults {
        fault(&server, true);
        let error = server.admin.health().await.unwrap_err().to_string();
        assert!(error.contains(code), "{error}");
        fault(&server, false);
        server.admin.health().await.unwrap();
    }
    let metadata = &server.metadata;
    let keys = Keys::new("standalone");
    for prefix in [keys.ledgers_prefix(), keys.tombstones_prefix(), keys.all_topics_prefix()] {
        eventually(&prefix, async || metadata.list(&prefix, None, 10).await.unwrap().is_empty()).await;
    }
}
