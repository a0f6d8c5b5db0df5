//! One row of the route table, and the builder that resource files use.

use crate::extract::Extract;
use crate::path_pattern::Pattern;
use crate::query::Query;
use crate::request::Request;
use crate::response::{HttpResponse, Reply, ResponseSpec, RestError, RestResult, SchemaFn};
use crate::state::Rest;
use axum::http::Method;
use futures::future::BoxFuture;
use geminga_broker_auth::Permission;
use schemars::{JsonSchema, SchemaGenerator};

pub(crate) const GET: Option<Method> = Some(Method::GET);
pub(crate) const PUT: Option<Method> = Some(Method::PUT);
pub(crate) const POST: Option<Method> = Some(Method::POST);
pub(crate) const DELETE: Option<Method> = Some(Method::DELETE);
/// As a route's method, matches every HTTP method that no earlier route of the path matches.
pub(crate) const ANY: Option<Method> = None;

pub(crate) type ResponseFuture<'a> = BoxFuture<'a, RestResult<HttpResponse>>;

/// A handler together with the extraction of its argument.
pub(crate) trait Handler: Send + Sync {
    fn handle<'a>(&'a self, rest: &'a Rest, req: &'a Request) -> ResponseFuture<'a>;
}

/// A method and path, the permission that they require, and their handler.
pub(crate) struct Route {
    /// The HTTP method that this route serves. `None` matches every method.
    pub(crate) method: Option<Method>,
    pub(crate) pattern: Pattern,
    pub(crate) permission: Permission,
    pub(crate) handler: Box<dyn Handler>,
    pub(crate) schema: RouteSchema,
    /// Running the request twice has the same effect as running it once.
    pub(crate) is_idempotent: bool,
    /// The handler reads the body itself, without the usual limits.
    pub(crate) streams_body: bool,
    /// A request for another broker is forwarded, even where other routes redirect it.
    pub(crate) is_forwarded: bool,
    /// Its changes are administration, which the audit log records, and not data.
    pub(crate) is_audited: bool,
}

/// The OpenAPI description of a route.
#[derive(Default)]
pub(crate) struct RouteSchema {
    /// The route's one-line summary. `None` leaves the route out of the OpenAPI document.
    pub(crate) summary: Option<String>,
    pub(crate) query: Vec<Query>,
    pub(crate) body: Option<RequestBody>,
    /// The successful responses. Empty for a route that always fails.
    pub(crate) responses: Vec<ResponseSpec>,
}

/// The OpenAPI description of a JSON request body.
pub(crate) struct RequestBody {
    pub(crate) schema: SchemaFn,
    pub(crate) required: bool,
}

/// An `async fn(&Rest, &Request, &A) -> RestResult<impl Reply>`. Its implementation is compiled once for each
/// handler, so it only erases the handler's type.
pub(crate) trait HandlerFn<'a, A: 'static>: Send + Sync + 'static {
    fn run(&self, rest: &'a Rest, req: &'a Request, target: &'a A) -> ResponseFuture<'a>;

    fn responses(&self) -> Vec<ResponseSpec>;
}

impl<'a, A: 'static, R: Reply, F, Fut> HandlerFn<'a, A> for F
where
    F: Fn(&'a Rest, &'a Request, &'a A) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = RestResult<R>> + Send + 'a,
{
    fn run(&self, rest: &'a Rest, req: &'a Request, target: &'a A) -> ResponseFuture<'a> {
        respond(Box::pin(self(rest, req, target)))
    }

    fn responses(&self) -> Vec<ResponseSpec> {
        R::responses()
    }
}

fn respond<R: Reply>(reply: BoxFuture<'_, RestResult<R>>) -> ResponseFuture<'_> {
    Box::pin(async move { reply.await.and_then(R::into_response) })
}

/// The handler of a route that always fails.
struct Refusal(RestError);

impl<'a, A: 'static> HandlerFn<'a, A> for Refusal {
    fn run(&self, _: &'a Rest, _: &'a Request, _: &'a A) -> ResponseFuture<'a> {
        Box::pin(std::future::ready(Err(self.0.clone())))
    }

    fn responses(&self) -> Vec<ResponseSpec> {
        Vec::new()
    }
}

impl<A: Extract> Handler for Box<dyn for<'a> HandlerFn<'a, A>> {
    fn handle<'a>(&'a self, rest: &'a Rest, req: &'a Request) -> ResponseFuture<'a> {
        Box::pin(async move {
            let target = A::extract(rest, req).await?;
            (**self).run(rest, req, &target).await
        })
    }
}

impl Route {
    /// A route that parses the handler's argument `A` from the request and calls `handler`. The handler's result
    /// type supplies the OpenAPI response schema.
    pub(crate) fn new<A: Extract>(
        method: Option<Method>,
        pattern: impl AsRef<str>,
        permission: Permission,
        handler: impl for<'a> HandlerFn<'a, A>,
    ) -> Self {
        Self::erased::<A>(Box::new(handler), method, pattern.as_ref(), permission)
    }

    fn erased<A: Extract>(
        handler: Box<dyn for<'a> HandlerFn<'a, A>>,
        method: Option<Method>,
        pattern: &str,
        permission: Permission,
    ) -> Self {
        let schema = RouteSchema { responses: (*handler).responses(), ..RouteSchema::default() };
        let pattern = Pattern::parse(pattern);
        let handler = Box::new(handler);
        Self {
            method,
            pattern,
            permission,
            handler,
            schema,
            is_idempotent: true,
            streams_body: false,
            is_forwarded: false,
            is_audited: true,
        }
    }

    /// A route that always fails: with the error of extracting `A` if there is one, otherwise with `error`.
    pub(crate) fn refuse<A: Extract>(
        method: Option<Method>,
        pattern: impl AsRef<str>,
        permission: Permission,
        error: RestError,
    ) -> Self {
        Self::erased::<A>(Box::new(Refusal(error)), method, pattern.as_ref(), permission)
    }

    /// A route that answers 405 to every method that earlier routes of the path do not serve. An error from
    /// parsing `A` out of the request takes precedence.
    pub(crate) fn other_methods<A: Extract>(pattern: impl AsRef<str>, permission: Permission) -> Self {
        Self::refuse::<A>(ANY, pattern, permission, RestError::wrong_method())
    }

    /// A route that answers 501 Not Implemented. An error from parsing `A` out of the request takes
    /// precedence.
    pub(crate) fn unsupported<A: Extract>(
        method: Option<Method>,
        pattern: impl AsRef<str>,
        permission: Permission,
        feature: &str,
    ) -> Self {
        Self::refuse::<A>(method, pattern, permission, RestError::not_implemented(feature))
    }

    /// Marks a route whose request must not be repeated if it may have had its effect.
    pub(crate) fn not_idempotent(self) -> Self {
        Self { is_idempotent: false, ..self }
    }

    /// Marks a route whose clients expect no redirect.
    pub(crate) fn forwarded(self) -> Self {
        Self { is_forwarded: true, ..self }
    }

    /// Marks a route that publishes, or writes other data as often.
    pub(crate) fn unaudited(self) -> Self {
        Self { is_audited: false, ..self }
    }

    /// Leaves the body to the handler. Such a request is neither repeated nor forwarded.
    pub(crate) fn streamed(self) -> Self {
        Self { streams_body: true, ..self.not_idempotent() }
    }

    /// Lists the route in the OpenAPI document.
    pub(crate) fn doc(mut self, summary: impl Into<String>) -> Self {
        self.schema.summary = Some(summary.into());
        self
    }

    /// Declares query parameters that the handler reads.
    pub(crate) fn query(mut self, parameters: &[Query]) -> Self {
        self.schema.query.extend(parameters);
        self
    }

    /// Declares a required request body.
    pub(crate) fn body<T: JsonSchema>(self) -> Self {
        self.body_schema(SchemaGenerator::subschema_for::<T>, true)
    }

    /// Declares a request body that may be left out.
    pub(crate) fn optional_body<T: JsonSchema>(self) -> Self {
        self.body_schema(SchemaGenerator::subschema_for::<T>, false)
    }

    pub(crate) fn body_schema(mut self, schema: SchemaFn, required: bool) -> Self {
        self.schema.body = Some(RequestBody { schema, required });
        self
    }

    /// Overrides the OpenAPI response schema, for a handler that returns different JSON types on different
    /// routes.
    pub(crate) fn response_schema(mut self, schema: SchemaFn) -> Self {
        for content in self.schema.responses.iter_mut().filter_map(|response| response.content.as_mut()) {
            content.1 = schema;
        }
        self
    }

    /// Whether the route can succeed, unlike routes that exist only to return an error such as 405 or 501.
    pub(crate) fn is_served(&self) -> bool {
        !self.schema.responses.is_empty()
    }
}
