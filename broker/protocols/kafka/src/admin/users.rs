//! DescribeUserScramCredentials and AlterUserScramCredentials, for the users of the client's tenant.

use super::{ITEMS_MAX, audited, check_count, cluster_admin};
use crate::context::Context;
use crate::refusal::Refusal;
use geminga_api::acls::Operation;
use geminga_api::users::ScramMechanism;
use geminga_broker_auth::{Permission, check_user_name, scram};
use geminga_broker_catalog::{Account, ScramCredential};
use kafka_protocol::ResponseError::{
    ClusterAuthorizationFailed, DuplicateResource, ResourceNotFound, UnacceptableCredential,
    UnsupportedSaslMechanism,
};
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeMap;

const SALT_BYTES_MAX: usize = 256;

/// The new credential of each mechanism, or `None` to delete it.
type Changes = BTreeMap<ScramMechanism, Option<ScramCredential>>;

fn code(mechanism: ScramMechanism) -> i8 {
    if mechanism == ScramMechanism::Sha256 { 1 } else { 2 }
}

pub(crate) async fn describe_users(
    cx: &Context,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let asked = request.users.unwrap_or_default();
    let mut response = DescribeUserScramCredentialsResponse::default();
    let users = async {
        check_count(asked.len(), ITEMS_MAX)?;
        Ok(cluster_admin(cx, Operation::Describe)?.namespaces().logins().users(cx.namespace.tenant()).await?)
    };
    let users: Result<_, Refusal> = users.await;
    (response.error_code, response.error_message) = Refusal::fields(&users);
    let Ok(mut users) = users else { return response };
    users.retain(|_, user| user.passwords().next().is_some());
    let mut counts = BTreeMap::<&str, usize>::new();
    asked.iter().for_each(|user| *counts.entry(&user.name).or_default() += 1);
    if asked.is_empty() {
        counts.extend(users.keys().map(|name| (name.as_str(), 1)));
    }
    for (name, count) in counts {
        let found = match users.get(name) {
            _ if count > 1 => {
                Err(Refusal::new(DuplicateResource, "the request names the user more than once"))
            }
            found => found.ok_or_else(|| Refusal::new(ResourceNotFound, "the user does not exist")),
        };
        let mut result = DescribeUserScramCredentialsResult::default().with_user(name.to_owned().into());
        (result.error_code, result.error_message) = Refusal::fields(&found);
        let credentials = found.iter().flat_map(|user| user.passwords()).map(|(mechanism, credential)| {
            CredentialInfo::default()
                .with_mechanism(code(mechanism))
                .with_iterations(credential.iterations as i32)
        });
        response.results.push(result.with_credential_infos(credentials.collect()));
    }
    response
}

fn credential(
    mechanism: ScramMechanism,
    given: &ScramCredentialUpsertion,
) -> Result<ScramCredential, Refusal> {
    let iterations = u32::try_from(given.iterations).ok().filter(|it| scram::ITERATIONS.contains(it));
    let iterations = iterations
        .ok_or_else(|| Refusal::new(UnacceptableCredential, "the iterations must be 4096 to 16384"))?;
    if !(1..=SALT_BYTES_MAX).contains(&given.salt.len()) || given.salted_password.is_empty() {
        return Err(Refusal::new(
            UnacceptableCredential,
            "the salt must have 1 to 256 bytes, and the password some",
        ));
    }
    Ok(scram::from_salted(mechanism, &given.salted_password, &given.salt, iterations))
}

/// Adds one item of a request to the changes of its user.
fn add(
    changes: &mut Changes,
    name: &str,
    mechanism: i8,
    new: Option<&ScramCredentialUpsertion>,
) -> Result<(), Refusal> {
    check_user_name(name).map_err(|reason| Refusal::new(UnacceptableCredential, reason))?;
    let mechanism =
        [ScramMechanism::Sha256, ScramMechanism::Sha512].into_iter().find(|it| code(*it) == mechanism);
    let mechanism =
        mechanism.ok_or_else(|| Refusal::new(UnsupportedSaslMechanism, "unknown SCRAM mechanism"))?;
    match changes.insert(mechanism, new.map(|it| credential(mechanism, it)).transpose()?) {
        Some(_) => Err(Refusal::new(DuplicateResource, "the request changes the credential more than once")),
        None => Ok(()),
    }
}

pub(crate) async fn alter_users(
    cx: &Context,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let deletions = request.deletions.iter().map(|it| (&it.name, it.mechanism, None));
    let mut users = BTreeMap::<&StrBytes, Result<Changes, Refusal>>::new();
    for (name, mechanism, new) in
        deletions.chain(request.upsertions.iter().map(|it| (&it.name, it.mechanism, Some(it))))
    {
        let user = users.entry(name).or_insert_with(|| Ok(Changes::new()));
        if let Ok(changes) = user
            && let Err(refusal) = add(changes, name, mechanism, new)
        {
            *user = Err(refusal);
        }
    }
    let within_limit = check_count(users.len(), ITEMS_MAX);
    let mut response = AlterUserScramCredentialsResponse::default();
    for (name, changes) in users {
        let mut result = AlterUserScramCredentialsResult::default().with_user(name.clone());
        (result.error_code, result.error_message) =
            Refusal::fields(&alter(cx, name, within_limit.clone().and(changes)).await);
        response.results.push(result);
    }
    response
}

/// An ACL on the namespace is not enough, because a user's name counts in the whole tenant.
async fn alter(cx: &Context, name: &str, changes: Result<Changes, Refusal>) -> Result<(), Refusal> {
    let admin = cx.session.admin(Permission::TenantAdmin, &cx.namespace_resource());
    let admin = admin.map_err(|error| Refusal::new(ClusterAuthorizationFailed, error))?;
    let changes = changes?;
    let store = async {
        let mut is_missing = false;
        let mut change = |Account { user, .. }: &mut Account| {
            let has = |wanted| user.passwords().any(|(mechanism, _)| mechanism == wanted);
            is_missing = changes.iter().any(|(mechanism, new)| new.is_none() && !has(*mechanism));
            for (mechanism, new) in changes.iter().filter(|_| !is_missing) {
                match new {
                    Some(credential) => user.credentials.insert(*mechanism, credential.clone()),
                    None => user.credentials.remove(mechanism),
                };
            }
        };
        admin.namespaces().logins().update_user(cx.namespace.tenant(), name, &mut change).await?;
        if is_missing {
            Err(Refusal::new(ResourceNotFound, "the user has no such credential"))
        } else {
            Ok(())
        }
    };
    audited(cx, format!("AlterUserScramCredentials {}/{name}", cx.namespace.tenant()), store).await
}
