//! The writes to pages and garbage records that go with a change of the topic record. No I/O.

use super::history::{ArchiveGarbage, LayoutChange, LedgerList, PAGE_LEDGERS, encode_page};
use super::state::{Change, State};
use geminga_common::metadata::Op;
use geminga_common::metadata::keys::Keys;
use std::collections::BTreeSet;

/// The pages that a change creates, rewrites or deletes.
pub(super) fn changed_pages(list: &LedgerList, change: &Change) -> BTreeSet<u64> {
    let removed_to = match &change.layout {
        Some(LayoutChange::Page(to)) => {
            return (list.inline_start() / PAGE_LEDGERS..to / PAGE_LEDGERS).collect();
        }
        Some(LayoutChange::Link(link)) => link.end,
        _ => list.start().ledgers + change.trim as u64,
    };
    let offloaded = change.offload.iter().filter_map(|(ledger, _)| Some(list.get(*ledger)?.number()));
    let pages = (list.unarchived()..removed_to).chain(offloaded).map(|number| number / PAGE_LEDGERS);
    pages.filter(|page| list.pages().contains(page)).collect()
}

/// The writes beside the topic record that `change` needs to turn `old` into `new`. Trimmed objects of the archive are
/// kept until `not_before_ms`.
pub(super) fn ops(keys: &Keys, old: &State, new: &State, change: &Change, not_before_ms: u64) -> Vec<Op> {
    let write = |page| {
        let key = keys.ledger_page(old.list_id(), page);
        if new.list.pages().contains(&page) {
            Op::put(key, encode_page(new.list.page(page)))
        } else {
            Op::delete(key)
        }
    };
    let mut ops: Vec<Op> = changed_pages(&old.list, change).into_iter().map(write).collect();
    let numbers = old.list.start().ledgers..new.list.start().ledgers.min(old.list.layout().archived);
    if !numbers.is_empty() {
        let roots = old.list.layout().roots.iter().filter(|root| root.start.before.ledgers < numbers.end);
        let roots = roots.cloned().collect();
        let kept = new.segments().first().and_then(|it| it.offload.attempt());
        let garbage = ArchiveGarbage { topic: old.topic_id, numbers, roots, kept, not_before_ms };
        ops.push(Op::put(keys.archive_garbage(old.topic_id, old.first().ledger.0), garbage.encode()));
    }
    ops
}
