//! Lets a subscription's JMS selector change under its consumers.
//!
//! Consumers acknowledge the messages of a batch by their number among the selected ones. A batch that was read before
//! a change must therefore keep its selector. A subscription property lists such selectors from cluster level 7 on, as
//! JSON: `[[ledger, entry, selector], …]`. Each applies to the batches below its position, and is empty if there was none.

use super::Subscription;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::filter::{FILTER_PROPERTY, JMS_SELECTOR, jms_selector};
use geminga_common::ids::{EntryId, LedgerId, Position};
use std::collections::BTreeMap;

const PROPERTY: &str = "geminga.earlier-selectors";
const SELECTORS_MAX: usize = 8;

type Properties = BTreeMap<String, String>;

fn parse(properties: &Properties) -> Vec<(u64, u64, String)> {
    let mut all: Vec<_> =
        properties.get(PROPERTY).and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default();
    all.truncate(SELECTORS_MAX);
    all
}

fn position(ledger: u64, entry: u64) -> Position {
    Position::new(LedgerId(ledger), EntryId(entry))
}

/// The positions, each with the filter properties that apply below it.
pub(crate) fn list(properties: &Properties) -> impl Iterator<Item = (Position, Properties)> {
    parse(properties).into_iter().map(|(ledger, entry, selector)| {
        let filter = properties.get(FILTER_PROPERTY).map(|it| (FILTER_PROPERTY.to_owned(), it.clone()));
        (position(ledger, entry), filter.into_iter().chain([(JMS_SELECTOR.to_owned(), selector)]).collect())
    })
}

/// Returns whether there were any.
pub(crate) fn remove(properties: &mut Properties) -> bool {
    properties.remove(PROPERTY).is_some()
}

pub(crate) fn copy(from: &Properties, to: &mut Properties) {
    remove(to);
    to.extend(from.get(PROPERTY).map(|it| (PROPERTY.to_owned(), it.clone())));
}

/// Puts those of a subscription's selectors that it still needs into its next properties.
pub(crate) fn add_current(sub: &Subscription, next: &mut Properties) -> Result<(), TopicError> {
    let partly_acked = sub.acks.acked().batches.keys().next_back().copied();
    let last = partly_acked.max(sub.last_batch_read.filter(|_| !sub.consumers.is_empty()));
    let mut all = if last.is_some() { parse(&sub.properties) } else { Vec::new() };
    let current = last.map(|it| {
        (it.ledger.0, it.entry.0 + 1, jms_selector(&sub.properties).unwrap_or_default().to_owned())
    });
    all.extend(current.filter(|new| all.last().is_none_or(|old| (old.0, old.1) < (new.0, new.1))));
    all.retain(|it| position(it.0, it.1) > sub.acks.floor());
    if all.len() > SELECTORS_MAX {
        return Err(TopicError::Precondition(format!(
            "cannot change the selector while batches from before its last {SELECTORS_MAX} changes are unacknowledged"
        )));
    }
    remove(next);
    next.extend((!all.is_empty()).then(|| (PROPERTY.to_owned(), serde_json::json!(all).to_string())));
    Ok(())
}
