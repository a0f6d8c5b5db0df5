//! JSON schemas of the stored records that are also REST bodies, such as policies and resource groups.
//!
//! These types belong to the metadata layer and do not derive `JsonSchema`. Each schema is inferred from a
//! sample that passes through the type's own serde code, so field names and types follow the type.

use crate::maps::JsonMap;
use geminga_broker_catalog::{
    AuthAction, AutoSubscriptionCreation, AutoTopicCreation, BacklogQuota, BacklogQuotaType, BundlesData,
    DelayedDelivery, DispatchRate, InactiveTopicPolicies, OffloadPolicies, Persistence, PublishRate,
    ResourceGroup, Retention, SchemaCompatibility, SubscribeRate,
};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The actions, such as produce and consume, that are granted to each role.
pub(super) type Grants = BTreeMap<String, BTreeSet<AuthAction>>;
/// Backlog quotas by type.
pub(super) type BacklogQuotas = BTreeMap<BacklogQuotaType, BacklogQuota>;

/// A metadata record used as a request or response body. It is serialized like `T`.
#[derive(Serialize)]
#[serde(transparent)]
pub(super) struct Stored<T>(pub(super) T);

/// Provides the JSON schema of a metadata record that is used as a REST body, [`Stored<Self>`].
pub(super) trait StoredSchema {
    const NAME: &'static str;

    fn schema(generator: &mut SchemaGenerator) -> Schema;
}

impl<T: StoredSchema> JsonSchema for Stored<T> {
    fn schema_name() -> Cow<'static, str> {
        T::NAME.into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        T::schema(generator)
    }
}

/// Infers the schema of `T` from a sample, which must set every field that has no default value.
pub(super) fn infer<T: Serialize + DeserializeOwned>(sample: Value) -> Schema {
    let value = serde_json::from_value::<T>(sample).ok();
    let inferred = value.and_then(|value| SchemaGenerator::default().into_root_schema_for_value(&value).ok());
    // If inference fails, fall back to an empty schema. The OpenAPI test catches that.
    let mut schema = inferred.unwrap_or_default();
    schema.remove("$schema");
    schema.remove("title");
    schema
}

fn one_of<T: Serialize>(values: &[T]) -> Schema {
    json_schema!({ "type": "string", "enum": values })
}

macro_rules! inferred {
    ($($name:ident: $sample:tt,)*) => {$(
        impl StoredSchema for $name {
            const NAME: &'static str = stringify!($name);

            fn schema(_: &mut SchemaGenerator) -> Schema {
                infer::<Self>(json!($sample))
            }
        }
    )*};
}

inferred! {
    AutoSubscriptionCreation: {},
    AutoTopicCreation: { "allowAutoTopicCreation": true, "topicType": "partitioned", "defaultNumPartitions": 4 },
    BacklogQuota: { "limitSize": 1_048_576, "policy": "producer_request_hold" },
    BundlesData: { "boundaries": ["0x00000000", "0xffffffff"], "numBundles": 1 },
    DelayedDelivery: {},
    DispatchRate: {},
    InactiveTopicPolicies: { "inactiveTopicDeleteMode": "delete_when_no_subscriptions" },
    OffloadPolicies: {
        "managedLedgerOffloadDriver": "aws-s3",
        "managedLedgerOffloadThresholdInBytes": 1_073_741_824,
        "managedLedgerOffloadThresholdInSeconds": 3600,
        "managedLedgerOffloadDeletionLagInMillis": 60_000,
        "managedLedgerOffloadedReadPriority": "BOOKKEEPER_FIRST"
    },
    Persistence: { "managedLedgerStorageClassName": "bookkeeper" },
    PublishRate: {},
    ResourceGroup: {},
    Retention: { "retentionTimeInMinutes": 60, "retentionSizeInMB": 1024 },
    SubscribeRate: {},
}

impl StoredSchema for AuthAction {
    const NAME: &'static str = "AuthAction";

    fn schema(_: &mut SchemaGenerator) -> Schema {
        one_of(&[Self::Consume, Self::Functions, Self::Packages, Self::Produce, Self::Sinks, Self::Sources])
    }
}

impl StoredSchema for SchemaCompatibility {
    const NAME: &'static str = "SchemaCompatibility";

    fn schema(_: &mut SchemaGenerator) -> Schema {
        one_of(&[
            Self::Undefined,
            Self::AlwaysIncompatible,
            Self::AlwaysCompatible,
            Self::Backward,
            Self::Forward,
            Self::Full,
            Self::BackwardTransitive,
            Self::ForwardTransitive,
            Self::FullTransitive,
        ])
    }
}

impl StoredSchema for Grants {
    const NAME: &'static str = "Grants";

    fn schema(generator: &mut SchemaGenerator) -> Schema {
        JsonMap::<BTreeSet<Stored<AuthAction>>>::json_schema(generator)
    }
}

impl StoredSchema for BacklogQuotas {
    const NAME: &'static str = "BacklogQuotas";

    fn schema(generator: &mut SchemaGenerator) -> Schema {
        JsonMap::<Stored<BacklogQuota>>::json_schema(generator)
    }
}
