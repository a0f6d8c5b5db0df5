//! SEND from another cluster's replicator.

use super::markers;
use crate::context::Context;
use geminga_broker_catalog::clusters::source_cluster;
use geminga_broker_gateway::session::Producer;
use geminga_broker_topic::{NewEntry, Rejection, SequenceIds};
use geminga_common::ids::ProducerId;
use geminga_proto::encode;
use geminga_proto::metadata_view::MetadataView;
use geminga_proto::payload::parse_payload;
use geminga_proto::replication::source_positions;

/// Whether a message has metadata that only a replicator may send. A false source position would make
/// deduplication drop the real copies.
pub(crate) fn needs_replicator(view: &MetadataView<'_>, metadata: &[u8]) -> bool {
    view.marker_type.is_some_and(|kind| markers::TYPES.contains(&kind))
        || (view.replicated_from.is_some() && source_positions(metadata).next().is_some())
}

/// Whether a copy has records that a Kafka client has produced.
pub(crate) fn has_kafka_records(entry: &NewEntry) -> bool {
    let parts = parse_payload(entry.payload.clone().into_bytes());
    parts.is_ok_and(|parts| MetadataView::parse(parts.metadata()).is_ok_and(|view| view.mixes_keys))
}

/// Gives a copy the ids that its receipt must have. For a marker, which is not stored, returns the answer
/// instead. The topic runs that after the earlier sends are stored.
pub(crate) fn intercept(
    cx: &Context,
    id: ProducerId,
    producer: &Producer,
    entry: &mut NewEntry,
) -> Option<Rejection> {
    let parts = parse_payload(entry.payload.clone().into_bytes()).ok()?;
    let expects_positions = producer.topic().is_persistent()
        && cx.peer.handshake().is_some_and(|handshake| handshake.supports_source_positions);
    let Some(kind) = MetadataView::parse(parts.metadata()).ok()?.marker_type else {
        // Pulsar's replicator compares the receipt with the first such property.
        let (ledger, source_entry) =
            source_positions(parts.metadata()).next().filter(|_| expects_positions)?;
        entry.ids = SequenceIds { first: ledger, highest: Some(source_entry) };
        return None;
    };
    let own = cx.core.config().replication_name();
    let marker = markers::decode(kind, parts.payload(), source_cluster(&producer.name)?, own);
    let highest = if expects_positions { Some(markers::RECEIPT_FLAG) } else { entry.ids.highest };
    let peer = cx.peer.clone();
    let producer = producer.clone();
    let first = entry.ids.first;
    let respond = move || {
        marker.into_iter().for_each(|marker| producer.marker(marker));
        // The message id means nothing. With (-1, -1), Pulsar would log a dropped message for each marker.
        peer.outbox.push().frame(|out| encode::send_receipt(id.0, first, highest, 0, 0, out));
    };
    Some(Rejection { closes_producer: false, respond: Box::new(respond) })
}
