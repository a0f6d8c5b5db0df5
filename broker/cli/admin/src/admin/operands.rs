//! The arguments that name a tenant or a subscription.

use super::scope::Topic;
use crate::client::Client;
use crate::partitions::partitions;
use crate::resource::Resource;
use anyhow::Result;
use geminga_common::names::{SubscriptionName, TenantName, TopicName};
use reqwest::Method;

#[derive(clap::Args, Clone, Debug)]
pub struct Tenant {
    /// The tenant.
    #[arg(value_parser = TenantName::parse)]
    pub(super) tenant: TenantName,
}

#[derive(clap::Args, Clone, Debug)]
pub struct Subscription {
    #[command(flatten)]
    pub(super) of: Topic,
    /// The subscription.
    #[arg(value_parser = SubscriptionName::parse)]
    pub(super) subscription: SubscriptionName,
}

impl Subscription {
    pub(super) fn names(&self) -> (&TopicName, &SubscriptionName) {
        (&self.of.topic, &self.subscription)
    }

    /// Fails unless the topic, or one of its partitions, has the subscription. Returns the partitions.
    pub(super) async fn find(&self, client: &Client) -> Result<Vec<TopicName>> {
        let all = partitions(client, &self.of.topic).await?;
        client.call(Method::GET, &self.resource().at("properties")).await?;
        Ok(all)
    }

    pub(super) fn resource(&self) -> Resource {
        Resource::subscription(&self.of.topic, &self.subscription)
    }
}
