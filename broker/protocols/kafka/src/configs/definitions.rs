//! The known topic configs, their defaults and their valid values.

use crate::refusal::Refusal;
use kafka_protocol::ResponseError;

pub(super) const CLEANUP_POLICY: &str = "cleanup.policy";
pub(super) const DELETE_RETENTION: &str = "delete.retention.ms";
pub(super) const MESSAGE_BYTES: &str = "max.message.bytes";
pub(super) const TIMESTAMP_TYPE: &str = "message.timestamp.type";
pub(super) const COMPACTION_LAG: &str = "min.compaction.lag.ms";
pub(super) const RETENTION_BYTES: &str = "retention.bytes";
pub(super) const RETENTION_TIME: &str = "retention.ms";
pub(super) const SEGMENT_BYTES: &str = "segment.bytes";

const LONG_MAX: &str = "9223372036854775807";
const VALUE_BYTES_MAX: usize = 100;

/// The type of a value. Numbers have a minimum, and words a list of choices.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Boolean,
    Word(&'static [&'static str]),
    Int(i32),
    Long(i64),
    Ratio,
    List(&'static [&'static str]),
}

impl Kind {
    /// The code of the type in DescribeConfigs.
    pub(crate) fn code(self) -> i8 {
        match self {
            Self::Boolean => 1,
            Self::Word(_) => 2,
            Self::Int(_) => 3,
            Self::Long(_) => 5,
            Self::Ratio => 6,
            Self::List(_) => 7,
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
            Self::Ratio => (value.parse().is_ok_and(|n: f64| (0.0..=1.0).contains(&n)), "0 to 1".to_owned()),
            Self::List(words) => {
                (items(value).all(|item| words.contains(&item)), format!("a list of {}", words.join(" and ")))
            }
        };
        if is_valid && value.len() <= VALUE_BYTES_MAX { Ok(()) } else { Err(expected) }
    }
}

/// The items of a comma-separated list.
pub(crate) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Enforced,
    /// It tunes a part of Kafka that does not exist here, such as segment files or follower replicas.
    Meaningless,
    /// Other values would need a feature that is missing, so they are refused.
    DefaultOnly,
}

pub(crate) struct Definition {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(super) default: &'static str,
    effect: Effect,
}

pub(crate) const DEFINITIONS: &[Definition] = {
    use {Effect::*, Kind::*};
    const fn config(name: &'static str, kind: Kind, default: &'static str, effect: Effect) -> Definition {
        Definition { name, kind, default, effect }
    }
    &[
        config(CLEANUP_POLICY, List(&["compact", "delete"]), "delete", Enforced),
        config("compression.type", Word(&["producer"]), "producer", DefaultOnly),
        config(DELETE_RETENTION, Long(0), "86400000", Enforced),
        config("file.delete.delay.ms", Long(0), "60000", Meaningless),
        config("flush.messages", Long(1), "1", Meaningless),
        config("flush.ms", Long(0), "0", Meaningless),
        config("index.interval.bytes", Int(0), "4096", Meaningless),
        config("max.compaction.lag.ms", Long(1), LONG_MAX, DefaultOnly),
        // Its default is the broker's limit.
        config(MESSAGE_BYTES, Int(1), "", Enforced),
        config("message.downconversion.enable", Boolean, "false", Meaningless),
        config("message.timestamp.after.max.ms", Long(0), LONG_MAX, DefaultOnly),
        config("message.timestamp.before.max.ms", Long(0), LONG_MAX, DefaultOnly),
        config(TIMESTAMP_TYPE, Word(&["CreateTime", "LogAppendTime"]), "CreateTime", Enforced),
        config("min.cleanable.dirty.ratio", Ratio, "0.5", Meaningless),
        config(COMPACTION_LAG, Long(0), "0", Enforced),
        config("min.insync.replicas", Int(1), "1", Meaningless),
        config("preallocate", Boolean, "false", Meaningless),
        config("remote.storage.enable", Boolean, "false", DefaultOnly),
        // The defaults of retention depend on the namespace.
        config(RETENTION_BYTES, Long(-1), "", Enforced),
        config(RETENTION_TIME, Long(-1), "", Enforced),
        config(SEGMENT_BYTES, Int(14), "1073741824", Enforced),
        config("segment.index.bytes", Int(4), "10485760", Meaningless),
        config("segment.jitter.ms", Long(0), "0", Meaningless),
        config("segment.ms", Long(1), "604800000", Meaningless),
        config("unclean.leader.election.enable", Boolean, "false", Meaningless),
    ]
};

pub(super) fn invalid(message: String) -> Refusal {
    Refusal::new(ResponseError::InvalidConfig, message)
}

pub(crate) fn definition(name: &str) -> Result<&'static Definition, Refusal> {
    DEFINITIONS
        .iter()
        .find(|known| known.name == name)
        .ok_or_else(|| invalid(format!("unknown or unsupported topic config {name}")))
}

impl Definition {
    /// Checks a value and returns it without surrounding white space.
    pub(crate) fn parse<'a>(&self, value: Option<&'a str>) -> Result<&'a str, Refusal> {
        let Self { name, kind, default, effect } = self;
        let value = value.ok_or_else(|| invalid(format!("{name} must not be null")))?.trim();
        if *effect == Effect::DefaultOnly && value != *default {
            return Err(invalid(format!("{name} is {value}, but only {default} is supported")));
        }
        kind.check(value).map_err(|expected| invalid(format!("{name} is {value}; expected {expected}")))?;
        Ok(value)
    }

    pub(crate) fn documentation(&self) -> &'static str {
        match self.effect {
            Effect::Enforced => "Enforced through the topic's policies.",
            Effect::Meaningless => "Has no effect, because the topic is stored in ledgers on bookies.",
            Effect::DefaultOnly => "Only the default is supported.",
        }
    }
}
