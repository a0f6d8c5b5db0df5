//! The wire form of markers: messages with a `marker_type` and a protobuf payload.

use geminga_broker_rules::replication::{Marker, SourcePosition};
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::names::SubscriptionName;
use prost::Message;
use std::ops::RangeInclusive;

const REQUEST: i32 = 10;
const RESPONSE: i32 = 11;
const UPDATE: i32 = 13;
/// The marker types of replicated subscriptions. Pulsar keeps type 12, a finished snapshot, within its cluster.
pub(super) const TYPES: RangeInclusive<i32> = REQUEST..=UPDATE;
/// Where receipts name source positions, this `highest_sequence_id` identifies the receipt of a marker.
pub(super) const RECEIPT_FLAG: u64 = i64::MIN.cast_unsigned();
/// The largest payload that is decoded.
const PAYLOAD_MAX: usize = 16 << 10;

#[derive(Message)]
struct Request {
    #[prost(string, required, tag = "1")]
    id: String,
    #[prost(string, optional, tag = "2")]
    source: Option<String>,
}

/// A response, where `subject` is the request's id, or an update, where it is the subscription.
#[derive(Message)]
struct Positions {
    #[prost(string, required, tag = "1")]
    subject: String,
    #[prost(message, repeated, tag = "2")]
    clusters: Vec<ClusterPosition>,
    /// Geminga's own field. An update with a frontier has no `clusters`, so other receivers ignore it.
    #[prost(message, repeated, tag = "2000")]
    frontier: Vec<SourceEnd>,
}

#[derive(Message)]
struct SourceEnd {
    #[prost(string, tag = "1")]
    cluster: String,
    #[prost(uint64, optional, tag = "2")]
    incarnation: Option<u64>,
    #[prost(uint64, tag = "3")]
    ledger: u64,
    #[prost(uint64, tag = "4")]
    entry: u64,
}

#[derive(Message)]
struct ClusterPosition {
    #[prost(string, required, tag = "1")]
    cluster: String,
    #[prost(message, required, tag = "2")]
    last: LastEntry,
}

/// The entry before an end. Its id is -1 at the start of a ledger.
#[derive(Message)]
struct LastEntry {
    #[prost(uint64, required, tag = "1")]
    ledger: u64,
    #[prost(uint64, required, tag = "2")]
    entry: u64,
}

/// The type and payload of a marker from the cluster `source` to `target`.
pub(super) fn encode(marker: &Marker, source: &str, target: &str) -> (i32, Vec<u8>) {
    let positions = |subject: &str, cluster: &str, end: &Position| {
        let last = LastEntry { ledger: end.ledger.0, entry: end.entry.0.wrapping_sub(1) };
        let clusters = vec![ClusterPosition { cluster: cluster.to_owned(), last }];
        Positions { subject: subject.to_owned(), clusters, frontier: Vec::new() }.encode_to_vec()
    };
    match marker {
        Marker::Request(id) => {
            (REQUEST, Request { id: id.clone(), source: Some(source.to_owned()) }.encode_to_vec())
        }
        Marker::Response(id, end) => (RESPONSE, positions(id, source, end)),
        Marker::Update(name, end) => (UPDATE, positions(name.as_str(), target, end)),
        Marker::Consumed(name, frontier) => {
            let ends = frontier.iter().map(|(cluster, end)| SourceEnd {
                cluster: cluster.clone(),
                incarnation: end.incarnation,
                ledger: end.position.ledger.0,
                entry: end.position.entry.0,
            });
            let update =
                Positions { subject: name.to_string(), clusters: Vec::new(), frontier: ends.collect() };
            (UPDATE, update.encode_to_vec())
        }
    }
}

/// The inverse of [`encode`]. `None` if the marker is malformed or says nothing to `target`.
pub(super) fn decode(kind: i32, payload: &[u8], source: &str, target: &str) -> Option<Marker> {
    let position_in = |cluster: &str| {
        let Positions { subject, clusters, .. } = Positions::decode(payload).ok()?;
        let last = clusters.into_iter().find(|it| it.cluster == cluster)?.last;
        Some((subject, Position::new(LedgerId(last.ledger), EntryId(last.entry.wrapping_add(1)))))
    };
    match kind {
        _ if payload.len() > PAYLOAD_MAX => None,
        REQUEST => Some(Marker::Request(Request::decode(payload).ok()?.id)),
        RESPONSE => position_in(source).map(|(id, end)| Marker::Response(id, end)),
        UPDATE => {
            let Some((name, end)) = position_in(target) else { return decode_frontier(payload) };
            Some(Marker::Update(SubscriptionName::parse(&name).ok()?, end))
        }
        _ => None,
    }
}

fn decode_frontier(payload: &[u8]) -> Option<Marker> {
    let update = Positions::decode(payload).ok().filter(|it| !it.frontier.is_empty())?;
    let ends = update.frontier.into_iter().map(|SourceEnd { cluster, incarnation, ledger, entry }| {
        (cluster, SourcePosition { incarnation, position: Position::new(LedgerId(ledger), EntryId(entry)) })
    });
    Some(Marker::Consumed(SubscriptionName::parse(&update.subject).ok()?, ends.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    fn update(ledger: u64, entry: u64) -> Marker {
        Marker::Update(SubscriptionName::parse("s").unwrap(), Position::new(LedgerId(ledger), EntryId(entry)))
    }

    #[test]
    fn an_update_names_the_last_entry_and_writes_required_zeros() {
        let bytes = vec![10, 1, b's', 18, 9, 10, 1, b'b', 18, 4, 8, 7, 16, 0];
        assert_eq!(decode(13, &bytes, "a", "c"), None);
        assert_eq!(encode(&update(7, 1), "a", "b"), (13, bytes));
    }

    #[test]
    fn markers_survive_a_round_trip_even_after_corruption() {
        let mut rng = Rng::seeded(1);
        let round_trip = |marker: Marker| {
            let (kind, payload) = encode(&marker, "a", "b");
            assert_eq!(decode(kind, &payload, "a", "b"), Some(marker));
            (kind, payload)
        };
        for _ in 0..2000 {
            let [ledger, entry] = [(); 2].map(|()| rng.next_u64() >> rng.below(64));
            let id = entry.to_string();
            let end = Position::new(LedgerId(ledger), EntryId(entry));
            let frontier =
                [(id.clone(), SourcePosition { incarnation: ledger.checked_sub(9), position: end })];
            let consumed = Marker::Consumed(SubscriptionName::parse("s").unwrap(), frontier.into());
            for marker in
                [consumed, Marker::Request(id.clone()), Marker::Response(id, end), update(ledger, entry)]
            {
                let (kind, mut payload) = round_trip(marker);
                let at = rng.below(payload.len() as u64) as usize;
                payload[at] = rng.next_u64() as u8;
                decode(kind, &payload, "a", "b").map(round_trip);
            }
        }
    }
}
