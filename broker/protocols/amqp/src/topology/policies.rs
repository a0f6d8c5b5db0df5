//! Policies, which give arguments to the queues and exchanges whose names match a pattern. At most one applies to each.

use super::arguments::{QueueArguments, QueueType, age_ms};
use super::rows::{Policy, Queue};
use crate::error::Exception;
use crate::wire::{Arguments, Table, Value};
use QueueType::{Classic, Quorum, Stream};
use geminga_broker_catalog::{NamePattern, NamePatternError};
use geminga_common::tenant_pool::CpuBudget;
use std::cmp::Reverse;
use std::sync::Arc;

/// Every declaration is matched against all of them.
const POLICIES_MAX: usize = 1000;
/// The highest sum of the weights of their patterns. It bounds their memory.
const WEIGHT_MAX: usize = 100_000;
const ALTERNATE: &str = "alternate-exchange";
const TARGETS: [&str; 6] = ["all", "queues", "exchanges", "classic_queues", "quorum_queues", "streams"];
const ALL: &[QueueType] = &[Classic, Quorum, Stream];

/// Each key is an argument without its `x-`. As in RabbitMQ, a policy applies only to queues that know all its keys.
const KEYS: [(&str, &[QueueType]); 22] = [
    (ALTERNATE, ALL),
    ("consumer-timeout", ALL),
    ("dead-letter-exchange", &[Classic, Quorum]),
    ("dead-letter-routing-key", &[Classic, Quorum]),
    ("dead-letter-strategy", &[Quorum]),
    ("delivery-limit", &[Quorum]),
    ("expires", &[Classic, Quorum]),
    ("max-age", &[Stream]),
    ("max-length", &[Classic, Quorum]),
    ("max-length-bytes", ALL),
    ("message-ttl", &[Classic, Quorum]),
    ("overflow", &[Classic, Quorum]),
    // These are hints for RabbitMQ's placement and tuning.
    ("initial-cluster-size", &[Stream]),
    ("max-in-memory-bytes", &[Quorum]),
    ("max-in-memory-length", &[Quorum]),
    ("queue-leader-locator", ALL),
    ("queue-master-locator", &[Classic]),
    ("queue-mode", &[Classic]),
    ("queue-version", ALL),
    ("stream-filter-size-bytes", &[Stream]),
    ("stream-max-segment-size-bytes", &[Stream]),
    ("target-group-size", &[Quorum]),
];

/// The keys of RabbitMQ 3's mirrored queues are hints too.
fn types_of(key: &[u8]) -> Option<&'static [QueueType]> {
    let known = KEYS.iter().find(|(name, _)| name.as_bytes() == key).map(|(_, types)| *types);
    known.or(key.starts_with(b"ha-").then_some(&[Classic]))
}

/// Whether a policy's value takes the place of the queue's own argument.
fn overrides(kind: QueueType, key: &[u8], own: Value<'_>, given: Value<'_>) -> bool {
    match (kind, key) {
        (Stream, b"max-age" | b"max-length-bytes") | (Quorum, b"overflow") => true,
        _ => own
            .integer()
            .zip(given.integer())
            .is_some_and(|(own, given)| given >= 0 && (given < own || own < 0)),
    }
}

/// `keeps_age` leaves the queue its own `x-max-age`.
fn merge(own: Table<'_>, definition: Table<'_>, keeps_age: bool) -> Arguments {
    let has_exchange = own.get("x-dead-letter-exchange").or(definition.get("dead-letter-exchange")).is_some();
    let mut merged = Vec::new();
    for (key, value) in definition.iter() {
        let name = [b"x-", key].concat();
        let is_skipped =
            (key == b"dead-letter-routing-key" && !has_exchange) || (key == b"max-age" && keeps_age);
        let wins = own.get(&name).is_none_or(|argument| overrides(QueueType::of(own), key, argument, value));
        if name.len() <= u8::MAX.into() && wins && !is_skipped {
            value.put_named(&mut merged, name);
        }
    }
    // A lookup finds the first field of a name.
    Arguments([&merged, own.0].concat())
}

impl Policy {
    /// Whether a stream keeps a longer age than this policy gives, because an upgrade must not shorten it.
    pub(crate) fn spares(&self, queue: &Queue) -> bool {
        let own = queue.arguments.table().text("x-max-age").and_then(age_ms);
        let given = self.definition.table().text("max-age").and_then(age_ms);
        !self.overrides_streams && own.zip(given).is_some_and(|(own, given)| own > given)
    }

    fn fits(&self, kind: QueueType) -> bool {
        let own = match kind {
            Classic => "classic_queues",
            Quorum => "quorum_queues",
            Stream => "streams",
        };
        ["all", "queues", own].contains(&&*self.apply_to)
            && self
                .definition
                .table()
                .iter()
                .all(|(key, _)| types_of(key).is_some_and(|it| it.contains(&kind)))
    }

    fn check_definition(&self) -> Result<(), Exception> {
        if !TARGETS.contains(&&*self.apply_to) || self.definition.is_empty() {
            return Err(Exception::precondition(format!(
                "a policy needs a definition, and applies to one of {}",
                TARGETS.join(", ")
            )));
        }
        for (key, value) in self.definition.table().iter() {
            let name = String::from_utf8_lossy(key);
            let types = types_of(key).ok_or_else(|| {
                Exception::precondition(format!("the policy key '{name}' is not supported"))
            })?;
            if name == ALTERNATE && value.text().is_none() {
                return Err(Exception::precondition("invalid arg 'alternate-exchange': expected a string"));
            }
            // Each value is checked as the argument of a queue that may have it.
            let mut own = Vec::new();
            let mut single = Vec::new();
            Value::string(types[0].name()).put_named(&mut own, "x-queue-type");
            if name == "dead-letter-routing-key" {
                Value::string("").put_named(&mut own, "x-dead-letter-exchange");
            }
            value.put_named(&mut single, key);
            QueueArguments::parse(merge(Table(&own), Table(&single), false).table())?;
        }
        Ok(())
    }
}

/// The effect of a policy on one queue.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Applied {
    pub(crate) policy: String,
    priority: i64,
    /// The queue's arguments, together with the policy's.
    pub(super) arguments: Arguments,
}

/// Orders policies by precedence.
pub(super) type Rank<'a> = (Reverse<i64>, &'a str);

impl Applied {
    pub(super) fn rank(&self) -> Rank<'_> {
        (Reverse(self.priority), &self.policy)
    }
}

/// A policy with its compiled pattern.
pub(super) struct Compiled {
    pub(super) policy: Policy,
    pattern: NamePattern,
}

impl Compiled {
    pub(super) fn rank(&self) -> Rank<'_> {
        (Reverse(self.policy.priority), &self.policy.name)
    }

    /// A stored pattern can have any weight, so it is capped for the sum.
    fn weight(&self) -> usize {
        self.pattern.weight().min(u32::MAX as usize)
    }

    fn matches(&self, name: &str, budget: &CpuBudget) -> bool {
        budget.allows_more() && self.pattern.is_match(name) == Some(true)
    }

    pub(super) fn covers_queue(&self, queue: &Queue, budget: &CpuBudget) -> bool {
        self.policy.fits(QueueType::of(queue.arguments.table())) && self.matches(&queue.name, budget)
    }

    pub(super) fn covers_exchange(&self, name: &str, budget: &CpuBudget) -> bool {
        !name.is_empty()
            && matches!(&*self.policy.apply_to, "all" | "exchanges")
            && self.matches(name, budget)
    }

    pub(super) fn applied_to(&self, queue: &Queue) -> Applied {
        let arguments =
            merge(queue.arguments.table(), self.policy.definition.table(), self.policy.spares(queue));
        Applied { policy: self.policy.name.clone(), priority: self.policy.priority, arguments }
    }

    pub(super) fn alternate(&self) -> Option<String> {
        self.policy.definition.table().text(ALTERNATE).map(str::to_owned)
    }
}

/// The policies of a virtual host.
#[derive(Clone, Default)]
pub(crate) struct Policies {
    /// Sorted by precedence.
    sorted: Vec<Arc<Compiled>>,
    /// The sum of the weights of their patterns.
    pub(super) weight: usize,
}

impl Policies {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Policy> {
        self.sorted.iter().map(|it| &it.policy)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Policy> {
        self.iter().find(|it| it.name == name)
    }

    /// The sender of a policy has compiled its pattern.
    pub(super) fn check(&self, new: &Policy) -> Result<(), Exception> {
        if self.sorted.len() >= POLICIES_MAX && self.get(&new.name).is_none() {
            return Err(Exception::precondition(format!(
                "a virtual host has at most {POLICIES_MAX} policies"
            )));
        }
        let refusal = |error: NamePatternError| Exception::precondition(error.to_string());
        let added = NamePattern::weigh(&new.pattern, new.classes).map_err(refusal)?;
        let replaced = self.sorted.iter().find(|it| it.policy.name == new.name).map_or(0, |it| it.weight());
        if added > replaced && self.weight + added - replaced > WEIGHT_MAX {
            return Err(refusal(NamePatternError::PoliciesTooHeavy(WEIGHT_MAX)));
        }
        new.check_definition()
    }

    /// Replaces any policy of the same name.
    pub(super) fn insert(&mut self, policy: Policy) -> Option<Arc<Compiled>> {
        self.remove(&policy.name);
        let pattern = NamePattern::stored(&policy.pattern, policy.classes)?;
        let new = Arc::new(Compiled { policy, pattern });
        self.weight += new.weight();
        self.sorted.insert(self.sorted.partition_point(|it| it.rank() < new.rank()), new.clone());
        Some(new)
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.weight -=
            self.sorted.extract_if(.., |it| it.policy.name == name).map(|it| it.weight()).sum::<usize>();
    }

    /// The first policy that `covers` accepts.
    pub(super) fn find(&self, covers: impl Fn(&Compiled) -> bool) -> Option<&Arc<Compiled>> {
        self.sorted.iter().find(|it| covers(it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_policy_from_an_earlier_release_never_shortens_a_stream() {
        let arguments = json!({ "x-queue-type": "stream", "x-max-age": "2h", "x-max-length-bytes": 5 });
        let queue = Queue { arguments: Arguments::from_json(&arguments).unwrap(), ..Queue::default() };
        for (age, overrides_streams, hours) in [("1h", false, 2), ("3h", false, 3), ("1h", true, 1)] {
            let definition = Arguments::from_json(&json!({ "max-age": age, "max-length-bytes": 9 })).unwrap();
            let policy = Policy { definition, overrides_streams, ..Policy::default() };
            assert_eq!(policy.spares(&queue), hours == 2);
            let applied = Policies::default().insert(policy).unwrap().applied_to(&queue);
            let settings = QueueArguments::parse(applied.arguments.table()).unwrap().settings;
            assert_eq!((settings.message_ttl_ms, settings.max_bytes), (Some(hours * 3_600_000), Some(9)));
        }
    }
}
