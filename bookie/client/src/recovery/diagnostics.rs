//! Collects the failed and unanswered calls of a recovery attempt, so that its error can name the bookies
//! that need attention. No protocol decision depends on this.

use super::Event;
use super::state::Effect;
use crate::record::LedgerRecord;
use crate::rpc::{AddError, ControlError, ReadAnswer};
use geminga_common::ids::{BookieId, EntryId, LedgerId};
use std::collections::BTreeSet;

const STORE_LOST: &str = "has lost its data (incarnation mismatch)";

#[derive(Default)]
pub(super) struct Diagnostics {
    /// Unanswered calls, as ((ensemble position, generation), bookie). The generation changes when the bookie
    /// at that position is replaced.
    unanswered: Vec<((u32, u32), BookieId)>,
    refusals: BTreeSet<(BookieId, String)>,
    /// The id of the ledger's last entry, while that entry is being read or after the read has failed.
    last: Option<EntryId>,
}

impl Diagnostics {
    pub(super) fn on_call(&mut self, call: &Effect) {
        match call {
            Effect::Fence { slot, to, .. } | Effect::Read { slot, to, .. } => {
                self.unanswered.push(((*slot, 0), to.id.clone()));
            }
            Effect::Add(back) => self.unanswered.push(((back.slot, back.generation), back.to.id.clone())),
            Effect::ReadLast(id) => self.last = Some(*id),
            Effect::Place(_) | Effect::Close(_) | Effect::Stop(_) => {}
        }
    }

    pub(super) fn on_answer(&mut self, ledger: LedgerId, answer: &Event) {
        let tenure = match answer {
            Event::Tail(slot, _) | Event::Read(slot, ..) => (*slot, 0),
            Event::Added(slot, generation, ..) => (*slot, *generation),
            Event::Last(Some(_)) => return self.last = None,
            Event::Last(None) | Event::Patience | Event::Deadline => return,
        };
        if let Some(at) = self.unanswered.iter().position(|(asked, _)| *asked == tenure) {
            let (_, bookie) = self.unanswered.remove(at);
            self.refusals.extend(refusal(ledger, answer).map(|why| (bookie, why)));
        }
    }

    pub(super) fn describe(mut self, record: &LedgerRecord) -> String {
        for (_, bookie) in self.unanswered {
            self.refusals.insert((bookie, "has not answered".to_owned()));
        }
        let each = self.refusals.iter().map(|(bookie, why)| format!("{bookie} {why}"));
        each.chain(self.last.map(|id| unreadable(record, id))).collect::<Vec<_>>().join(", ")
    }
}

fn refusal(ledger: LedgerId, answer: &Event) -> Option<String> {
    Some(match answer {
        Event::Tail(_, Err(ControlError::WrongIncarnation))
        | Event::Added(.., Err(AddError::WrongIncarnation)) => STORE_LOST.to_owned(),
        Event::Tail(_, Err(ControlError::Unknown(why))) => format!("has not confirmed the fence ({why})"),
        Event::Tail(_, Err(error)) => format!("has not confirmed the fence ({error})"),
        // Corruption at or below the LAC does not affect where the ledger ends.
        Event::Tail(_, Ok(tail))
            if tail.loss_accepted || tail.doubtful.last().map(|run| run.last) > tail.lac =>
        {
            "has corrupt or missing data at the end of the ledger".to_owned()
        }
        Event::Read(.., ReadAnswer::Found(entries)) if entries.first().is_some_and(|e| e.verify(ledger)) => {
            return None;
        }
        Event::Read(_, id, _) => format!("cannot read entry {id}"),
        Event::Added(.., Err(error)) => format!("did not store the recovered entries ({error})"),
        _ => return None,
    })
}

/// Describes an unreadable entry and the bookies that should have it.
pub(super) fn unreadable(record: &LedgerRecord, id: EntryId) -> String {
    let fragment = record.fragments.iter().rfind(|fragment| fragment.first <= id);
    let holders =
        record.quorum.write_order(id).filter_map(|slot| fragment?.ensemble.get(slot as usize)?.as_ref());
    let names: Vec<String> = holders.map(|bookie| bookie.id.to_string()).collect();
    format!("entry {id} cannot be read from {}", names.join(" or "))
}
