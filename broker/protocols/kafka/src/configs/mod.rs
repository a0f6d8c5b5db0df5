//! Kafka's topic configs with the topic policies that enforce them, and its group configs.

mod definitions;
pub(crate) mod groups;
mod policies;
mod reset;

pub(crate) use definitions::{DEFINITIONS, Definition, Kind, definition, items};
pub(crate) use geminga_broker_catalog::kafka_configs::Configs;
pub(crate) use policies::{Inherited, TopicSettings};
pub(crate) use reset::Reset;
