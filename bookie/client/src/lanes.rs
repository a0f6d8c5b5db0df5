//! A queue with two lanes, so that small adds need not wait behind large ones. The link to a bookie and the
//! bookie's journal each have one.
//!
//! Only the small lane overtakes, and never a request for the same ledger: a request follows the earlier ones of
//! its ledger into the bulk lane. The lanes take turns, so neither starves.

use geminga_common::ids::LedgerId;
use std::collections::{BTreeMap, VecDeque};

/// An add is large from this many bytes on.
pub const LARGE_ADD_BYTES: usize = 64 << 10;

/// One of the two lanes. Its number can index an array.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lane {
    /// For small requests.
    Small = 0,
    /// For large adds, and the requests that must follow them.
    Bulk = 1,
}

/// The place that a request had in the queue.
#[derive(Clone, Copy, Debug)]
pub struct Ticket {
    serial: u64,
    ledger: Option<LedgerId>,
}

/// Requests in two lanes.
pub struct Lanes<T> {
    lanes: [VecDeque<(T, Ticket)>; 2],
    /// The serial number of each ledger's newest request in the bulk lane, until that is released.
    in_bulk: BTreeMap<LedgerId, u64>,
    next_serial: u64,
    last_served: Lane,
}

impl<T> Default for Lanes<T> {
    fn default() -> Self {
        Self { lanes: Default::default(), in_bulk: BTreeMap::new(), next_serial: 0, last_served: Lane::Bulk }
    }
}

impl<T> Lanes<T> {
    /// Queues a request and returns its lane. One without a ledger overtakes nothing.
    pub fn push(&mut self, ledger: Option<LedgerId>, is_large: bool, request: T) -> Lane {
        let follows = ledger.map_or(!self.in_bulk.is_empty(), |ledger| self.in_bulk.contains_key(&ledger));
        let lane = if is_large || follows { Lane::Bulk } else { Lane::Small };
        let serial = self.next_serial;
        self.next_serial += 1;
        if let Some(ledger) = ledger.filter(|_| lane == Lane::Bulk) {
            self.in_bulk.insert(ledger, serial);
        }
        self.lanes[lane as usize].push_back((request, Ticket { serial, ledger }));
        lane
    }

    /// The first request of a lane, unless it must wait for the other lane.
    #[must_use]
    pub fn front(&self, lane: Lane) -> Option<&T> {
        let (request, ticket) = self.lanes[lane as usize].front()?;
        let small = self.lanes[Lane::Small as usize].front();
        small.is_none_or(|(_, small)| ticket.serial <= small.serial).then_some(request)
    }

    /// Removes [`Self::front`]. Pass the ticket to [`Self::release`] or [`Self::restore`].
    pub fn pop(&mut self, lane: Lane) -> Option<(T, Ticket)> {
        self.front(lane)?;
        self.last_served = lane;
        self.lanes[lane as usize].pop_front()
    }

    /// Puts the request that was removed last back into its place.
    pub fn restore(&mut self, lane: Lane, request: T, ticket: Ticket) {
        self.lanes[lane as usize].push_front((request, ticket));
    }

    /// Records that a request can no longer be overtaken, so that its ledger may return to the small lane.
    pub fn release(&mut self, ticket: Ticket) {
        if let Some(ledger) = ticket.ledger.filter(|ledger| self.in_bulk.get(ledger) == Some(&ticket.serial))
        {
            self.in_bulk.remove(&ledger);
        }
    }

    /// Both lanes, starting with the one whose turn it is.
    #[must_use]
    pub fn in_turn(&self) -> [Lane; 2] {
        match self.last_served {
            Lane::Small => [Lane::Bulk, Lane::Small],
            Lane::Bulk => [Lane::Small, Lane::Bulk],
        }
    }

    /// The request that has waited longest.
    #[must_use]
    pub fn oldest(&self) -> Option<&T> {
        self.front(Lane::Bulk).or_else(|| self.front(Lane::Small))
    }

    /// Removes and releases [`Self::oldest`].
    pub fn pop_oldest(&mut self) -> Option<T> {
        let (request, ticket) = self.pop(Lane::Bulk).or_else(|| self.pop(Lane::Small))?;
        self.release(ticket);
        Some(request)
    }

    /// The number of queued requests.
    #[must_use]
    pub fn len(&self) -> usize {
        self.lanes.iter().map(VecDeque::len).sum()
    }

    /// Whether no request is queued.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    fn serve(lanes: &mut Lanes<u64>) -> Option<u64> {
        let (request, ticket) = lanes.in_turn().into_iter().find_map(|lane| lanes.pop(lane))?;
        lanes.release(ticket);
        Some(request)
    }

    #[test]
    fn a_small_request_overtakes_only_the_large_ones_of_other_ledgers() {
        let mut lanes = Lanes::default();
        let requests = [(Some(1), true), (Some(1), false), (None, false), (Some(2), false), (Some(3), false)];
        for (number, (ledger, is_large)) in (0..).zip(requests) {
            lanes.push(ledger.map(LedgerId), is_large, number);
        }
        assert_eq!(lanes.oldest(), Some(&0));
        assert_eq!(std::iter::from_fn(|| serve(&mut lanes)).collect::<Vec<_>>(), [3, 0, 4, 1, 2]);
        assert_eq!(lanes.push(Some(LedgerId(1)), false, 5), Lane::Small);
    }

    #[test]
    fn each_ledger_keeps_its_order() {
        const LEDGERS: u64 = 5;
        let mut lanes = Lanes::default();
        let mut rng = Rng::seeded(1);
        let mut pushed = [0; LEDGERS as usize];
        let mut served = [0; LEDGERS as usize];
        for step in 0..20_000 {
            if step < 10_000 && rng.below(2) == 0 {
                let ledger = rng.below(LEDGERS);
                lanes.push(
                    Some(LedgerId(ledger)),
                    rng.below(6) == 0,
                    pushed[ledger as usize] * LEDGERS + ledger,
                );
                pushed[ledger as usize] += 1;
            } else if let Some(request) = serve(&mut lanes) {
                let served = &mut served[(request % LEDGERS) as usize];
                assert_eq!(request / LEDGERS, *served);
                *served += 1;
            }
        }
        assert!(pushed == served && lanes.in_bulk.is_empty());
    }
}
