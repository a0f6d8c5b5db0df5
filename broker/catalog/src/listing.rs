//! The hash of a topic list and the topic pattern filter. Both must match what Pulsar clients compute.

use crate::case_folding::{ALL_CHARACTERS, case_folding_steps};
use crate::name_pattern::with_ascii_classes;
use crate::reserved::is_system_topic;
use geminga_common::names::{Domain, TopicName};
use geminga_common::tenant_pool::CpuBudget;
use regex::Regex;

/// Whether clients see a topic in their listings. Pattern consumers must not receive uncommitted or delayed messages.
#[must_use]
pub fn is_listed(topic: &TopicName) -> bool {
    !is_system_topic(topic)
}

/// Which topic domains a listing includes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DomainMode {
    /// Persistent topics only.
    Persistent,
    /// Non-persistent topics only.
    NonPersistent,
    /// Persistent and non-persistent topics.
    All,
}

impl DomainMode {
    /// Whether a listing in this mode includes the topic's domain (persistent or non-persistent).
    #[must_use]
    pub fn includes(self, topic: &TopicName) -> bool {
        match self {
            DomainMode::All => true,
            DomainMode::Persistent => topic.domain() == Domain::Persistent,
            DomainMode::NonPersistent => topic.domain() == Domain::NonPersistent,
        }
    }
}

/// The hash that clients use to detect changes to a topic list. It is the CRC32C of the sorted,
/// comma-separated names, written as eight hex digits in little-endian byte order.
#[must_use]
pub fn topics_hash<'a>(topics: impl IntoIterator<Item = &'a str>) -> String {
    let mut names: Vec<&str> = topics.into_iter().collect();
    names.sort_unstable();
    let sum = geminga_common::checksum::crc32c(names.join(",").as_bytes());
    sum.to_le_bytes().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Maximum size of a compiled pattern, so that a client cannot exhaust memory with one.
const COMPILED_BYTES_MAX: usize = 1 << 20;
const TEXT_BYTES_MAX: usize = 8 << 10;
const FOLDING_STEPS_MAX: usize = 8 * ALL_CHARACTERS;

/// A topic name pattern. It must match all of `tenant/namespace/name`, without the domain and the partition
/// suffix.
#[derive(Clone, Debug)]
pub struct Pattern(Regex);

/// A pattern that the regex engine rejects, for example because it uses look-around or back-references or is
/// too large. The client then filters the list itself.
#[derive(Debug, thiserror::Error)]
pub enum PatternError {
    /// The engine has refused it.
    #[error("unsupported topic pattern: {0}")]
    Unsupported(#[from] regex::Error),
    /// The engine would take too long to find that out.
    #[error(
        "unsupported topic pattern: it is longer than {TEXT_BYTES_MAX} bytes, or has too many wide classes that ignore case"
    )]
    TooLarge,
}

impl Pattern {
    /// Compiles a client's pattern, ignoring a leading domain. As in Java, classes such as `\w` are ASCII.
    ///
    /// # Errors
    /// The syntax is unsupported or the pattern is too large.
    pub fn new(pattern: &str) -> Result<Self, PatternError> {
        let bare = pattern.split_once("://").map_or(pattern, |(_, rest)| rest);
        let whole = (bare.len() <= TEXT_BYTES_MAX)
            .then(|| format!("^(?:{})$", with_ascii_classes(bare, "dsw")))
            .filter(|whole| case_folding_steps(whole) <= FOLDING_STEPS_MAX)
            .ok_or(PatternError::TooLarge)?;
        Ok(Self(regex::RegexBuilder::new(&whole).size_limit(COMPILED_BYTES_MAX).build()?))
    }

    /// Whether a topic's name matches.
    #[must_use]
    pub fn matches(&self, topic: &TopicName) -> bool {
        self.0.is_match(&format!("{}/{}", topic.namespace(), topic.base_local()))
    }
}

/// Returns the topics that match, in their original order. `None` if that takes too long. Run it in the tenant pool.
#[must_use]
pub fn filter_topics<'a>(
    topics: impl IntoIterator<Item = &'a TopicName>,
    pattern: &Pattern,
) -> Option<Vec<TopicName>> {
    let budget = CpuBudget::start();
    let checked = topics.into_iter().take_while(|_| budget.allows_more());
    let matching = checked.filter(|topic| pattern.matches(topic)).cloned().collect();
    (!budget.is_spent()).then_some(matching)
}
