//! ListConfigResources.

use super::{BROKER_RESOURCE, GROUP_RESOURCE, TOPIC_RESOURCE, cluster_admin};
use crate::context::Context;
use crate::refusal::Refusal;
use geminga_api::acls::Operation;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};

/// The types of broker loggers and client metrics, which have no configs.
const WITHOUT_CONFIGS: [i8; 2] = [8, 16];

async fn resources(cx: &Context, types: &[i8]) -> Result<Vec<ConfigResource>, Refusal> {
    cluster_admin(cx, Operation::DescribeConfigs)?;
    if types.iter().any(|it| {
        ![TOPIC_RESOURCE, BROKER_RESOURCE, GROUP_RESOURCE].contains(it) && !WITHOUT_CONFIGS.contains(it)
    }) {
        return Err(ResponseError::UnsupportedVersion.into());
    }
    // Version 0 asks for client metrics.
    let is_wanted = |kind: i8| cx.version > 0 && (types.is_empty() || types.contains(&kind));
    let resource = |kind, name| ConfigResource::default().with_resource_type(kind).with_resource_name(name);
    let mut all = Vec::new();
    if is_wanted(BROKER_RESOURCE) {
        let ids = cx.ports.nodes.all().iter().map(|node| node.id).collect();
        let ids: Vec<_> = if cx.relay().is_some() { vec![cx.node_id()] } else { ids };
        all.extend(ids.iter().map(|id| resource(BROKER_RESOURCE, id.to_string().into())));
    }
    if is_wanted(TOPIC_RESOURCE) {
        cx.shared.catalog.refresh(&cx.namespace, None).await;
        let topics = cx.shared.catalog.list(&cx.namespace).await?;
        all.extend(topics.iter().map(|info| resource(TOPIC_RESOURCE, info.name.clone())));
    }
    if is_wanted(GROUP_RESOURCE) {
        let groups = cx.shared.groups.configured(&cx.namespace).await?;
        all.extend(groups.into_iter().map(|name| resource(GROUP_RESOURCE, name.into())));
    }
    Ok(all)
}

pub(crate) async fn list_config_resources(
    cx: &Context,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let found = resources(cx, &request.resource_types).await;
    let response = ListConfigResourcesResponse::default().with_error_code(Refusal::fields(&found).0);
    response.with_config_resources(found.unwrap_or_default())
}
