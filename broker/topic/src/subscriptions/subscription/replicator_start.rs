//! The stored properties of a replicator's subscription.

use geminga_common::ids::{EntryId, LedgerId, Position};
use std::collections::BTreeMap;

/// The first entry that the replicator was to copy, as `LEDGER:ENTRY`. Cursors of releases before 0.5 lack it.
const START: &str = "geminga.copies-from";
/// An administrator has created the subscription, and the replication policy does not name its cluster yet.
pub(crate) const PREPARED: &str = "geminga.prepared";

type Properties = BTreeMap<String, String>;

pub(crate) fn starting_at(start: Position) -> Properties {
    [(START.to_owned(), format!("{}:{}", start.ledger.0, start.entry.0))].into()
}

pub(crate) fn start_of(properties: &Properties) -> Option<Position> {
    let (ledger, entry) = properties.get(START)?.split_once(':')?;
    Some(Position::new(LedgerId(ledger.parse().ok()?), EntryId(entry.parse().ok()?)))
}

/// Records a seek. Returns whether the properties have changed.
pub(crate) fn lower_start(properties: &mut Properties, to: Position) -> bool {
    let is_lower = start_of(properties).is_some_and(|start| to < start);
    if is_lower {
        properties.extend(starting_at(to));
    }
    is_lower
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_matches_its_golden_text() {
        let start = Position::new(LedgerId(7), EntryId(3));
        assert_eq!(starting_at(start)["geminga.copies-from"], "7:3");
        assert_eq!(start_of(&starting_at(start)), Some(start));
    }
}
