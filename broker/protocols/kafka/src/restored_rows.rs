//! Adapts groups and transactional ids from a backup: their clients are gone, and their topics have new ids.

use crate::catalog::{topic_id, topic_name};
use crate::groups::state::rows::{self, GroupRow, Key, OffsetRow};
use crate::transactions::coordinator::new_producer_id;
use crate::transactions::producer::Producer;
use bytes::Bytes;
use geminga_broker_catalog::reserved::Table;
use geminga_broker_rules::format::RestoredNamespace;
use geminga_broker_topic::table::{Rows, SHARDS};
use prost::Message as _;
use uuid::Uuid;

/// `None` if a row is corrupt.
pub(crate) fn adapt(table: Table, rows: &mut Rows, to: &RestoredNamespace) -> Option<()> {
    for (key, value) in std::mem::take(rows) {
        let value = match table {
            Table::KafkaGroups => of_group(Key::decode(&key)?.1, value, to)?,
            Table::KafkaTransactions => {
                let mut producer = Producer::decode(value).ok()?;
                producer.restart(new_producer_id(producer.current.id as u32 % SHARDS), to.now_ms);
                Some(producer.encode_to_vec().into())
            }
            _ => Some(value),
        };
        rows.extend(value.map(|value| (key, value)));
    }
    Some(())
}

/// The new value of a row, if it stays.
fn of_group(key: Key<'_>, value: Bytes, to: &RestoredNamespace) -> Option<Option<Bytes>> {
    Some(match key {
        // Offsets expire a week after the last member has left, however old the backup is.
        Key::Group => {
            let row = GroupRow { written_ms: to.now_ms, is_stable: false, ..rows::decode(&value)? };
            Some(rows::encode(&row))
        }
        Key::Member(_) | Key::StaticMember(_) | Key::Offset { transaction: Some(_), .. } => None,
        Key::Offset { topic, .. } => {
            let row: OffsetRow = rows::decode(&value)?;
            let id = new_topic_id(topic, &row, to).map(|id| Bytes::copy_from_slice(id.as_bytes()));
            id.map(|topic_id| rows::encode(&OffsetRow { topic_id, ..row }))
        }
        Key::Configs | Key::SharedTopic(_) | Key::Feed => Some(value),
    })
}

/// `None` if the offset was already void.
fn new_topic_id(topic: &str, row: &OffsetRow, to: &RestoredNamespace) -> Option<Uuid> {
    // A partitioned topic keeps its incarnation. That of another topic is its storage id.
    let own = Uuid::from_slice(&row.topic_id).ok()?.as_u64_pair().1;
    let (old, new) = to.topic_ids.get(topic).copied().unwrap_or((own, own));
    let is_valid = row.is_for(topic_id(&topic_name(&to.old, topic).ok()?, old));
    is_valid.then_some(topic_id(&topic_name(&to.new, topic).ok()?, new))
}
