//! The configs of groups. A group's coordinator stores them, whether or not the group exists.

use super::definitions::{Definition, Kind, enforced, invalid};
use super::reset::Reset;
use crate::refusal::Refusal;
use geminga_broker_catalog::kafka_configs::{Config, Configs};

const CONSUMER_HEARTBEAT: Config = Config::new("consumer.heartbeat.interval.ms", "3000");
const CONSUMER_SESSION: Config = Config::new("consumer.session.timeout.ms", "45000");
const RESET: Config = Config::new("share.auto.offset.reset", "latest");
const DELIVERIES: Config = Config::new("share.delivery.count.limit", "5");
const SHARE_HEARTBEAT: Config = Config::new("share.heartbeat.interval.ms", "3000");
const ISOLATION: Config = Config::new("share.isolation.level", "read_committed");
const LOCKS: Config = Config::new("share.partition.max.record.locks", "2000");
const LOCK_TIME: Config = Config::new("share.record.lock.duration.ms", "30000");
const RENEWAL: Config = Config::new("share.renew.acknowledge.enable", "true");
const SHARE_SESSION: Config = Config::new("share.session.timeout.ms", "45000");

const HEARTBEAT_MS: Kind = Kind::Within(&[100..=15_000]);
const SESSION_MS: Kind = Kind::Within(&[6000..=1_800_000]);

pub(crate) const DEFINITIONS: &[Definition] = &[
    enforced(CONSUMER_HEARTBEAT, HEARTBEAT_MS),
    enforced(CONSUMER_SESSION, SESSION_MS),
    enforced(RESET, Kind::Reset),
    enforced(DELIVERIES, Kind::Within(&[2..=25])),
    enforced(SHARE_HEARTBEAT, HEARTBEAT_MS),
    enforced(ISOLATION, Kind::Word(&[ISOLATION.default])),
    enforced(LOCKS, Kind::Within(&[100..=100_000])),
    enforced(LOCK_TIME, Kind::Within(&[1000..=3_600_000])),
    enforced(RENEWAL, Kind::Boolean),
    enforced(SHARE_SESSION, SESSION_MS),
];

pub(crate) fn definition(name: &str) -> Result<&'static Definition, Refusal> {
    DEFINITIONS
        .iter()
        .find(|it| it.name == name)
        .ok_or_else(|| invalid(format!("unknown group config {name}")))
}

/// The times of a member, in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MemberTimes {
    pub(crate) heartbeat_ms: u32,
    pub(crate) session_ms: u32,
}

/// The configs of a group, with defaults for those that are not set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct GroupSettings {
    pub(crate) consumer: MemberTimes,
    pub(crate) share: MemberTimes,
    pub(crate) reset: Reset,
    pub(crate) deliveries_max: u32,
    pub(crate) locks_max: u32,
    pub(crate) lock_ms: u32,
    pub(crate) allows_renewal: bool,
}

impl GroupSettings {
    pub(crate) fn of(configs: &Configs) -> Self {
        let number = |config: Config| config.text(configs).parse().unwrap_or(u32::MAX);
        let times =
            |heartbeat, session| MemberTimes { heartbeat_ms: number(heartbeat), session_ms: number(session) };
        Self {
            consumer: times(CONSUMER_HEARTBEAT, CONSUMER_SESSION),
            share: times(SHARE_HEARTBEAT, SHARE_SESSION),
            reset: Reset::parse(RESET.text(configs)).unwrap_or(Reset::Earliest),
            deliveries_max: number(DELIVERIES),
            locks_max: number(LOCKS),
            lock_ms: number(LOCK_TIME),
            allows_renewal: RENEWAL.text(configs).eq_ignore_ascii_case("true"),
        }
    }

    /// Checks the rules that involve several configs.
    pub(crate) fn check(&self) -> Result<(), String> {
        match [self.consumer, self.share].into_iter().find(|it| it.heartbeat_ms >= it.session_ms) {
            Some(it) => Err(format!(
                "the heartbeat interval of {} ms is not below the session timeout of {} ms",
                it.heartbeat_ms, it.session_ms
            )),
            None => Ok(()),
        }
    }
}

impl Default for GroupSettings {
    fn default() -> Self {
        Self::of(&Configs::new())
    }
}
