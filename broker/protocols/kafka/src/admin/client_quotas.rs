//! DescribeClientQuotas and AlterClientQuotas.

use super::{audited, check_count, cluster_admin, invalid_request};
use crate::context::Context;
use crate::refusal::Refusal;
use geminga_api::acls::Operation;
use geminga_broker_catalog::Policies;
use geminga_broker_catalog::client_quotas::{ClientQuotas, QuotaEntity, Selector};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, alter_client_quotas_request, alter_client_quotas_response,
};
use std::num::NonZeroU64;

const ENTRIES_MAX: usize = 1000;
/// The entity types, in the order of [`parts`].
const TYPES: [&str; 2] = ["user", "client-id"];
/// The keys of the rates, in their stored order.
const KEYS: [&str; 2] = ["producer_byte_rate", "consumer_byte_rate"];
const MATCH_NAME: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

fn parts(entity: &QuotaEntity) -> [&Option<Selector>; 2] {
    [&entity.user, &entity.client_id]
}

/// The component of a filter for each entity type. `None` if it asks for addresses, which have no quotas.
fn components(request: &DescribeClientQuotasRequest) -> Result<Option<[Option<&ComponentData>; 2]>, Refusal> {
    let mut wanted = [None; 2];
    for component in &request.components {
        let kind = component.entity_type.as_str();
        if !matches!(
            (component.match_type, &component._match),
            (MATCH_NAME, Some(_)) | (MATCH_DEFAULT | MATCH_ANY, None)
        ) {
            return Err(invalid_request("a filter has a name exactly if it matches by name"));
        }
        match TYPES.iter().position(|it| *it == kind) {
            Some(at) if wanted[at].is_none() => wanted[at] = Some(component),
            Some(_) => return Err(invalid_request(format!("the filter has the entity type {kind} twice"))),
            None if kind == "ip" => return Ok(None),
            None => {
                return Err(Refusal::new(
                    ResponseError::UnsupportedVersion,
                    format!("unknown entity type {kind}"),
                ));
            }
        }
    }
    Ok(Some(wanted))
}

async fn matching(cx: &Context, request: &DescribeClientQuotasRequest) -> Result<Vec<EntryData>, Refusal> {
    let admin = cluster_admin(cx, Operation::DescribeConfigs)?;
    let Some(wanted) = components(request)? else { return Ok(Vec::new()) };
    cx.shared.catalog.topology.refresh_namespace(&cx.namespace).await?;
    let fits = |(part, wanted): (&Option<Selector>, Option<&ComponentData>)| match (part, wanted) {
        (Some(_), None) => !request.strict,
        (None, wanted) => wanted.is_none(),
        (Some(Selector::Default), Some(wanted)) => wanted.match_type != MATCH_NAME,
        (Some(Selector::Name(name)), Some(it)) => {
            it.match_type == MATCH_ANY || it._match.as_deref() == Some(name)
        }
    };
    let part = |(kind, part): (&'static str, &Option<Selector>)| {
        let name = match part.as_ref()? {
            Selector::Default => None,
            Selector::Name(name) => Some(name.clone().into()),
        };
        Some(EntityData::default().with_entity_type(kind.into()).with_entity_name(name))
    };
    let value = |(key, rate): (&'static str, Option<NonZeroU64>)| {
        Some(ValueData::default().with_key(key.into()).with_value(rate?.get() as f64))
    };
    let policies = admin.namespaces().live_policies(&cx.namespace)?;
    let found =
        policies.client_quotas.all().iter().filter(|it| parts(&it.0).into_iter().zip(wanted).all(fits));
    let entries = found.map(|(entity, rates)| {
        EntryData::default()
            .with_entity(TYPES.into_iter().zip(parts(entity)).filter_map(part).collect())
            .with_values(KEYS.into_iter().zip(*rates).filter_map(value).collect())
    });
    Ok(entries.collect())
}

pub(crate) async fn describe_quotas(
    cx: &Context,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let found = matching(cx, &request).await;
    let mut response = DescribeClientQuotasResponse::default();
    (response.error_code, response.error_message) = Refusal::fields(&found);
    response.with_entries(found.ok())
}

fn entity(entry: &alter_client_quotas_request::EntryData) -> Result<QuotaEntity, Refusal> {
    let invalid =
        || invalid_request("a quota is for a user, a client id or both, with names that are not empty");
    let mut selectors = [None, None];
    for part in &entry.entity {
        let at = TYPES.iter().position(|it| *it == part.entity_type.as_str()).ok_or_else(invalid)?;
        let selector =
            part.entity_name.as_ref().map_or(Selector::Default, |name| Selector::Name(name.to_string()));
        if part.entity_name.as_deref() == Some("") || selectors[at].replace(selector).is_some() {
            return Err(invalid());
        }
    }
    let [user, client_id] = selectors;
    Some(QuotaEntity { user, client_id }).filter(|it| *it != QuotaEntity::default()).ok_or_else(invalid)
}

fn apply(quotas: &mut ClientQuotas, entry: &alter_client_quotas_request::EntryData) -> Result<(), Refusal> {
    let entity = entity(entry)?;
    let mut rates = quotas.get(&entity);
    for change in &entry.ops {
        let rate = NonZeroU64::new(change.value as u64).filter(|_| change.value.fract() == 0.0);
        match KEYS.iter().position(|it| *it == change.key.as_str()) {
            Some(at) if change.remove => rates[at] = None,
            Some(at) => {
                rates[at] = Some(rate.ok_or_else(|| {
                    invalid_request(format!("{} must be a whole number above 0", change.key))
                })?);
            }
            None if change.remove => {}
            None => {
                let reason =
                    format!("the quota {} is not enforced; only {} are", change.key, KEYS.join(" and "));
                return Err(invalid_request(reason));
            }
        }
    }
    quotas.set(&entity, rates).map_err(invalid_request)
}

async fn alter(
    cx: &Context,
    request: &AlterClientQuotasRequest,
) -> Result<Vec<Result<(), Refusal>>, Refusal> {
    let admin = cluster_admin(cx, Operation::AlterConfigs)?;
    check_count(request.entries.len(), ENTRIES_MAX)?;
    let apply_all = |quotas: &mut ClientQuotas| request.entries.iter().map(|it| apply(quotas, it)).collect();
    if request.validate_only {
        return Ok(apply_all(&mut admin.namespaces().live_policies(&cx.namespace)?.client_quotas.clone()));
    }
    let store = async {
        let mut results = Vec::new();
        let update = |policies: &mut Policies| {
            results = apply_all(&mut policies.client_quotas);
            Ok(())
        };
        admin.namespaces().update_policies(&cx.namespace, update).await?;
        Ok(results)
    };
    audited(cx, format!("AlterClientQuotas in {}", cx.namespace), store).await
}

pub(crate) async fn alter_quotas(
    cx: &Context,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let outcomes =
        alter(cx, &request).await.unwrap_or_else(|refusal| vec![Err(refusal); request.entries.len()]);
    let entries = request.entries.into_iter().zip(outcomes).map(|(entry, outcome)| {
        let entity = entry.entity.into_iter().map(|it| {
            alter_client_quotas_response::EntityData::default()
                .with_entity_type(it.entity_type)
                .with_entity_name(it.entity_name)
        });
        let mut result = alter_client_quotas_response::EntryData::default().with_entity(entity.collect());
        (result.error_code, result.error_message) = Refusal::fields(&outcome);
        result
    });
    AlterClientQuotasResponse::default().with_entries(entries.collect())
}
