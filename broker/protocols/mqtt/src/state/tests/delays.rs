//! Delivery times in shared subscriptions.

use super::harness::World;
use crate::state::delayed::DELAYED_MAX;
use crate::state::{Member, Signal};
use std::sync::Arc;

const GROUP: &str = "$share/g/a";

fn join(world: &mut World) -> Arc<Signal> {
    world.state.join(GROUP, &Member::default(), 9, &[]).unwrap()
}

fn publish(world: &mut World, times_ms: impl IntoIterator<Item = u64>) {
    for at_ms in times_ms {
        world.append(0, "a", 1);
        Arc::make_mut(world.log[0].last_mut().unwrap()).message.deliver_at_ms = at_ms;
    }
    world.tail(0, world.log[0].len());
}

/// Acknowledges all that the member gets at this time, and returns the indexes with the next time to ask.
fn receive(world: &mut World, signal: &Arc<Signal>, now_ms: u64) -> (Vec<u64>, Option<u64>) {
    let mut indexes = Vec::new();
    loop {
        let group = world.state.groups.named(GROUP).unwrap();
        let due_ms = group.release_due(signal, now_ms);
        let (messages, wanted) = group.take(signal).unwrap();
        if messages.is_empty() && wanted.is_none() {
            return (indexes, due_ms);
        }
        for (partition, stored) in messages {
            group.acknowledge(signal, &[(partition, stored.index)]);
            indexes.push(stored.index);
        }
        let fetched = world.fetch(wanted.unwrap_or_default());
        world.state.groups.named(GROUP).unwrap().fill(signal, fetched);
    }
}

#[test]
fn a_message_waits_also_when_it_is_parked_and_after_a_crash() {
    let mut world = World::new();
    let signal = join(&mut world);
    publish(&mut world, [9000, 0, 4950]);
    assert_eq!(receive(&mut world, &signal, 4949), (vec![1], Some(5000)));
    assert_eq!(receive(&mut world, &signal, 5000), (vec![2], Some(9000)));
    world.add_noise(0, 97);
    world.park();
    assert_eq!((world.held[0], world.parked_rows()), (99, 1));
    world.crash(0);
    let signal = join(&mut world);
    assert_eq!(receive(&mut world, &signal, 8999), (vec![], Some(9000)));
    assert_eq!(receive(&mut world, &signal, 9000), (vec![0], None));
}

#[test]
fn a_group_without_members_counts_its_delayed_messages_as_backlog() {
    let mut world = World::new();
    let signal = join(&mut world);
    publish(&mut world, [u64::MAX, 9000]);
    let group = world.state.groups.named(GROUP).unwrap();
    group.disconnect(&signal);
    assert_eq!(group.backlog.count(), 2);
    let signal = join(&mut world);
    assert_eq!(receive(&mut world, &signal, 9000), (vec![1], Some(u64::MAX)));
}

#[test]
fn a_group_at_its_limit_still_delivers_what_becomes_due() {
    let mut world = World::new();
    let signal = join(&mut world);
    let later = std::iter::repeat_n(9000, DELAYED_MAX + 1);
    publish(&mut world, [5000].into_iter().chain(later).chain([0]));
    assert_eq!(receive(&mut world, &signal, 1000), (vec![], Some(5000)));
    assert_eq!(receive(&mut world, &signal, 5000), (vec![0], Some(9000)));
    let (indexes, due_ms) = receive(&mut world, &signal, 9000);
    assert_eq!((indexes, due_ms), (Vec::from_iter(1..DELAYED_MAX as u64 + 3), None));
}

#[test]
fn a_group_at_its_limit_continues_when_the_message_that_stopped_it_is_due() {
    let mut world = World::new();
    let signal = join(&mut world);
    publish(&mut world, std::iter::repeat_n(9000, DELAYED_MAX).chain([2000, 0]));
    assert_eq!(receive(&mut world, &signal, 1000), (vec![], Some(2000)));
    let blocker = DELAYED_MAX as u64;
    assert_eq!(receive(&mut world, &signal, 2000), (vec![blocker, blocker + 1], Some(9000)));
}
