//! The closed ledgers of a topic or cursor log, as repair reads and replaces them. A topic's may be in pages.

use crate::cursor::ledger_list::Chain;
use crate::managed_ledger::history::{ListError, PAGE_LEDGERS, Source, encode_page};
use crate::managed_ledger::record as topic_record;
use crate::managed_ledger::state::{Segment, State};
use geminga_bookie_client::record::ClosedLedger;
use geminga_common::ids::LedgerId;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, Op, Record};
use std::collections::BTreeSet;

/// The closed ledgers that a topic or cursor log has on bookies; `None` if a record cannot be decoded.
///
/// # Errors
/// The metadata store cannot be read.
pub async fn closed_ledgers(
    meta: &dyn MetadataStore,
    keys: &Keys,
    owner: &Record,
) -> Result<Option<Vec<ClosedLedger>>, MetaError> {
    let state = match OwnerList::decode(keys, owner) {
        Some(OwnerList::Topic(state)) => state,
        Some(OwnerList::CursorLog(chain)) => return Ok(Some(chain.closed)),
        None => return Ok(None),
    };
    let source = Source { meta, keys, nodes: None, topic: state.list_id() };
    let segments = readable(source.on_bookies(&state.list).await)?;
    let side = state.side.iter().map(|side| &side.ledger);
    Ok(segments.as_ref().map(|segments| segments.iter().map(Segment::ledger).chain(side).cloned().collect()))
}

fn readable<T>(result: Result<T, ListError>) -> Result<Option<T>, MetaError> {
    match result {
        Err(ListError::Metadata(error)) => Err(error),
        result => Ok(result.ok()),
    }
}

/// An owner record, with the pages of some ledgers. Its methods know only those ledgers.
pub(super) enum OwnerList {
    CursorLog(Chain),
    Topic(Box<State>),
}

impl OwnerList {
    fn decode(keys: &Keys, owner: &Record) -> Option<Self> {
        if keys.bundle_of_cursor_log_key(&owner.key).is_some() {
            return Chain::decode(&owner.value).ok().map(Self::CursorLog);
        }
        topic_record::decode(&owner.value).ok().map(|(state, _)| Self::Topic(Box::new(state)))
    }

    /// `None` if a record cannot be decoded, or if the owner has removed a page since `owner` was read.
    pub(super) async fn read(
        meta: &dyn MetadataStore,
        keys: &Keys,
        owner: &Record,
        ledgers: &[LedgerId],
    ) -> Result<Option<Self>, MetaError> {
        let mut listed = Self::decode(keys, owner);
        if let Some(Self::Topic(state)) = &mut listed {
            let source = Source { meta, keys, nodes: None, topic: state.list_id() };
            for ledger in ledgers {
                if readable(source.load_page(&mut state.list, *ledger).await)?.is_none() {
                    return Ok(None);
                }
            }
        }
        Ok(listed)
    }

    /// A closed ledger that is on bookies.
    pub(super) fn closed(&self, id: LedgerId) -> Option<&ClosedLedger> {
        match self {
            Self::CursorLog(chain) => chain.closed.iter().find(|it| it.id == id),
            Self::Topic(state) => {
                let side = || state.side.iter().map(|side| &side.ledger).find(|it| it.id == id);
                state.list.stored(id).filter(|it| it.offload.on_bookies()).map(Segment::ledger).or_else(side)
            }
        }
    }

    /// Whether the ledger is listed, as open or closed.
    pub(super) fn has(&self, id: LedgerId) -> bool {
        let open = match self {
            Self::CursorLog(chain) => chain.open,
            Self::Topic(state) => state.open().map(|open| open.id),
        };
        open == Some(id) || self.closed(id).is_some()
    }

    pub(super) fn page_of(&self, id: LedgerId) -> Option<u64> {
        let Self::Topic(state) = self else { return None };
        Some(state.list.stored(id)?.number() / PAGE_LEDGERS).filter(|page| state.list.pages().contains(page))
    }

    /// The writes that replace the ledgers of the same ids. They always include the owner record, because its revision
    /// guards the pages.
    pub(super) fn replace(self, keys: &Keys, owner: &Record, ledgers: &[&ClosedLedger]) -> Option<Vec<Op>> {
        let pages: BTreeSet<_> = ledgers.iter().filter_map(|it| self.page_of(it.id)).collect();
        match self {
            Self::CursorLog(mut chain) => {
                for &ledger in ledgers {
                    *chain.closed.iter_mut().find(|closed| closed.id == ledger.id)? = ledger.clone();
                }
                Some(vec![Op::put(&owner.key, chain.encode())])
            }
            Self::Topic(mut state) => {
                for ledger in ledgers {
                    let listed = state.list.stored(ledger.id).map(Segment::id);
                    listed
                        .and_then(|id| state.list.get_mut(id))
                        .into_iter()
                        .for_each(|it| it.set_repaired(ledger));
                }
                let record = Op::put(&owner.key, topic_record::with_ledgers(&owner.value, ledgers).ok()?);
                let put = |page| {
                    Op::put(keys.ledger_page(state.list_id(), page), encode_page(state.list.page(page)))
                };
                Some(pages.into_iter().map(put).chain([record]).collect())
            }
        }
    }
}
