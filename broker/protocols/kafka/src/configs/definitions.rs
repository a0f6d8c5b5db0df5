//! The valid values of configs, and the known topic configs with their defaults.

use super::reset::Reset;
use crate::refusal::Refusal;
use geminga_broker_catalog::kafka_configs::{self as configs, Config, LONG_MAX};
use kafka_protocol::ResponseError;
use std::ops::RangeInclusive;

pub(super) const MESSAGE_BYTES: Config = Config::new("max.message.bytes", "");
pub(super) const RECORD_BYTES: Config = Config::new("max.decompressed.message.bytes", "2147483639");
pub(super) const TIMESTAMP_TYPE: Config = Config::new("message.timestamp.type", "CreateTime");
/// Kafka 4 defaults to an hour, which would refuse records that release 0.2 accepts.
pub(super) const TIME_AFTER: Config = Config::new("message.timestamp.after.max.ms", LONG_MAX);
pub(super) const TIME_BEFORE: Config = Config::new("message.timestamp.before.max.ms", LONG_MAX);

const VALUE_BYTES_MAX: usize = 100;
const REPLICAS_BYTES_MAX: usize = 32 << 10;

/// The type of a value. Numbers have a minimum, and words a list of choices.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Boolean,
    Word(&'static [&'static str]),
    Int(i32),
    Long(i64),
    Within(&'static [RangeInclusive<i32>]),
    Ratio,
    /// `*`, or a list of `PARTITION:BROKER`.
    Replicas,
    /// `earliest`, `latest` or `by_duration:DURATION`.
    Reset,
    List(&'static [&'static str]),
}

impl Kind {
    /// The code of the type in DescribeConfigs.
    pub(crate) fn code(self) -> i8 {
        match self {
            Self::Boolean => 1,
            Self::Word(_) | Self::Reset => 2,
            Self::Int(_) | Self::Within(_) => 3,
            Self::Long(_) => 5,
            Self::Ratio => 6,
            Self::List(_) | Self::Replicas => 7,
        }
    }

    /// The error says what is expected.
    fn check(self, value: &str) -> Result<(), String> {
        let (is_valid, expected) = match self {
            Self::Boolean => (value.to_ascii_lowercase().parse::<bool>().is_ok(), "true or false".to_owned()),
            Self::Word(words) => (words.contains(&value), words.join(" or ")),
            Self::Int(min) => {
                (value.parse().is_ok_and(|n: i32| n >= min), format!("a 32-bit integer from {min}"))
            }
            Self::Long(min) => (value.parse().is_ok_and(|n: i64| n >= min), format!("an integer from {min}")),
            Self::Reset => {
                (Reset::parse(value).is_some(), "earliest, latest or by_duration:PnDTnHnMnS".to_owned())
            }
            Self::Ratio => (value.parse().is_ok_and(|n: f64| (0.0..=1.0).contains(&n)), "0 to 1".to_owned()),
            Self::Within(ranges) => (
                value.parse().is_ok_and(|n: i32| ranges.iter().any(|it| it.contains(&n))),
                format!("an integer in {ranges:?}"),
            ),
            Self::Replicas => {
                let is_pair = |item: &str| item.split(':').map(|id| id.parse::<u32>().is_ok()).eq([true; 2]);
                (value == "*" || items(value).all(is_pair), "* or a list of PARTITION:BROKER".to_owned())
            }
            Self::List(words) => {
                (items(value).all(|item| words.contains(&item)), format!("a list of {}", words.join(" and ")))
            }
        };
        if is_valid { Ok(()) } else { Err(expected) }
    }
}

/// The items of a comma-separated list.
pub(crate) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

pub(crate) struct Definition {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) default: &'static str,
    /// It tunes a part of Kafka that does not exist here, such as segment files or follower replicas.
    is_hint: bool,
}

pub(super) const fn enforced(config: Config, kind: Kind) -> Definition {
    Definition { name: config.name, kind, default: config.default, is_hint: false }
}

const fn hint(name: &'static str, kind: Kind, default: &'static str) -> Definition {
    Definition { name, kind, default, is_hint: true }
}

pub(crate) const DEFINITIONS: &[Definition] = {
    use Kind::*;
    &[
        enforced(configs::CLEANUP_POLICY, List(&["compact", "delete"])),
        hint("compression.gzip.level", Within(&[-1..=-1, 1..=9]), "-1"),
        hint("compression.lz4.level", Within(&[1..=17]), "9"),
        hint(
            "compression.type",
            Word(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
            "producer",
        ),
        hint("compression.zstd.level", Within(&[-131_072..=22]), "3"),
        enforced(configs::DELETE_RETENTION, Long(0)),
        hint("errors.deadletterqueue.group.enable", Boolean, "false"),
        hint("file.delete.delay.ms", Long(0), "60000"),
        hint("flush.messages", Long(1), "1"),
        hint("flush.ms", Long(0), "0"),
        hint("follower.replication.throttled.replicas", Replicas, ""),
        hint("index.interval.bytes", Int(0), "4096"),
        enforced(configs::INTERNAL_SEGMENT_BYTES, Int(1)),
        hint("leader.replication.throttled.replicas", Replicas, ""),
        hint("local.retention.bytes", Long(-2), "-2"),
        hint("local.retention.ms", Long(-2), "-2"),
        enforced(configs::MAX_COMPACTION_LAG, Long(1)),
        enforced(RECORD_BYTES, Within(&[1..=i32::MAX - 8])),
        enforced(MESSAGE_BYTES, Int(0)),
        hint("message.downconversion.enable", Boolean, "false"),
        enforced(TIME_AFTER, Long(0)),
        enforced(TIME_BEFORE, Long(0)),
        enforced(TIMESTAMP_TYPE, Word(&["CreateTime", "LogAppendTime"])),
        enforced(configs::DIRTY_RATIO, Ratio),
        enforced(configs::MIN_COMPACTION_LAG, Long(0)),
        hint("min.insync.replicas", Int(1), "1"),
        hint("preallocate", Boolean, "false"),
        hint("remote.copy.lag.bytes", Long(-1), "-1"),
        hint("remote.copy.lag.ms", Long(-1), "0"),
        hint("remote.log.copy.disable", Boolean, "false"),
        hint("remote.log.delete.on.disable", Boolean, "false"),
        hint("remote.storage.enable", Boolean, "false"),
        enforced(configs::RETENTION_BYTES, Long(i64::MIN)),
        enforced(configs::RETENTION_TIME, Long(-1)),
        enforced(configs::SEGMENT_BYTES, Int(14)),
        hint("segment.index.bytes", Int(4), "10485760"),
        hint("segment.jitter.ms", Long(0), "0"),
        enforced(configs::SEGMENT_TIME, Long(1)),
        hint("unclean.leader.election.enable", Boolean, "false"),
    ]
};

pub(super) fn invalid(message: String) -> Refusal {
    Refusal::new(ResponseError::InvalidConfig, message)
}

pub(crate) fn definition(name: &str) -> Result<&'static Definition, Refusal> {
    DEFINITIONS
        .iter()
        .find(|known| known.name == name)
        .ok_or_else(|| invalid(format!("unknown topic config {name}")))
}

impl Definition {
    /// Checks a value and returns it without surrounding white space.
    pub(crate) fn parse<'a>(&self, value: Option<&'a str>) -> Result<&'a str, Refusal> {
        let Self { name, kind, .. } = self;
        let value = value.ok_or_else(|| invalid(format!("{name} must not be null")))?.trim();
        let max = if matches!(kind, Kind::Replicas) { REPLICAS_BYTES_MAX } else { VALUE_BYTES_MAX };
        if value.len() > max {
            return Err(invalid(format!("{name} has {} bytes; the limit is {max}", value.len())));
        }
        kind.check(value).map_err(|expected| invalid(format!("{name} is {value}; expected {expected}")))?;
        Ok(value)
    }

    pub(crate) fn documentation(&self) -> &'static str {
        if self.is_hint {
            "Has no effect, because the topic is stored in ledgers on bookies."
        } else {
            "Enforced through the topic's policies."
        }
    }
}
