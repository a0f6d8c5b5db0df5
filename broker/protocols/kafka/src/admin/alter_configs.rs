//! AlterConfigs, which replaces all configs of a topic or group, and IncrementalAlterConfigs.

use super::{
    GROUP_RESOURCE, TOPIC_RESOURCE, audited, distinct, group_configs, inherited, invalid_request, read_topic,
};
use crate::configs::{Configs, Inherited, Kind, definition, items};
use crate::context::Context;
use crate::groups::ConfigChange;
use crate::refusal::Refusal;
use geminga_api::acls::Operation;
use geminga_broker_auth::Permission;
use geminga_broker_catalog::TopicRecord;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, alter_configs_response, incremental_alter_configs_response,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeSet;

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

pub(crate) async fn alter_configs(cx: &Context, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let mut response = AlterConfigsResponse::default();
    for (resource, mut outcome) in
        distinct(&request.resources, |it| (it.resource_type, it.resource_name.clone()))
    {
        let kind = resource.resource_type;
        let name = resource.resource_name.clone();
        if outcome.is_ok() && kind == GROUP_RESOURCE {
            let edits =
                resource.configs.iter().map(|it| Ok((it.name.as_str(), Some(it.value.as_deref())))).collect();
            let change = ConfigChange {
                values: Vec::new(),
                resets_others: true,
                validate_only: request.validate_only,
            };
            outcome = group_configs::alter(cx, &name, edits, change).await;
        } else if outcome.is_ok() {
            let configs = parse_configs(resource.configs.iter().map(|config| (&config.name, &config.value)));
            outcome = alter(cx, kind, &name, request.validate_only, |_, _| configs.clone()).await;
        }
        let mut result = alter_configs_response::AlterConfigsResourceResponse::default();
        (result.error_code, result.error_message) = Refusal::fields(&outcome);
        response.responses.push(result.with_resource_type(kind).with_resource_name(name));
    }
    response
}

pub(crate) async fn alter_incrementally(
    cx: &Context,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mut response = IncrementalAlterConfigsResponse::default();
    for (resource, mut outcome) in
        distinct(&request.resources, |it| (it.resource_type, it.resource_name.clone()))
    {
        let kind = resource.resource_type;
        let name = resource.resource_name.clone();
        // Only topics and groups have configs that can be set, so there is nothing else to reset.
        let is_no_change =
            kind != TOPIC_RESOURCE && resource.configs.iter().all(|it| it.config_operation == DELETE);
        if outcome.is_ok() && kind == GROUP_RESOURCE {
            let change = ConfigChange {
                values: Vec::new(),
                resets_others: false,
                validate_only: request.validate_only,
            };
            outcome =
                group_configs::alter(cx, &name, resource.configs.iter().map(group_edit).collect(), change)
                    .await;
        } else if outcome.is_ok() && !is_no_change {
            let edit = |inherited, record: &TopicRecord| apply(inherited, record, &resource.configs);
            outcome = alter(cx, kind, &name, request.validate_only, edit).await;
        }
        let mut result = incremental_alter_configs_response::AlterConfigsResourceResponse::default();
        (result.error_code, result.error_message) = Refusal::fields(&outcome);
        response.responses.push(result.with_resource_type(kind).with_resource_name(name));
    }
    response
}

fn group_edit(change: &AlterableConfig) -> group_configs::Edit<'_> {
    match change.config_operation {
        SET => Ok((&change.name, Some(change.value.as_deref()))),
        DELETE => Ok((&change.name, None)),
        _ => Err(Refusal::new(ResponseError::InvalidConfig, format!("{} is not a list", change.name))),
    }
}

/// Checks a complete list of configs.
pub(super) fn parse_configs<'a>(
    given: impl Iterator<Item = (&'a StrBytes, &'a Option<StrBytes>)>,
) -> Result<Configs, Refusal> {
    let mut configs = Configs::new();
    for (name, value) in given {
        let value = definition(name)?.parse(value.as_deref())?;
        if configs.insert(name.to_string(), value.to_owned()).is_some() {
            return Err(invalid_request(format!("{name} is given more than once")));
        }
    }
    Ok(configs)
}

/// The configs of a topic after incremental changes.
fn apply(
    inherited: Inherited,
    record: &TopicRecord,
    changes: &[AlterableConfig],
) -> Result<Configs, Refusal> {
    let mut configs = inherited.read(record);
    for (change, is_distinct) in distinct(changes, |change| change.name.clone()) {
        is_distinct?;
        if change.config_operation == DELETE {
            configs.remove(change.name.as_str());
            continue;
        }
        let config = definition(&change.name)?;
        let current = configs.remove(config.name).unwrap_or_else(|| inherited.default_of(config));
        let given = config.parse(change.value.as_deref());
        let value = match (change.config_operation, config.kind) {
            (SET, _) => given?.to_owned(),
            (operation @ (APPEND | SUBTRACT), Kind::List(_) | Kind::Replicas) => {
                let current: BTreeSet<_> = items(&current).collect();
                let given: BTreeSet<_> = items(given?).collect();
                Vec::from_iter(if operation == APPEND { &current | &given } else { &current - &given })
                    .join(",")
            }
            (APPEND | SUBTRACT, _) => {
                return Err(Refusal::new(
                    ResponseError::InvalidConfig,
                    format!("{} is not a list", config.name),
                ));
            }
            (operation, _) => return Err(invalid_request(format!("unknown config operation {operation}"))),
        };
        configs.insert(config.name.to_owned(), config.parse(Some(&value))?.to_owned());
    }
    Ok(configs)
}

/// Replaces a topic's configs with the result of `edit`, which runs again after a concurrent change.
async fn alter(
    cx: &Context,
    resource_type: i8,
    name: &str,
    validate_only: bool,
    edit: impl Fn(Inherited, &TopicRecord) -> Result<Configs, Refusal> + Sync,
) -> Result<(), Refusal> {
    if resource_type != TOPIC_RESOURCE {
        return Err(invalid_request("only the configs of topics and groups can be changed"));
    }
    let (admin, info) = read_topic(cx, name, Permission::Acl(Operation::AlterConfigs)).await?;
    let inherited = inherited(cx, &admin);
    let change = |record: &mut TopicRecord| {
        edit(inherited, record).and_then(|configs| inherited.write(record, configs))
    };
    if validate_only {
        return change(&mut TopicRecord::clone(&info.record));
    }
    let store = async {
        let mut outcome = Ok(());
        // A refused change leaves the record as it is, so nothing is written.
        let update = |record: &mut TopicRecord| {
            outcome = change(record);
            Ok(())
        };
        admin.namespaces().update_topic_record(&info.topic, update).await?;
        outcome
    };
    audited(cx, format!("AlterConfigs {}", info.topic), store).await
}
