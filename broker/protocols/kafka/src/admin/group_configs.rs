//! Reads and changes the configs of groups, on any broker.

use super::{audited, invalid_request};
use crate::configs::Configs;
use crate::configs::groups::definition;
use crate::context::Context;
use crate::groups::ConfigChange;
use crate::groups::state::limits::ID_BYTES_MAX;
use crate::refusal::Refusal;
use geminga_api::acls::Operation;
use kafka_protocol::ResponseError;
use std::collections::HashSet;

/// A config's name, with its new value or `None` for the default. The inner `None` is a null value.
pub(super) type Edit<'a> = Result<(&'a str, Option<Option<&'a str>>), Refusal>;

async fn check(cx: &Context, operation: Operation, group: &str) -> Result<(), Refusal> {
    if group.is_empty() || group.len() > ID_BYTES_MAX {
        return Err(invalid_request(format!("a group id has 1 to {ID_BYTES_MAX} bytes")));
    }
    cx.check_group(operation, group)?;
    Ok(())
}

pub(super) async fn read(cx: &Context, group: &str) -> Result<Configs, Refusal> {
    check(cx, Operation::DescribeConfigs, group).await?;
    Ok(cx.shared.groups.configs(&cx.namespace, group, None).await?.unwrap_or_default())
}

/// `change` has no values yet.
pub(super) async fn alter(
    cx: &Context,
    group: &str,
    edits: Vec<Edit<'_>>,
    mut change: ConfigChange,
) -> Result<(), Refusal> {
    check(cx, Operation::AlterConfigs, group).await?;
    let mut seen = HashSet::new();
    for edit in edits {
        let (name, value) = edit?;
        if !seen.insert(name) {
            return Err(invalid_request(format!("{name} is given more than once")));
        }
        let config = definition(name)?;
        change
            .values
            .push((name.to_owned(), value.map(|it| config.parse(it)).transpose()?.map(str::to_owned)));
    }
    let validate_only = change.validate_only;
    let apply = async {
        let result = cx.shared.groups.configure(&cx.namespace, group, change).await?;
        result.map_err(|reason| Refusal::new(ResponseError::InvalidConfig, reason))
    };
    if validate_only {
        apply.await
    } else {
        audited(cx, format!("AlterConfigs group {group:?}"), apply).await
    }
}
