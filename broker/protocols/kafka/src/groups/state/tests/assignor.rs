//! Properties of the assignors.

use crate::groups::state::assignor::{Assignor, Partitions, Subscriber, Topics, by_topic, union};
use geminga_common::rng::Rng;
use uuid::Uuid;

fn assign(assignor: Assignor, topics: &[Topics], current: &[Partitions]) -> Vec<Partitions> {
    let none = Partitions::new();
    let members = topics.iter().zip(current.iter().chain(std::iter::repeat(&none)));
    assignor.assign(&members.map(|(topics, current)| Subscriber { topics, current }).collect::<Vec<_>>())
}

#[test]
fn every_partition_goes_to_one_subscriber_and_the_result_is_stable() {
    let mut rng = Rng::seeded(1);
    let mut current = Vec::new();
    for assignor in [Assignor::Uniform, Assignor::Range].repeat(200) {
        let all: Topics = (0..4).map(|id| (Uuid::from_u128(id), 1 + rng.below(9) as u32)).collect();
        let topics: Vec<Topics> = (0..rng.below(6))
            .map(|_| all.clone().into_iter().filter(|_| rng.below(3) > 0).collect())
            .collect();
        current = assign(assignor, &topics, &current);
        let mut assigned: Vec<_> = current.iter().flatten().copied().collect();
        assigned.sort();
        assert!(
            union(topics.iter())
                .into_iter()
                .flat_map(|(id, n)| (0..n as i32).map(move |it| (id, it)))
                .eq(assigned)
        );
        for (own_topics, own) in topics.iter().zip(&current) {
            for (id, _) in own {
                let mut rivals = topics.iter().zip(&current).filter(|it| it.0.contains_key(id));
                assert!(own_topics.contains_key(id));
                assert!(assignor == Assignor::Range || rivals.all(|it| own.len() <= it.1.len() + 1));
            }
        }
        assert_eq!(assign(assignor, &topics, &current), current);
    }
}

#[test]
fn uniform_moves_partitions_only_to_a_new_member_and_range_pairs_them() {
    let all = Topics::from([(Uuid::nil(), 13), (Uuid::max(), 13)]);
    let mut current = Vec::new();
    for members in 1..10 {
        let topics = vec![all.clone(); members];
        let next = assign(Assignor::Uniform, &topics, &current);
        assert!(next.iter().zip(&current).all(|(new, old)| new.is_subset(old)));
        current = next;
        assert!(
            assign(Assignor::Range, &topics, &[])
                .iter()
                .map(by_topic)
                .all(|it| it[&Uuid::nil()] == it[&Uuid::max()])
        );
    }
}
