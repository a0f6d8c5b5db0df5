//! Reads the metadata records for a backup, and adapts them to another cluster and name.

use super::errors::{invalid, of_catalog, of_metadata, unreadable};
use super::topic_settings::{stored_policies, topic_settings};
use bytes::Bytes;
use geminga_broker_backup::calls::{Catalog, RestoreCluster, RestoreNamespace};
use geminga_broker_backup::image::{Record, RecordKind};
use geminga_broker_catalog::reserved::MQTT_ROUTING_PROPERTY;
use geminga_broker_catalog::{
    PartitionedTopicMetadata, Policies, Secret, Tenant, TopicRecord, User, decode, encode,
};
use geminga_broker_rules::TopicError;
use geminga_broker_topic::loading::Topics;
use geminga_broker_topic::loading::storage::Storage;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{
    Compare, MetaError, Op, TXN_BYTES_MAX, TXN_OPS_MAX, Txn, TxnOutcome, list_all, list_all_keys,
};
use geminga_common::names::{Bundles, NamespaceName, TopicName};
use std::collections::BTreeMap;
use std::mem::take;

const CLUSTER_KINDS: [RecordKind; 5] = {
    use RecordKind::*;
    [Tenant, TenantQuota, User, ResourceGroup, RevokedToken]
};
const NAMESPACE_KINDS: [RecordKind; 6] = {
    use RecordKind::*;
    [PartitionedTopic, NonPersistentTopic, TopicSettings, Schema, Subject, Acl]
};

fn cluster_prefix(keys: &Keys, kind: RecordKind) -> Option<String> {
    Some(match kind {
        RecordKind::Tenant => keys.tenants_prefix(),
        RecordKind::TenantQuota => keys.tenant_quotas_prefix(),
        RecordKind::User => keys.all_users_prefix(),
        RecordKind::ResourceGroup => keys.resource_groups_prefix(),
        RecordKind::RevokedToken => keys.revoked_token(""),
        _ => return None,
    })
}

fn namespace_prefix(keys: &Keys, kind: RecordKind, name: &NamespaceName) -> Option<String> {
    Some(match kind {
        RecordKind::PartitionedTopic => keys.partitioned_prefix(name),
        RecordKind::NonPersistentTopic => keys.non_persistent_prefix(name),
        RecordKind::TopicSettings => keys.topic_settings_prefix(name),
        RecordKind::Schema => keys.schemas_prefix(name),
        RecordKind::Subject => keys.subjects_prefix(name),
        RecordKind::Acl => keys.acls_prefix(name),
        _ => return None,
    })
}

async fn list(storage: &Storage, kind: RecordKind, prefix: Option<String>) -> Result<Vec<Record>, MetaError> {
    let Some(prefix) = prefix else { return Ok(Vec::new()) };
    let stored = list_all(&*storage.metadata, &prefix).await?.into_iter();
    Ok(stored
        .map(|it| Record { kind: kind.into(), name: it.key[prefix.len()..].to_owned(), value: it.value })
        .collect())
}

pub(super) async fn of_cluster(topics: &Topics, scope: &str) -> Result<Vec<Record>, TopicError> {
    let storage = &topics.storage;
    let mut records = Vec::new();
    let tenant = scope.split('/').next();
    for kind in CLUSTER_KINDS {
        let is_wanted =
            |it: &Record| scope.is_empty() || !kind.is_of_tenant() || it.name.split('/').next() == tenant;
        records.extend(
            list(storage, kind, cluster_prefix(&storage.keys, kind))
                .await
                .map_err(of_metadata)?
                .into_iter()
                .filter(is_wanted),
        );
    }
    for user in records.iter_mut().filter(|it| it.kind() == RecordKind::User) {
        user.value = topics
            .context
            .namespaces
            .secrets()
            .protect_record(take(&mut user.value))
            .await
            .map_err(of_catalog)?;
    }
    Ok(records)
}

pub(super) async fn of_namespace(
    storage: &Storage,
    name: &NamespaceName,
    has_records: bool,
) -> Result<Catalog, TopicError> {
    let stored = storage.metadata.get(&storage.keys.namespace(name)).await.map_err(of_metadata)?;
    let Some(value) = stored.map(|it| it.value) else { return Ok(Catalog::default()) };
    let policies: Policies = decode(&value).map_err(unreadable)?;
    if policies.deletion_decided {
        return Ok(Catalog::default());
    }
    let bundles = bundles_of(&policies)?.ranges().map(|it| it.to_string()).collect();
    let mut records = vec![Record { kind: RecordKind::Namespace.into(), name: String::new(), value }];
    for kind in NAMESPACE_KINDS.into_iter().filter(|_| has_records) {
        records.extend(
            list(storage, kind, namespace_prefix(&storage.keys, kind, name)).await.map_err(of_metadata)?,
        );
    }
    records.retain(|record| !is_being_deleted(record));
    if records.iter().any(has_mqtt_routing) {
        records.push(Record { kind: RecordKind::MqttRouting.into(), ..Record::default() });
    }
    Ok(Catalog { records, bundles })
}

fn is_being_deleted(record: &Record) -> bool {
    let is_decided = |topic: PartitionedTopicMetadata| topic.deletion_decided;
    record.kind() == RecordKind::PartitionedTopic && decode(&record.value).is_ok_and(is_decided)
}

fn has_mqtt_routing(record: &Record) -> bool {
    let has_routing = |topic: PartitionedTopicMetadata| topic.properties.contains_key(MQTT_ROUTING_PROPERTY);
    record.kind() == RecordKind::PartitionedTopic && decode(&record.value).is_ok_and(has_routing)
}

pub(super) fn bundles_of(policies: &Policies) -> Result<Bundles, TopicError> {
    let bundles = policies.bundles.bounds().and_then(|bounds| Bundles::from_bounds(bounds).ok());
    bundles.ok_or_else(|| unreadable("the bundle boundaries are corrupt"))
}

/// Fails if there is a record that brokers below cluster level 8 would ignore, or could not read.
pub(super) async fn check_level(topics: &Topics, records: &[Record]) -> Result<(), TopicError> {
    let is_encrypted = |user: User| user.access_keys.values().any(|it| matches!(it, Secret::Encrypted(_)));
    let needs_level = |record: &Record| match record.kind() {
        RecordKind::Acl | RecordKind::MqttRouting => true,
        RecordKind::User => decode(&record.value).is_ok_and(is_encrypted),
        RecordKind::Namespace => decode(&record.value).is_ok_and(|it: Policies| it.table.is_some()),
        RecordKind::TopicSettings => {
            decode(&record.value).is_ok_and(|it: TopicRecord| it.policies.table.is_some())
        }
        _ => false,
    };
    if records.iter().any(needs_level) {
        topics
            .context
            .level
            .require(
                Level::TENANT_ISOLATION,
                "restoring the ACLs, secrets, tables or MQTT topics of this backup",
            )
            .await?;
    }
    Ok(())
}

pub(super) async fn restore_cluster(topics: &Topics, request: &RestoreCluster) -> Result<(), TopicError> {
    check_level(topics, &request.image.records).await?;
    let store = &*topics.storage.metadata;
    let keys = &topics.storage.keys;
    for record in &request.image.records {
        let kind = RecordKind::try_from(record.kind).map_err(invalid)?;
        let key =
            cluster_prefix(keys, kind).ok_or_else(|| invalid("a record is out of place"))? + &record.name;
        let existing = store.get(&key).await.map_err(of_metadata)?;
        let mut value = record.value.clone();
        let mut replaces = request.overwrites && kind.is_of_tenant();
        if kind == RecordKind::Tenant {
            let old: Option<Tenant> =
                existing.as_ref().map(|it| decode(&it.value)).transpose().map_err(unreadable)?;
            replaces |=
                !request.only_creates_tenants && old.as_ref().is_some_and(|it| it.admin_roles.is_empty());
            let mut allowed_clusters = old.map(|it| it.allowed_clusters).unwrap_or_default();
            allowed_clusters.insert(topics.context.config.cluster.clone());
            value = encode(&Tenant { allowed_clusters, ..decode(&value).map_err(invalid)? });
        }
        if kind == RecordKind::User {
            value = topics.context.namespaces.secrets().protect_record(value).await.map_err(of_catalog)?;
        }
        let unchanged = match existing {
            None => Compare::Absent(key.clone()),
            Some(it) if replaces && it.value != value => Compare::ModRevision(key.clone(), it.mod_revision),
            Some(_) => continue,
        };
        let txn = Txn { compares: vec![unchanged], ops: vec![Op::put(key, value)] };
        if store.txn(txn).await.map_err(of_metadata)? == TxnOutcome::CompareFailed {
            return Err(TopicError::NotReady);
        }
    }
    Ok(())
}

/// The policies of a restored namespace. It is not replicated to other clusters.
pub(super) fn policies(
    request: &RestoreNamespace,
    name: &NamespaceName,
    cluster: &str,
) -> Result<Policies, TopicError> {
    fn rename<V>(rates: &mut BTreeMap<String, V>, old: &str, new: &str) {
        *rates = rates.remove(old).map(|rate| (new.to_owned(), rate)).into_iter().collect();
    }
    let mut it = stored_policies(request)?;

    rename(&mut it.cluster_dispatch_rate, &request.cluster, cluster);
    rename(&mut it.topic_dispatch_rate, &request.cluster, cluster);
    rename(&mut it.subscription_dispatch_rate, &request.cluster, cluster);
    rename(&mut it.replicator_dispatch_rate, &request.cluster, cluster);
    rename(&mut it.cluster_subscribe_rate, &request.cluster, cluster);
    rename(&mut it.publish_max_message_rate, &request.cluster, cluster);
    it.replication_clusters = [cluster.to_owned()].into();
    it.allowed_clusters = [].into();
    it.deleted = false;
    it.deletion_decided = false;
    for (topic, grants) in take(&mut it.auth_policies.destination_auth) {
        let topic =
            TopicName::parse(&topic).and_then(|old| TopicName::new(old.domain(), name.clone(), old.local()));
        it.auth_policies.destination_auth.insert(topic.map_err(invalid)?.to_string(), grants);
    }
    if request.uses_default_storage {
        it.persistence = None;
        it.offload_policies = None;
        it.offload_deletion_lag_ms = None;
        it.offload_threshold = -1;
        it.offload_threshold_in_seconds = -1;
    }
    Ok(it)
}

/// Only the policies that say when ledgers are offloaded.
pub(super) fn offload_policies(policies: &Policies) -> Policies {
    Policies {
        offload_policies: policies.offload_policies.clone(),
        offload_threshold: policies.offload_threshold,
        offload_threshold_in_seconds: policies.offload_threshold_in_seconds,
        ..Policies::default()
    }
}

fn adapted(request: &RestoreNamespace, kind: RecordKind, value: &Bytes) -> Result<Bytes, TopicError> {
    Ok(match kind {
        RecordKind::TopicSettings => encode(&topic_settings(request, value)?),
        RecordKind::PartitionedTopic => encode(&PartitionedTopicMetadata {
            deleted: false,
            deletion_decided: false,
            ..decode(value).map_err(invalid)?
        }),
        _ => value.clone(),
    })
}

/// Writes all records of a namespace except its own, and deletes those that only an earlier backup has.
pub(super) async fn restore_namespace(
    storage: &Storage,
    request: &RestoreNamespace,
    name: &NamespaceName,
    reserved: &Compare,
) -> Result<(), TopicError> {
    let mut writes = BTreeMap::new();
    for prefix in NAMESPACE_KINDS.into_iter().filter_map(|kind| namespace_prefix(&storage.keys, kind, name)) {
        let staged = list_all_keys(&*storage.metadata, &prefix).await.map_err(of_metadata)?;
        writes.extend(staged.into_iter().map(|it| (it.key, None)));
    }
    for record in &request.image.records {
        let kind = RecordKind::try_from(record.kind).map_err(invalid)?;
        let Some(prefix) = namespace_prefix(&storage.keys, kind, name) else { continue };
        writes.insert(prefix + &record.name, Some(adapted(request, kind, &record.value)?));
    }
    let mut batches = Vec::<(Txn, usize)>::new();
    for (key, value) in writes {
        let size = key.len() + value.as_ref().map_or(0, Bytes::len);
        let op = match value {
            Some(value) => Op::put(key, value),
            None => Op::delete(key),
        };
        match batches
            .last_mut()
            .filter(|(txn, bytes)| txn.ops.len() < TXN_OPS_MAX && bytes + size < TXN_BYTES_MAX / 2)
        {
            Some((txn, bytes)) => {
                txn.ops.push(op);
                *bytes += size;
            }
            None => batches.push((Txn { compares: vec![reserved.clone()], ops: vec![op] }, size)),
        }
    }
    for (txn, _) in batches {
        if storage.metadata.txn(txn).await.map_err(of_metadata)? == TxnOutcome::CompareFailed {
            return Err(TopicError::NotReady);
        }
    }
    Ok(())
}
