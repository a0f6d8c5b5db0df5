//! Requested changes of the topic record. The write path commits them one at a time, in request order.

use super::event::Token;
use super::history::LayoutChange;
use super::side::SideChange;
use geminga_common::ids::LedgerId;
use std::collections::BTreeMap;

/// A change of a closed ledger's offload state.
pub(super) type OffloadChange = (LedgerId, geminga_offload::state::Change);

#[derive(Debug)]
pub(super) enum Job {
    /// Closes the open ledger. An automatic rollover has no token, because no caller waits for its result.
    Roll(Option<Token>),
    /// Trims the topic. Uses the cursor floor and retention of the latest trim request, which may be newer
    /// than the request that queued this job.
    Trim,
    Terminate(Token),
    Properties(Token, BTreeMap<String, String>),
    Epoch(Token, u64),
    Offload(Token, Vec<OffloadChange>),
    Side(Token, Box<SideChange>),
    Layout(Box<LayoutChange>),
    Close(Token),
    Delete(Token),
}

impl Job {
    pub(super) fn token(&self) -> Option<Token> {
        match self {
            Job::Roll(token) => *token,
            Job::Trim | Job::Layout(_) => None,
            Job::Terminate(t) | Job::Properties(t, _) | Job::Epoch(t, _) | Job::Close(t) | Job::Delete(t) => {
                Some(*t)
            }
            Job::Offload(t, _) | Job::Side(t, _) => Some(*t),
        }
    }

    /// Whether new appends are refused from the moment this job is requested.
    pub(super) fn stops_appends(&self) -> bool {
        matches!(self, Job::Terminate(_) | Job::Close(_) | Job::Delete(_))
    }
}
