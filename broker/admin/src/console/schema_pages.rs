//! The schemas of topics and the subjects of the schema registry, and the forms that change them.

use super::render::Outcome;
use super::topic_pages::choose_namespace;
use super::visit::{PAGE_ROWS, Visit, section};
use crate::concurrent::join_all;
use crate::request::typed;
use crate::response::RestResult;
use axum::http::Method;
use geminga_api::registry::{SubjectCompatibility, SubjectUpload, SubjectVersion};
use geminga_api::schemas::{CompatibilityResult, SchemaInfo, SchemaMetadata, SchemaUpload};
use geminga_common::names::{NamespaceName, percent_encode};
use serde_json::{Value, json};

/// The type of a schema whose answer names none.
const DEFAULT_TYPE: &str = "AVRO";

/// A version as the templates read it.
#[derive(serde::Serialize)]
struct ShownVersion {
    version: u64,
    id: Option<u32>,
    #[serde(rename = "type")]
    kind: String,
    created: Option<u64>,
    text: String,
}

/// A topic's schema or a subject. Both have numbered versions, but different routes and bodies.
struct Schema<'a> {
    namespace: NamespaceName,
    name: &'a str,
    is_subject: bool,
}

impl<'a> Schema<'a> {
    fn of(visit: &'a Visit<'_>) -> RestResult<Self> {
        let is_subject = visit.required("kind")? == "subject";
        Ok(Self { namespace: visit.namespace()?, name: visit.required("name")?, is_subject })
    }

    /// Its path, followed by the suffix for its kind.
    fn path(&self, of_topic: &str, of_subject: &str) -> String {
        let namespace = &self.namespace;
        let name = percent_encode(self.name);
        match self.is_subject {
            true => format!("/registry/{namespace}/subjects/{name}{of_subject}"),
            false => format!("/admin/v2/schemas/{namespace}/{name}{of_topic}"),
        }
    }

    /// One version, or the latest, with the same fields for both kinds.
    async fn version(&self, visit: &Visit<'_>, number: Option<u64>) -> RestResult<Value> {
        let suffix = number.map(|it| format!("/{it}"));
        let of_subject = format!("/versions{}", suffix.as_deref().unwrap_or("/latest"));
        let path = self.path(&format!("/schema{}", suffix.unwrap_or_default()), &of_subject);
        let shown = if self.is_subject {
            let found: SubjectVersion = visit.read(&path).await?;
            ShownVersion {
                version: u64::from(found.version),
                id: Some(found.id),
                kind: found.definition.schema_type.unwrap_or_else(|| DEFAULT_TYPE.to_owned()),
                created: None,
                text: indented(&found.definition.schema),
            }
        } else {
            let found: SchemaInfo = visit.read(&path).await?;
            ShownVersion {
                version: found.version,
                id: None,
                kind: found.kind.unwrap_or_else(|| DEFAULT_TYPE.to_owned()),
                created: Some(found.timestamp),
                text: indented(&found.data),
            }
        };
        Ok(json!(shown))
    }
}

/// Breaks JSON that is on one line into several. Parsing and printing it would reorder its fields.
fn indented(text: &str) -> String {
    if text.contains('\n') || serde_json::from_str::<serde::de::IgnoredAny>(text).is_err() {
        return text.to_owned();
    }
    let mut out = String::new();
    let mut depth = 0;
    let mut in_string = false;
    let mut is_escaped = false;
    let line = |depth: usize| format!("\n{}", "  ".repeat(depth.min(20)));
    for c in text.chars() {
        match c {
            _ if in_string => {
                in_string = is_escaped || c != '"';
                is_escaped = !is_escaped && c == '\\';
                out.push(c);
            }
            '{' | '[' => {
                depth += 1;
                out += &format!("{c}{}", line(depth));
            }
            '}' | ']' => {
                depth -= 1;
                out += &format!("{}{c}", line(depth));
            }
            ',' => out += &format!(",{}", line(depth)),
            ':' => out += ": ",
            ' ' => {}
            _ => {
                in_string = c == '"';
                out.push(c);
            }
        }
    }
    out
}

pub(super) async fn list(visit: &Visit<'_>) -> RestResult<Outcome> {
    let (known, namespace) = choose_namespace(visit)?;
    let mut data = json!({ "namespaces": known, "namespace": namespace });
    if let Some(namespace) = &namespace {
        let topics: Vec<String> =
            visit.read(&format!("{}/schemas", crate::paths::namespace(namespace))).await?;
        let subjects: Vec<String> = visit.read(&format!("/registry/{namespace}/subjects")).await?;
        let mut all = Vec::new();
        for (names, is_subject) in [(&topics, false), (&subjects, true)] {
            let names = names.iter().map(String::as_str);
            let matching = names.filter(|name| name.contains(visit.field("search").unwrap_or_default()));
            all.extend(matching.map(|name| Schema { namespace: namespace.clone(), name, is_subject }));
        }
        all.sort_by_key(|it| it.name);
        let row = async |it: &Schema<'_>| {
            let kind = if it.is_subject { "subject" } else { "topic" };
            json!({ "name": it.name, "kind": kind, "latest": section(it.version(visit, None).await) })
        };
        let rows: Vec<_> = all.iter().skip(visit.offset()).take(PAGE_ROWS).map(row).collect();
        data["rows"] = join_all(rows).await.into();
        data["total"] = all.len().into();
    }
    Ok(Outcome::Page("schemas", data))
}

/// `conflicts` is the result of the check that the request has run.
pub(super) async fn detail(visit: &Visit<'_>, conflicts: Option<Vec<String>>) -> RestResult<Outcome> {
    let schema = Schema::of(visit)?;
    let shown = schema.version(visit, visit.number("version")?).await?;
    let listed = visit.get(&schema.path("/metadata", "/versions")).await?;
    let versions: Vec<u64> = match schema.is_subject {
        true => typed(listed)?,
        false => typed::<SchemaMetadata>(listed)?.index.iter().map(|it| it.version).collect(),
    };
    let data = json!({ "namespace": schema.namespace, "schema": shown, "versions": versions, "conflicts": conflicts });
    Ok(Outcome::Page("schema", data))
}

/// Adds a version, or only checks it.
pub(super) async fn upload(visit: &Visit<'_>) -> RestResult<Outcome> {
    let schema = Schema::of(visit)?;
    let kind = visit.required("type")?.to_uppercase();
    // Browsers send the line breaks of a text area as CRLF.
    let definition = visit.field("definition").unwrap_or_default().replace("\r\n", "\n");
    let body = match schema.is_subject {
        true => json!(SubjectUpload::new(kind, definition)),
        false => json!(SchemaUpload { kind, schema: Some(definition), properties: None }),
    };
    if visit.field("check").is_none() {
        visit.call(Method::POST, &schema.path("/schema", "/versions"), Some(body)).await?;
        return Ok(visit.done("schema", &["kind", "name"], "schema"));
    }
    let path = match schema.is_subject {
        true => format!(
            "/registry/{}/compatibility/subjects/{}/versions?verbose=true",
            schema.namespace,
            percent_encode(schema.name)
        ),
        false => schema.path("/compatibility", ""),
    };
    let result = visit.call(Method::POST, &path, Some(body)).await?;
    let conflicts: Vec<String> = match schema.is_subject {
        true => typed::<SubjectCompatibility>(result)?.messages.unwrap_or_default(),
        false => typed::<CompatibilityResult>(result)?.reason.into_iter().collect(),
    };
    detail(visit, Some(conflicts)).await
}

pub(super) async fn delete(visit: &Visit<'_>) -> RestResult<Outcome> {
    visit.call(Method::DELETE, &Schema::of(visit)?.path("/schema", ""), None).await?;
    Ok(visit.done("schemas", &[], "deleted"))
}

#[test]
fn indenting_keeps_strings_and_the_order_of_fields() {
    assert_eq!(
        indented(r#"{"z":"a, \"{b\\","a": [1]}"#),
        "{\n  \"z\": \"a, \\\"{b\\\\\",\n  \"a\": [\n    1\n  ]\n}"
    );
    assert_eq!(indented("message A { int32 b = 1; }"), "message A { int32 b = 1; }");
}
