//! Builds the cursor logs of a restored namespace. Under another name, its topics hash into other bundles. No I/O.

use super::errors::invalid;
use geminga_broker_backup::image::{CursorState, NamespaceImage, TopicImage};
use geminga_broker_catalog::reserved::Table;
use geminga_broker_catalog::reserved::is_copying;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::format::{DeclaredTtl, EntryFormats, RestoredNamespace};
use geminga_broker_rules::transaction::aborted;
use geminga_broker_storage::cursor::log_state::Cursors;
use geminga_broker_storage::cursor::transactions::{Key, Value};
use geminga_broker_storage::cursor::{AttachmentKey, Holes, TopicCursors};
use geminga_broker_topic::IDLE_SINCE;
use geminga_broker_topic::table::{Rows, ShardId, Slots};
use geminga_common::ids::{LedgerId, TopicId};
use geminga_common::names::{Bundle, Bundles, Domain, NamespaceName, TopicName};
use std::collections::{BTreeMap, HashMap};

/// The TTLs that protocols have declared for the topics of a backup, by the topics' names in `namespace`.
pub(super) fn declared_ttls(
    image: &NamespaceImage,
    namespace: &NamespaceName,
    formats: &EntryFormats,
) -> Result<HashMap<TopicName, DeclaredTtl>, TopicError> {
    let mut ttls = HashMap::new();
    for state in &image.shards {
        let (shard, rows) = decode_shard(state, namespace)?;
        ttls.extend(formats.0.iter().flat_map(|format| format.declared_ttls(shard.table, &rows, namespace)));
    }
    Ok(ttls)
}

/// Whether a topic has more idempotent producers than cluster level 8 can store.
pub(super) fn has_paged_producers(logs: &BTreeMap<Bundle, Cursors>) -> bool {
    let is_page = |key: &AttachmentKey| matches!(key, AttachmentKey::Producers(_));
    logs.values().any(|log| log.topics().into_iter().any(|topic| log.attachments(topic).keys().any(is_page)))
}

/// The cursors of each bundle that has a topic or a shard with rows. The messages of the topics in `lifted` are exempted
/// from their TTL.
pub(super) fn of_bundles(
    image: &NamespaceImage,
    mut lifted: HashMap<TopicName, DeclaredTtl>,
    restored: &RestoredNamespace,
    bundles: &Bundles,
    formats: &EntryFormats,
) -> Result<BTreeMap<Bundle, Cursors>, TopicError> {
    let mut logs = BTreeMap::<_, Cursors>::new();
    let mut add = |name: &TopicName, id, own: TopicCursors| {
        own.add_to(logs.entry(bundles.bundle_of(name)).or_default(), id).map_err(invalid)
    };
    for topic in &image.topics {
        let name = TopicName::new(Domain::Persistent, restored.new.clone(), &topic.name).map_err(invalid)?;
        let mut own = of_topic(topic)?;
        if let Some(DeclaredTtl { exemption: (key, value), .. }) = lifted.remove(&name) {
            let (mut slots, _) = Slots::load(own.attachments.clone(), &name)?;
            own.attachments.extend([slots.apply((key, Some(value)))]);
        }
        add(&name, TopicId(restored.topic_ids[&topic.name].1), own)?;
    }
    for state in &image.shards {
        let (shard, rows) = decode_shard(state, &restored.new)?;
        add(&shard.placement(), shard.topic_id(), of_shard(rows, &shard, restored, formats)?)?;
    }
    Ok(logs)
}

fn of_topic(image: &TopicImage) -> Result<TopicCursors, TopicError> {
    let mut own = TopicCursors::decode(&image.cursors).map_err(invalid)?;
    own.subscriptions.retain(|(name, ..)| !is_copying(name.as_str()));
    // No consumer could connect between the backup and the restore, so the idle time starts again.
    for (.., cursor) in &mut own.subscriptions {
        cursor.properties.remove(IDLE_SINCE);
    }
    own.attachments.extend(TopicCursors::decode(&image.transactions).map_err(invalid)?.attachments);
    let mut hidden = Holes::default();
    for lost in &image.log.last_chunk.lost {
        hidden.insert_range(
            LedgerId(lost.first.ledger),
            lost.first.entry..lost.first.entry.saturating_add(lost.count),
        );
    }
    if hidden.is_empty() {
        return Ok(own);
    }
    for (key, stored) in &own.attachments {
        if let AttachmentKey::Transaction(key @ Key::Aborted(_)) = key
            && let Value::Aborted(entries) = Value::decode(*key, stored).map_err(invalid)?
        {
            hidden.merge(&entries);
        }
    }
    let blocks = aborted::stored(&hidden).into_iter();
    own.attachments
        .extend(blocks.filter_map(|(key, value)| Some((AttachmentKey::Transaction(key), value?.encode()))));
    Ok(own)
}

fn decode_shard(state: &CursorState, namespace: &NamespaceName) -> Result<(ShardId, Rows), TopicError> {
    let mut shards = Table::ALL.into_iter().flat_map(|table| ShardId::all(namespace, table));
    let shard =
        shards.find(|it| it.topic_id().0 == state.id).ok_or_else(|| invalid("unknown state table"))?;
    let (_, rows) = Slots::load(TopicCursors::decode(&state.entries).map_err(invalid)?.attachments, &shard)?;
    Ok((shard, rows))
}

fn of_shard(
    mut rows: Rows,
    shard: &ShardId,
    restored: &RestoredNamespace,
    formats: &EntryFormats,
) -> Result<TopicCursors, TopicError> {
    if !formats.0.iter().all(|format| format.restore_rows(shard.table, &mut rows, restored)) {
        return Err(invalid(format_args!("{shard:?} has a corrupt row")));
    }
    let mut slots = Slots::default();
    let attachments = rows.into_iter().map(|(key, value)| slots.apply((key, Some(value)))).collect();
    Ok(TopicCursors { subscriptions: Vec::new(), attachments })
}
