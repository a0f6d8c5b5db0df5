//! Keeps a replicated subscription from passing the messages that were published before the replication began. The
//! other cluster never had them, so no consumer there has received them.

use super::reading::{after, read};
use crate::state::TopicState;
use crate::state::continuation::Resume;
use crate::subscriptions::acks;
use crate::subscriptions::subscription::Subscription;
use crate::subscriptions::subscription::replicator_start::start_of;
use crate::subscriptions::table::Subscriptions;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;

/// The position from which a subscription follows its consumers in `cluster`, if it has a backlog before that.
pub(super) fn end(
    subs: &Subscriptions,
    topic: &TopicState,
    sub: &Subscription,
    cluster: &str,
) -> Option<Position> {
    let replicator = subs.get(&subs.replication.as_ref()?.links.get(cluster)?.subscription)?;
    start_of(&replicator.properties).filter(|start| !sub.is_from_other_cluster && sub.floor(topic) < *start)
}

/// Acknowledges the entries before `end` that came from `cluster`, once for each load of the topic. It may have started
/// to replicate before this cluster did. Its consumers must have passed `end`.
pub(super) fn pass_copies(subs: &mut Subscriptions, name: &SubscriptionName, cluster: &str, end: Position) {
    let Some(sub) = subs.by_name.get(name) else { return };
    let link = subs.replication.as_mut().and_then(|it| it.links.get_mut(cluster));
    if link.is_some_and(|link| link.scanned.insert(sub.incarnation)) {
        let scan =
            Scan { name: name.clone(), incarnation: sub.incarnation, cluster: cluster.to_owned(), end };
        scan.run(&subs.resume, sub.acks.floor());
    }
}

struct Scan {
    name: SubscriptionName,
    incarnation: u64,
    cluster: String,
    end: Position,
}

impl Scan {
    fn run(self, resume: &Resume<Subscriptions>, from: Position) {
        read(resume, from, move |subs, topic, entries| {
            let is_same = |sub: &&mut Subscription| sub.incarnation == self.incarnation && !sub.fenced;
            let Some(sub) = subs.by_name.get_mut(&self.name).filter(is_same).filter(|_| !topic.closing)
            else {
                return;
            };
            for entry in entries.iter().take_while(|entry| entry.position < self.end) {
                if topic.context.formats.copied_from(entry).is_some_and(|(source, _)| source == self.cluster)
                {
                    acks::acknowledge_entry(sub, &mut subs.durable, topic, entry.position);
                }
            }
            if let Some(last) = entries.last().filter(|last| last.position < self.end) {
                self.run(&subs.resume, after(last.position));
            }
        });
    }
}
