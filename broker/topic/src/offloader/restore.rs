//! The first load of a topic that `storage rebuild` has created: copies its start, aborted entries and record times to the
//! cursor log, and its compacted view to the bookies. One transaction ends this; until then every load repeats it.

use crate::compacted_view::START;
use crate::indexed::batch_index;
use crate::state::log_start::LogStart;
use geminga_broker_rules::transaction::aborted;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::transactions::{Key, Value};
use geminga_broker_storage::cursor::{AttachmentKey, CursorLog, WriteError};
use geminga_broker_storage::managed_ledger::side::{FinishedSide, ObjectChange, Purpose, SideChange};
use geminga_broker_storage::managed_ledger::side_io::SideFactory;
use geminga_broker_storage::managed_ledger::{CreateMode, Deps, Events, ManagedLedger, Output};
use geminga_common::error::{Code, Coded};
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::names::TopicName;
use geminga_offload::format::derived::StateObject;
use geminga_offload::reader::Target;
use geminga_offload::{Tier, key};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Notify;

const READ_BYTES: usize = 4 << 20;

pub(crate) fn is_needed(ledger: &ManagedLedger) -> bool {
    ledger.side_objects().iter().any(|object| object.ledger == key::RESTORED)
}

fn failed(error: impl Coded) -> TopicError {
    TopicError::storage(&error)
}

fn corrupt(error: impl std::fmt::Display) -> TopicError {
    TopicError::Persistence(Code::OBJECT_DAMAGED, format!("cannot restore the rebuilt topic: {error}"))
}

fn find(ledger: &ManagedLedger, kind: Option<LedgerId>) -> Option<Target> {
    let side = ledger.side_objects().iter().find(|object| object.kind() == kind)?;
    Some(Target {
        topic: ledger.topic_id(),
        ledger: side.ledger,
        entries: 0,
        object: *side.offload.object()?,
    })
}

/// Restores the state, and then opens the topic with `events`.
pub(crate) async fn run(
    deps: Deps,
    name: &TopicName,
    cursors: &CursorLog,
    events: Events,
) -> Result<ManagedLedger, TopicError> {
    let tier = deps.tier.clone().ok_or_else(|| {
        let text = "the topic was rebuilt from an object store; set offload.url";
        TopicError::Persistence(Code::OBJECT_STORE_NOT_CONFIGURED, text.to_owned())
    })?;
    let open = |events| ManagedLedger::open(deps.clone(), name.clone(), CreateMode::MustExist, events);
    let queue = Arc::new((Mutex::new(Vec::new()), Notify::new()));
    let sender = queue.clone();
    let own: Events = Arc::new(move |event| {
        sender.0.lock().push(event);
        sender.1.notify_one();
    });
    let mut ledger = open(own).await.map_err(failed)?;
    let state = find(&ledger, Some(key::RESTORED)).ok_or(TopicError::NotReady)?;
    let end = ledger.end_position();
    let view = find(&ledger, None);
    let factory = ledger.side_factory();
    attach(&tier, state, ledger.next_index(), end, cursors).await?;
    let objects = Some(Box::new(ObjectChange::Remove(vec![state.object.attempt])));
    let mut change = SideChange { objects, ..SideChange::default() };
    if let Some(view) = view {
        change.add = Some(copy_view(&tier, view, factory).await?);
    }
    let awaited = ledger.change_side(change);
    let mut outputs = Vec::new();
    loop {
        queue.1.notified().await;
        let arrived = std::mem::take(&mut *queue.0.lock());
        arrived.into_iter().for_each(|event| ledger.on_event(event, &mut outputs));
        for output in std::mem::take(&mut outputs) {
            if let Output::RecordChanged { token, result } = output
                && token == awaited
            {
                result.map_err(failed)?;
                return open(events).await.map_err(failed);
            }
        }
    }
}

async fn attach(
    tier: &Tier,
    from: Target,
    end_index: u64,
    end: Position,
    cursors: &CursorLog,
) -> Result<(), TopicError> {
    let bytes = tier.get_small(from.topic, from.ledger, &from.object).await.map_err(failed)?;
    let StateObject { ledgers, start, .. } = StateObject::open(&bytes).map_err(corrupt)?;
    // The start may lie in a ledger that was never offloaded. New messages reuse such positions and indexes.
    let deleted =
        start.map_or((0, START), |it| (it.deleted_index.min(end_index), end.min(it.deleted.into())));
    let mut changes = batch_index::rebuilt(&ledgers, deleted, end);
    changes.extend(start.map(|it| {
        let start = LogStart {
            log: end.min(it.log.into()),
            view: end.min(it.view.into()),
            index: it.index.min(end_index),
        };
        (AttachmentKey::LogStart, start.encode())
    }));
    for ledger in ledgers.iter().filter(|it| !it.derived.aborted.is_empty()) {
        if let Value::Aborted(entries) =
            Value::decode(Key::Aborted(START), &ledger.derived.aborted).map_err(corrupt)?
        {
            let blocks = aborted::stored(&entries).into_iter();
            changes.extend(
                blocks.filter_map(|(key, value)| Some((AttachmentKey::Transaction(key), value?.encode()))),
            );
        }
    }
    let (reply, written) = Reply::channel();
    cursors.attach_all(
        from.topic,
        changes,
        Box::new(|done: Result<(), WriteError>| reply.send(done.map_err(failed))),
    );
    written.await
}

async fn copy_view(tier: &Tier, mut from: Target, ledgers: SideFactory) -> Result<FinishedSide, TopicError> {
    let footer = tier.reader.footer(from).await.map_err(failed)?;
    let view = footer.attributes.derived.view.clone().ok_or_else(|| corrupt("the object holds no view"))?;
    let mut writer = ledgers.create().await.map_err(failed)?;
    let mut next = EntryId(0);
    from.entries = footer.entries;
    while next.0 < from.entries {
        let read = tier.reader.read(from, next..=EntryId(from.entries - 1), READ_BYTES, Vec::new(), |it| it);
        for entry in read.await.map_err(failed)? {
            next = entry.id.next();
            writer.append(entry.payload).await.map_err(failed)?;
        }
    }
    writer.close(Purpose::Compacted, EntryId(view.footer), view.summary).await.map_err(failed)
}
