//! The answers that the routes share: lists with their filters and pages, statuses, and errors.

use crate::api::ApiError;
use crate::request::Request;
use crate::response::{
    HttpResponse, Json, Reply, ResponseSpec, RestError, RestResult, empty_response, with_type,
};
use crate::state::Rest;
use axum::http::{HeaderValue, StatusCode, header};
use geminga_broker_amqp::ManagementError;
use geminga_broker_catalog::{Classes, NamePattern, NamePatternError};
use geminga_common::tenant_pool::CpuBudget;
use serde_json::{Value, json};

const PAGE_SIZE_DEFAULT: usize = 100;
const PAGE_SIZE_MAX: usize = 500;

pub(super) type Answer = RestResult<Json<Value>>;

impl From<ManagementError> for RestError {
    fn from(ManagementError { status, reason }: ManagementError) -> Self {
        Self::new(StatusCode::from_u16(status).unwrap_or_default(), reason)
    }
}

pub(super) fn not_found() -> RestError {
    RestError::not_found("Not Found")
}

/// RabbitMQ answers a missing permission with 401.
pub(super) fn refused(reason: impl ToString) -> RestError {
    RestError::new(StatusCode::UNAUTHORIZED, reason.to_string())
}

/// An error with RabbitMQ's statuses and body.
pub(crate) fn error_response(RestError { status, reason, .. }: RestError) -> HttpResponse {
    let (status, error) = match status.as_u16() {
        401 | 403 => (StatusCode::UNAUTHORIZED, "not_authorised"),
        404 => (status, "Object Not Found"),
        400 | 409 | 412 => (StatusCode::BAD_REQUEST, "bad_request"),
        _ => (status, status.canonical_reason().unwrap_or_default()),
    };
    with_type(status, "application/json", json!({ "error": error, "reason": reason }).to_string())
}

/// The answer to a change.
pub(super) enum Stored {
    /// With the relative location of a new binding.
    Created(Option<String>),
    Existed,
}

impl Stored {
    pub(super) fn of(is_new: bool) -> Self {
        if is_new { Self::Created(None) } else { Self::Existed }
    }
}

impl Reply for Stored {
    fn into_response(self) -> RestResult<HttpResponse> {
        let Self::Created(location) = self else { return Ok(empty_response(StatusCode::NO_CONTENT)) };
        let mut response = empty_response(StatusCode::CREATED);
        response
            .headers_mut()
            .extend(location.and_then(|it| Some((header::LOCATION, HeaderValue::try_from(it).ok()?))));
        Ok(response)
    }

    fn responses() -> Vec<ResponseSpec> {
        vec![
            ResponseSpec::empty(StatusCode::CREATED, "Created."),
            ResponseSpec::empty(StatusCode::NO_CONTENT, "It existed."),
        ]
    }
}

/// The item with this name.
pub(super) fn named(items: Vec<Value>, name: &str) -> Answer {
    items.into_iter().find(|it| it["name"] == name).map(Json).ok_or_else(not_found)
}

/// A field such as `message_stats.publish`.
fn field<'a>(item: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(item, |value, name| &value[name])
}

/// A list, as the parameters `name`, `use_regex`, `sort`, `sort_reverse`, `page`, `page_size` and `columns` select it.
pub(super) struct Listing<'a> {
    req: &'a Request,
    pub(super) items: Vec<Value>,
    total: usize,
    page: Option<Value>,
}

impl<'a> Listing<'a> {
    pub(super) async fn filtered(rest: &Rest, req: &'a Request, mut items: Vec<Value>) -> RestResult<Self> {
        let total = items.len();
        let wanted = req.query_text("name").unwrap_or_default();
        if req.query_text("use_regex") == Some("true") {
            let tenant = rest.amqp.tenant(&rest.session);
            let pattern = format!("(?i){wanted}");
            let kept =
                rest.forwarder.core.tenant_pool().run(&tenant, move || matching(items, &pattern)).await;
            let kept = kept.map_err(|stopped| ApiError::Unavailable(stopped.to_string()))?;
            items = kept.map_err(|error| RestError::bad_request(error.to_string()))?;
        } else {
            let text = wanted.to_lowercase();
            items.retain(|it| it["name"].as_str().unwrap_or_default().to_lowercase().contains(&text));
        }
        Ok(Self { req, items, total, page: None })
    }

    /// Sorts the items, and keeps those of the page.
    pub(super) fn select(&mut self) -> RestResult<()> {
        if let Some(path) = self.req.query_text("sort") {
            let number = |it: &Value| field(it, path).as_f64().unwrap_or_default();
            self.items.sort_by(|a, b| {
                number(a)
                    .total_cmp(&number(b))
                    .then_with(|| field(a, path).as_str().cmp(&field(b, path).as_str()))
            });
        }
        if self.req.query_text("sort_reverse") == Some("true") {
            self.items.reverse();
        }
        let Some(page) = self.req.query_text("page") else { return Ok(()) };
        let size = self.req.query_text("page_size").map_or(Ok(PAGE_SIZE_DEFAULT), str::parse);
        let (Ok(page @ 1..), Ok(size @ 1..=PAGE_SIZE_MAX)) = (page.parse::<usize>(), size) else {
            return Err(RestError::bad_request("page starts at 1, and page_size is 1 to 500"));
        };
        let count = self.items.len();
        let pages = self.items.len().div_ceil(size);
        if page > pages.max(1) {
            return Err(RestError::bad_request("page_out_of_range"));
        }
        self.items = self.items.drain((page - 1) * size..count.min(page * size)).collect();
        self.page = Some(json!({
            "page": page, "page_size": size, "page_count": pages, "total_count": self.total, "filtered_count": count,
            "item_count": self.items.len(),
        }));
        Ok(())
    }

    pub(super) fn finish(mut self) -> Json<Value> {
        if let Some(columns) = self.req.query_text("columns") {
            for item in &mut self.items {
                let all = std::mem::replace(item, json!({}));
                for path in columns.split(',').filter(|path| !field(&all, path).is_null()) {
                    *path.split('.').fold(&mut *item, |value, name| &mut value[name]) =
                        field(&all, path).clone();
                }
            }
        }
        let Some(mut page) = self.page else { return Json(self.items.into()) };
        page["items"] = self.items.into();
        Json(page)
    }
}

/// The items whose names match.
fn matching(mut items: Vec<Value>, pattern: &str) -> Result<Vec<Value>, NamePatternError> {
    let budget = CpuBudget::start();
    let pattern = NamePattern::new(pattern, Classes::Ascii)?;
    items.retain(|it| {
        budget.allows_more() && pattern.is_match(it["name"].as_str().unwrap_or_default()) == Some(true)
    });
    if budget.is_spent() { Err(NamePatternError::TooSlow) } else { Ok(items) }
}

pub(super) async fn list(rest: &Rest, req: &Request, items: Vec<Value>) -> Answer {
    let mut listing = Listing::filtered(rest, req, items).await?;
    listing.select().map(|()| listing.finish())
}
