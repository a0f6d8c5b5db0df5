//! `geminga admin users import-mosquitto`.

use super::mosquitto::read_lines;
use crate::error::coded;
use crate::refusal::{status_of, unless};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{plural, some_of};
use anyhow::Result;
use futures::StreamExt as _;
use geminga_common::error::Code;
use geminga_common::names::TenantName;
use reqwest::{Method, StatusCode};
use serde_json::json;
use std::collections::HashSet;
use std::path::Path;

const CONCURRENCY: usize = 4;

/// The number of a line, with its user and hash.
type Entry<'a> = (usize, &'a str, &'a str);

fn parse(lines: &[(usize, String)]) -> Result<Vec<Entry<'_>>> {
    let mut names = HashSet::new();
    let mut entries = Vec::new();
    for (number, line) in lines {
        let invalid = |reason| coded(Code::BAD_REQUEST, format_args!("line {number}: {reason}"));
        let (name, hash) = line.split_once(':').ok_or_else(|| invalid("expected user:hash"))?;
        if !names.insert(name.trim()) {
            return Err(invalid("the user is listed twice"));
        }
        entries.push((*number, name.trim(), hash.trim()));
    }
    Ok(entries)
}

/// A line that the server refuses does not stop the others.
pub(super) async fn import(
    Session { client, out }: &Session,
    tenant: &TenantName,
    file: &Path,
) -> Result<()> {
    let lines = read_lines(file)?;
    let create = async |(number, name, hash): Entry<'_>| {
        let created =
            client.write(Method::PUT, &Resource::user(tenant, name), &json!({ "mosquittoHash": hash })).await;
        (number, name.to_owned(), unless(StatusCode::CONFLICT, created))
    };
    let mut results = futures::stream::iter(parse(&lines)?).map(create).buffered(CONCURRENCY);
    let mut created = 0;
    let mut existing = Vec::new();
    let mut refused = Vec::new();
    while let Some((number, name, result)) = results.next().await {
        match result {
            Ok(Some(())) => created += 1,
            Ok(None) => existing.push(name),
            Err(error) if status_of(&error) == Some(StatusCode::PRECONDITION_FAILED) => {
                refused.push(format!("line {number} ({error})"));
            }
            Err(error) => return Err(error.context(format!("line {number}"))),
        }
    }
    let mut summary = format!("Created {} in tenant {tenant}.", plural(created, "user"));
    if !existing.is_empty() {
        summary += &format!(" These exist, and keep their passwords: {}.", some_of(existing));
    }
    if refused.is_empty() {
        return out.done(summary);
    }
    Err(coded(Code::PRECONDITION_FAILED, format_args!("not imported: {}. {summary}", some_of(refused))))
}
