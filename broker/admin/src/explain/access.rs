//! What `doctor` says about rules and files that are open to more people than their owners may expect.

use super::facts::finding;
use crate::human::count;
use crate::state::Rest;
use geminga_api::Finding;
use geminga_api::Severity::{Info, Warning};
use geminga_api::acls::{ResourceType, WILDCARD};
use geminga_api::users::SecretsStatus;
use geminga_common::names::TenantName;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// The most namespaces, and the most filters of each, that are named.
const NAMED_MAX: usize = 10;

pub(crate) async fn findings(rest: &Rest) -> Vec<Finding> {
    let mut findings = open_filters(rest);
    // The other checks report a failure of the metadata store.
    findings.extend(rest.namespaces.secrets().status().await.iter().flat_map(secrets));
    if let Some(file) = rest.forwarder.core.metadata_file().map(Path::to_owned) {
        findings
            .extend(rest.backend.0.background().blocking(move || open_data(&file)).await.unwrap_or_default());
    }
    findings
}

/// MQTT rules for the role `*`, which release 0.3 made of Mosquitto's patterns.
fn open_filters(rest: &Rest) -> Vec<Finding> {
    let tenants = rest.namespaces.tenants();
    let has_other_tenant =
        |own: &TenantName| tenants.iter().any(|it| it != own && !matches!(it.as_str(), "public" | "pulsar"));
    let mut found = rest.namespaces.all_namespaces().into_iter().filter_map(|namespace| {
        let all = rest.namespaces.acls().of(&namespace);
        let acls = all.of(ResourceType::MqttTopic).iter();
        let open: Vec<_> = acls.filter(|acl| acl.role == WILDCARD && !acl.deny).collect();
        if open.is_empty() {
            return None;
        }
        let filters: Vec<_> = open.iter().take(NAMED_MAX).map(|acl| format!("{:?}", acl.name)).collect();
        let text = format!(
            "Namespace {namespace} has {} for the role *, which includes the tokens and certificates of other tenants: {}. \
             Give them to the role user:{}/* or to named roles instead.",
            count(open.len() as u64, "MQTT rule"),
            filters.join(", "),
            namespace.tenant()
        );
        let severity = if has_other_tenant(namespace.tenant()) { Warning } else { Info };
        Some(finding("acl_open_to_all", severity, text, Some(format!("geminga admin acls list {namespace}"))))
    });
    let mut findings: Vec<_> = found.by_ref().take(NAMED_MAX).collect();
    if let others @ 1.. = found.count() {
        let text = format!("Such rules are also in {}.", count(others as u64, "other namespace"));
        findings.push(finding("acl_open_to_all", Warning, text, None));
    }
    findings
}

fn secrets(status: &SecretsStatus) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(first) = status.unreadable.first() {
        let text = format!(
            "This broker lacks the key of {}, such as {first}. Add the key to secrets_key_file, or set them again.",
            count(status.unreadable.len() as u64, "secret")
        );
        findings.push(finding(
            "secrets_unreadable",
            Warning,
            text,
            Some("geminga admin secrets status".to_owned()),
        ));
    }
    let outdated = status.unencrypted + status.under_older_keys;
    if outdated > 0 && !status.keys.is_empty() {
        let text = format!("The current key does not encrypt {}.", count(outdated, "stored secret"));
        findings.push(finding(
            "secrets_not_encrypted",
            Warning,
            text,
            Some("geminga admin secrets encrypt".to_owned()),
        ));
    }
    findings
}

/// The finding if [`findings`] has not ended in time.
pub(crate) fn unchecked() -> Finding {
    finding(
        "access_unchecked",
        Warning,
        "The check of rules, secrets, files and streams did not end in time.".to_owned(),
        None,
    )
}

/// A data directory as release 0.3 created it.
fn open_data(file: &Path) -> Option<Finding> {
    let allows_others = |path: &Path, bit| path.metadata().is_ok_and(|it| it.permissions().mode() & bit != 0);
    let directory =
        file.parent().filter(|directory| allows_others(directory, 0o001) && allows_others(file, 0o004))?;
    let text = format!(
        "Every user of this machine can read the messages and access secrets in {}.",
        directory.display()
    );
    let quoted = directory.to_string_lossy().replace('\'', r"'\''");
    Some(finding("data_not_private", Warning, text, Some(format!("chmod 700 '{quoted}'"))))
}
