//! Kafka's topic configs, and the topic policies that enforce them.

mod definitions;
mod policies;

pub(crate) use definitions::{DEFINITIONS, Kind, definition, items};
pub(crate) use geminga_broker_catalog::kafka_configs::Configs;
pub(crate) use policies::{Inherited, TopicSettings};
