//! The two clusters of an import, and the record of what happened to each item.

use crate::client::Client;
use crate::output::{Column, Output, table};
use crate::refusal::{Refusal, status_of, unless};
use crate::resource::Resource;
use crate::units::text;
use anyhow::Result;
use geminga_common::names::NameError;
use reqwest::{Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::fmt::Display;
use std::process::ExitCode;

/// The exit status of an import that ran to its end, but in which an item failed.
const INCOMPLETE: u8 = 3;
const COLUMNS: &[Column<Row>] = &[
    ("RESULT", |it| text(it.result)),
    ("RESOURCE", |it| text(&it.resource)),
    ("ITEM", |it| text(&it.item)),
    ("DETAIL", |it| text(&it.detail)),
];

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    /// Written to the target, unless this is a dry run.
    Copy,
    /// The target already has it.
    Same,
    /// An import never carries it.
    Skip,
    /// A cluster refused it, or it conflicts with the target.
    Fail,
}

#[derive(Serialize)]
struct Row {
    result: Outcome,
    resource: String,
    item: String,
    detail: String,
}

/// The import of one tenant, namespace or topic, or of the whole selection.
pub(super) struct Job<'c> {
    pub(super) source: &'c Client,
    pub(super) target: &'c Client,
    pub(super) dry_run: bool,
    name: String,
    rows: Vec<Row>,
}

impl<'c> Job<'c> {
    pub(super) fn new(source: &'c Client, target: &'c Client, dry_run: bool) -> Self {
        Self { source, target, dry_run, name: String::new(), rows: Vec::new() }
    }

    /// A job for the resource `name`, which can run concurrently with others. [`Self::join`] takes its result.
    pub(super) fn fork(&self, name: &str) -> Self {
        Self { name: name.to_owned(), rows: Vec::new(), ..*self }
    }

    pub(super) fn join(&mut self, mut part: Self, outcome: Result<()>) -> Result<()> {
        let outcome = outcome.or_else(|error| part.fail("remaining items", error));
        self.rows.append(&mut part.rows);
        outcome
    }

    pub(super) async fn part(
        &mut self,
        name: &str,
        copy: impl AsyncFnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let mut part = self.fork(name);
        let outcome = copy(&mut part).await;
        self.join(part, outcome)
    }

    pub(super) fn record(&mut self, result: Outcome, item: &str, detail: impl Display) {
        self.rows.push(Row {
            result,
            resource: self.name.clone(),
            item: item.to_owned(),
            detail: detail.to_string(),
        });
    }

    /// Records an error that affects one item. Returns any other, such as a lost connection or an expired token.
    fn fail(&mut self, item: &str, error: anyhow::Error) -> Result<()> {
        if !(error.is::<Refusal>() || error.is::<NameError>())
            || status_of(&error) == Some(StatusCode::UNAUTHORIZED)
        {
            return Err(error);
        }
        self.record(Outcome::Fail, item, error);
        Ok(())
    }

    /// The target's value, or null if the resource does not exist yet.
    pub(super) async fn existing(&self, resource: &Resource) -> Result<Value> {
        Ok(self.existing_as::<Value>(resource).await?.unwrap_or_default())
    }

    /// The target's value, or `None` if the resource does not exist yet.
    pub(super) async fn existing_as<T: DeserializeOwned>(&self, resource: &Resource) -> Result<Option<T>> {
        Ok(unless(StatusCode::NOT_FOUND, self.target.get::<Option<T>>(resource).await)?.flatten())
    }

    /// Parses an object that the source has returned for `resource`.
    pub(super) fn parse_source<T: DeserializeOwned + Default>(
        &self,
        resource: &Resource,
        answer: Value,
    ) -> Result<T> {
        parse_without_nulls(answer).map_err(|_| self.source.unexpected(resource))
    }

    /// Makes a change unless this is a dry run. Every change goes through here. Returns false if it was refused.
    pub(super) async fn change(
        &mut self,
        item: &str,
        detail: impl Display,
        change: impl Future<Output = Result<()>>,
    ) -> Result<bool> {
        if !self.dry_run
            && let Err(error) = change.await
        {
            return self.fail(item, error).map(|()| false);
        }
        self.record(Outcome::Copy, item, detail);
        Ok(true)
    }

    /// A change of one request, which is left out if the target `is_same` already.
    pub(super) async fn write(
        &mut self,
        item: &str,
        detail: impl Display,
        is_same: bool,
        method: Method,
        resource: &Resource,
        body: &Value,
    ) -> Result<bool> {
        if is_same {
            self.record(Outcome::Same, item, detail);
            return Ok(true);
        }
        self.change(item, detail, self.target.write(method, resource, body)).await
    }

    /// Prints the result. The table ends with the items that need attention, and omits unchanged ones.
    pub(super) fn report(&self, out: Output) -> Result<ExitCode> {
        let with = |outcome| self.rows.iter().filter(move |row| row.result == outcome);
        let [copied, same, skipped, failed] =
            [Outcome::Copy, Outcome::Same, Outcome::Skip, Outcome::Fail].map(|outcome| with(outcome).count());
        let result = json!({
            "dryRun": self.dry_run, "copy": copied, "same": same, "skip": skipped, "fail": failed, "items": self.rows,
        });
        out.show(&result, || {
            let shown = [Outcome::Copy, Outcome::Skip, Outcome::Fail].into_iter().flat_map(with);
            let rows: Vec<_> = shown.collect();
            let table = if rows.is_empty() { String::new() } else { table(rows, COLUMNS) + "\n\n" };
            let (verb, end) =
                if self.dry_run { ("to copy", " Nothing was changed.") } else { ("copied", "") };
            format!("{table}{copied} {verb}, {same} already there, {skipped} skipped, {failed} failed.{end}")
        })?;
        Ok(if failed == 0 { ExitCode::SUCCESS } else { INCOMPLETE.into() })
    }
}

/// Treats null fields and elements as absent, and any answer other than an object as unset.
fn parse_without_nulls<T: DeserializeOwned + Default>(mut answer: Value) -> serde_json::Result<T> {
    remove_nulls(&mut answer);
    if answer.is_object() { serde_json::from_value(answer) } else { Ok(T::default()) }
}

fn remove_nulls(value: &mut Value) {
    match value {
        Value::Array(elements) => {
            elements.retain(|element| !element.is_null());
            elements.iter_mut().for_each(remove_nulls);
        }
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_api::schemas::SchemaList;
    use geminga_api::tenants::TenantInfo;

    #[test]
    fn the_source_may_send_null_absent_and_unknown_fields() {
        let answer = json!({ "adminRoles": ["boss", null], "allowedClusters": null, "new": 1 });
        let tenant: TenantInfo = parse_without_nulls(answer).unwrap();
        assert_eq!(json!(tenant), json!({ "adminRoles": ["boss"], "allowedClusters": [] }));

        let answer =
            json!({ "getSchemaResponses": [{ "version": 3, "type": "STRING", "data": null, "new": 1 }] });
        let list: SchemaList = parse_without_nulls(answer).unwrap();
        assert_eq!(list.get_schema_responses[0].version, 3);
        let unset: SchemaList = parse_without_nulls(Value::Null).unwrap();
        assert!(unset.get_schema_responses.is_empty());
        assert!(parse_without_nulls::<SchemaList>(json!({ "renamed": [] })).is_err());
    }
}
