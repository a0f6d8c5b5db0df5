//! WATCH_TC_ASSIGNMENTS. Every broker forwards requests to every coordinator, so each gives its own address for all.
//! When that broker fails, the client's watcher reconnects and learns the address of another.

use super::watch_partitions;
use crate::context::{Context, Updates};
use crate::peer::Peer;
use crate::respond;
use crate::watchers::Kind;
use crate::wire_error::lookup_error;
use geminga_broker_catalog::reserved::COORDINATOR_TOPIC;
use geminga_broker_rules::TopicError;
use geminga_proto::pulsar as wire;
use geminga_proto::pulsar::base_command::Type;

type Update = wire::CommandWatchTcAssignmentsUpdate;

pub(crate) fn watch(cx: &Context, watch_id: u64) {
    let refuse = move |peer: &Peer, refused: &TopicError| {
        let error = Some(lookup_error(refused) as i32);
        send(peer, Update { watch_id, error, message: Some(refused.to_string()), snapshot: None });
    };
    cx.spawn_watcher(Kind::Coordinators, watch_id, |cx| start(cx, watch_id), refuse);
}

async fn start(cx: Context, watch_id: u64) -> Result<Updates, TopicError> {
    let mut coordinators = watch_partitions(&cx, &COORDINATOR_TOPIC, true).await?;
    Ok(Box::pin(async move {
        let own = cx.core.addresses();
        let describe = |tc_id| wire::TcAssignment {
            tc_id,
            broker_service_url: Some(own.pulsar.clone()),
            broker_service_url_tls: own.tls.as_ref().map(|urls| urls.pulsar.clone()),
        };
        loop {
            let parallelism = coordinators.get();
            let assignments = (0..parallelism).map(describe).collect();
            let snapshot = Some(wire::TcAssignmentsSnapshot { parallelism, assignments });
            send(&cx.peer, Update { watch_id, snapshot, ..Default::default() });
            coordinators.changed().await;
        }
    }))
}

fn send(peer: &Peer, update: Update) {
    respond::command(peer, Type::WatchTcAssignmentsUpdate, |c| {
        c.watch_tc_assignments_update = Some(Box::new(update));
    });
}
