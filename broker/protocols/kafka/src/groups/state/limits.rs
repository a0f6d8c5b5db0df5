//! Limits on the size of groups. Together they keep every row below the state table's maximum.

/// The longest group id, member id, instance id, rack or protocol type.
pub(crate) const ID_BYTES_MAX: usize = 1024;
/// The most members of one group.
pub(crate) const MEMBERS_MAX: usize = 2000;
/// The most assignment strategies that a classic member offers.
pub(crate) const PROTOCOLS_MAX: usize = 32;
/// The most bytes in a classic member's metadata, and in its assignment.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 360 << 10;
/// The most topics that a group of the consumer protocol subscribes to.
pub(crate) const TOPICS_MAX: usize = 5000;
/// The most partitions that a group of the consumer protocol subscribes to.
pub(crate) const PARTITIONS_MAX: u64 = 50_000;
/// The most bytes of topic names in one subscription.
pub(crate) const TOPIC_NAMES_BYTES_MAX: usize = 128 << 10;
/// The longest regular expression of a subscription.
pub(crate) const REGEX_BYTES_MAX: usize = 4096;
/// The longest metadata of an offset. It is the default of Kafka's `offset.metadata.max.bytes`.
pub(crate) const OFFSET_METADATA_BYTES_MAX: usize = 4096;
