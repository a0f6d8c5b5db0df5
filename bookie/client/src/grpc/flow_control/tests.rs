//! Tests of flow control and deadlines, with simulated time.

use super::*;
use crate::entry::{Entry, Header, Kind};
use geminga_common::ids::{EntryId, LedgerId, MessageIndex, Term};
use proptest::prelude::*;
use std::collections::BTreeMap;

const ROW: usize = 48;

fn limits(batch: usize, window: usize) -> Limits {
    Limits { batch, window, deadline: Duration::from_secs(3) }
}

/// Returns an add without entries, which has the smallest possible size on the wire.
fn add(n: u64) -> Add {
    Add { ledger: LedgerId(n), term: Term(1), lac: None, lafr: None, attributes: None, entries: vec![] }
}

fn add_of_size(bytes: usize) -> Add {
    let header = Header {
        kind: Kind::Messages,
        messages: 1,
        first_index: MessageIndex(0),
        timestamp_ms: 0,
        bytes_before: 0,
    };
    let payload = bytes::Bytes::from(vec![0; bytes]);
    Add { entries: vec![Entry::new(LedgerId(1), EntryId(0), header, payload)], ..add(1) }
}

fn sent(batch: Option<(Incarnation, Vec<Add>)>) -> Vec<u64> {
    batch.map_or(vec![], |(_, adds)| adds.iter().map(|add| add.ledger.0).collect())
}

fn filled(limits: Limits, count: u64, now: Instant) -> Window<u64> {
    let mut window = Window::new(limits);
    (0..count).for_each(|n| window.offer(Incarnation(1), add(n), n, now).unwrap());
    window
}

#[test]
fn the_bytes_of_other_streams_count_against_the_limits() {
    let now = Instant::now();
    let mut window = Window::new(limits(512 << 10, 2 * BACKLOG_BYTES));
    window.elsewhere = 2 * BACKLOG_BYTES;
    assert!(window.offer(Incarnation(1), add(1), 0, now).is_err());
    assert!(!window.is_backlogged());
    window.elsewhere = BACKLOG_BYTES;
    window.offer(Incarnation(1), add(1), 0, now).unwrap();
    assert!(window.is_backlogged());
}

#[test]
fn a_small_add_overtakes_queued_large_ones_and_these_still_time_out() {
    let start = Instant::now();
    let mut window = Window::new(limits(512 << 10, 1 << 30));
    (0..3).for_each(|n| window.offer(Incarnation(1), add_of_size(100_000), n, start).unwrap());
    window.opened(1 << 30);
    let later = start + Duration::from_secs(1);
    assert_eq!(sent(window.next_batch(start)), [1]);
    window.offer(Incarnation(1), add(1), 3, later).unwrap();
    window.offer(Incarnation(1), add(2), 4, later).unwrap();
    assert_eq!([(); 2].map(|()| sent(window.next_batch(later))), [[2], [1]]);
    let mut completions = vec![];
    while let Some(due) = window.due() {
        window.expire(due, &mut completions);
    }
    assert_eq!(completions.iter().map(|(n, _)| *n).collect::<Vec<_>>(), [0, 2, 4, 1, 3]);
}

#[test]
fn batches_close_at_their_size_at_the_credit_and_at_another_incarnation() {
    let now = Instant::now();
    let mut window = filled(limits(3 * ROW, 100 * ROW), 8, now);
    assert!(sent(window.next_batch(now)).is_empty(), "without a stream there is no credit");
    window.opened(5 * ROW);
    assert_eq!(sent(window.next_batch(now)), [0, 1, 2]);
    assert_eq!(sent(window.next_batch(now)), [3, 4]);
    assert!(sent(window.next_batch(now)).is_empty());
    let mut completions = vec![];
    window.answered((0, 1), &Ok(()), now, &mut completions).unwrap();
    assert_eq!(sent(window.next_batch(now)), [5]);
    window.offer(Incarnation(2), add(9), 9, now).unwrap();
    window.answered((1, 5), &Ok(()), now, &mut completions).unwrap();
    assert_eq!(sent(window.next_batch(now)), [6, 7]);
    assert_eq!(window.next_batch(now).unwrap().0, Incarnation(2));
}

#[test]
fn add_larger_than_credit_or_window_is_sent_alone() {
    let now = Instant::now();
    let mut window = filled(limits(10 * ROW, ROW / 2), 1, now);
    assert!(window.offer(Incarnation(1), add(1), 1, now).is_err(), "not beside another");
    window.opened(1);
    assert_eq!(sent(window.next_batch(now)), [0]);
    window.answered((0, 1), &Ok(()), now, &mut vec![]).unwrap();
    window.offer(Incarnation(1), add(2), 2, now).unwrap();
    assert_eq!(sent(window.next_batch(now)), [2]);
}

#[test]
fn timed_out_add_keeps_its_credit() {
    let now = Instant::now();
    let mut window = filled(limits(10 * ROW, 100 * ROW), 2, now);
    window.opened(2 * ROW);
    window.next_batch(now);
    let later = now + Duration::from_secs(3);
    let mut completions = vec![];
    window.expire(later, &mut completions);
    assert_eq!(completions.len(), 2);
    window.offer(Incarnation(1), add(2), 2, later).unwrap();
    assert!(sent(window.next_batch(later)).is_empty(), "the bookie still holds the bytes");
    window.answered((0, 2), &Ok(()), later, &mut completions).unwrap();
    assert_eq!(completions.len(), 2, "told once");
    assert_eq!(sent(window.next_batch(later)), [2]);
}

#[test]
fn a_long_queue_does_not_time_out_while_the_bookie_works_through_it() {
    let start = Instant::now();
    let second = Duration::from_secs(1);
    let mut window = filled(limits(ROW, 100 * ROW), 40, start);
    window.opened(ROW);
    let mut completions = vec![];
    for n in 0..29 {
        let now = start + second * (n + 1);
        window.next_batch(now);
        window.answered((n.into(), 1), &Ok(()), now, &mut completions).unwrap();
        window.expire(now, &mut completions);
    }
    assert!(completions.len() == 29 && completions.iter().all(|(_, result)| result.is_ok()));
    assert_eq!(window.due(), Some(start + second * 30), "extensions have a limit");
}

#[test]
fn answers_to_later_adds_do_not_extend_the_deadline() {
    let start = Instant::now();
    let mut window = filled(limits(10 * ROW, 100 * ROW), 2, start);
    window.opened(10 * ROW);
    window.next_batch(start);
    window.answered((1, 1), &Ok(()), start + Duration::from_secs(2), &mut vec![]).unwrap();
    assert_eq!(window.due(), Some(start + Duration::from_secs(3)));
}

#[test]
fn a_large_add_and_those_behind_it_get_time_for_its_size() {
    let start = Instant::now();
    let mut window = Window::new(limits(512 << 10, 1 << 30));
    window.opened(1 << 20);
    window.offer(Incarnation(1), add_of_size(16 << 20), 0, start).unwrap();
    assert_eq!(sent(window.next_batch(start)), [1]);
    window.offer(Incarnation(1), add(2), 1, start).unwrap();
    let mut checks = vec![];
    while let Some(due) = window.due() {
        let mut completions = vec![];
        window.expire(due, &mut completions);
        checks.push(((due - start).as_secs(), completions.len()));
    }
    assert_eq!(checks, [(3, 0), (6, 0), (7, 2)]);
}

#[test]
fn a_stall_of_this_process_is_excused_once() {
    let start = Instant::now();
    let mut window = filled(limits(ROW, 100 * ROW), 1, start);
    let mut completions = vec![];
    window.expire(start + Duration::from_secs(5), &mut completions);
    assert_eq!((completions.len(), window.due()), (0, Some(start + Duration::from_secs(6))));
    window.expire(start + Duration::from_secs(8), &mut completions);
    assert_eq!(completions.len(), 1);
}

#[test]
fn time_in_a_deep_queue_does_not_count_as_latency() {
    let start = Instant::now();
    let count = 4 * LATENCY_BYTES / ROW;
    let mut window = filled(limits(usize::MAX, usize::MAX), count as u64, start);
    window.opened(usize::MAX);
    window.next_batch(start);
    let mut millis = |range| {
        let took = window.answered(range, &Ok(()), start + Duration::from_millis(400), &mut vec![]);
        took.unwrap().unwrap().as_millis()
    };
    assert_eq!((millis((0, 1)), millis((1, count as u64 - 1))), (400, 100));
}

#[test]
fn unexpected_responses_are_protocol_violations() {
    let now = Instant::now();
    let mut window = filled(limits(10 * ROW, 100 * ROW), 3, now);
    window.opened(10 * ROW);
    window.next_batch(now);
    let mut answer = |range| window.answered(range, &Ok(()), now, &mut vec![]).is_ok();
    assert!(!answer((3, 1)) && !answer((0, 4)) && !answer((1, u64::MAX)) && !answer((0, 0)));
    assert!(answer((1, 1)));
    assert!(!answer((1, 1)), "a second answer");
    assert!(answer((0, 1)));
    assert!(!answer((0, 1)), "numbers below are settled");
}

#[derive(Clone, Debug)]
enum Step {
    Offer(u64),
    Batch,
    Answer(prop::sample::Index, u64),
    Wait,
    Break,
    Open(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1_u64..3).prop_map(Step::Offer),
        4 => Just(Step::Batch),
        4 => (any::<prop::sample::Index>(), 1_u64..4).prop_map(|(at, n)| Step::Answer(at, n)),
        1 => Just(Step::Wait),
        1 => Just(Step::Break),
        1 => (1_u64..6).prop_map(Step::Open),
    ]
}

proptest! {
    #[test]
    fn every_add_completes_once_and_limits_hold(steps in prop::collection::vec(step(), 0..200)) {
        let mut window = Window::new(limits(3 * ROW, 8 * ROW));
        let mut now = Instant::now();
        let mut offered = 0;
        let mut completions = vec![];
        let mut counts = BTreeMap::<u64, u32>::new();
        let mut last_sent = None;
        let mut open = false;
        for step in steps {
            match step {
                Step::Offer(incarnation) => {
                    if let Err(refused) = window.offer(Incarnation(incarnation), add(offered), offered, now) {
                        completions.push(refused);
                    }
                    offered += 1;
                }
                Step::Batch => for n in sent(window.next_batch(now)) {
                    prop_assert!(last_sent.is_none_or(|last| last < n), "order");
                    last_sent = Some(n);
                },
                Step::Answer(at, count) if !window.flight.is_empty() => {
                    let first = window.first + at.index(window.flight.len()) as u64;
                    if window.answered((first, count), &Ok(()), now, &mut completions).is_err() {
                        window.broken("violation", &mut completions);
                        open = false;
                    }
                }
                Step::Wait => {
                    now += Duration::from_secs(2);
                    window.expire(now, &mut completions);
                }
                Step::Open(rows) if !open => {
                    window.opened(rows as usize * ROW);
                    open = true;
                }
                Step::Break => {
                    window.broken("test", &mut completions);
                    open = false;
                }
                _ => {}
            }
            prop_assert!(window.flight_bytes <= window.credit.max(ROW));
            prop_assert!(window.flight_bytes + window.queued_bytes <= 8 * ROW);
            prop_assert!(window.due().is_none_or(|due| due > now), "nothing is overdue after a look");
        }
        window.broken("end", &mut completions);
        completions.iter().for_each(|(n, _)| *counts.entry(*n).or_default() += 1);
        prop_assert_eq!(counts.len() as u64, offered);
        prop_assert!(counts.values().all(|count| *count == 1));
    }
}
