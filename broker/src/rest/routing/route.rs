//! One row of the route table, and the builder that resource files use.

use super::pattern::Pattern;
use super::permission::Permission;
use crate::rest::Rest;
use crate::rest::extract::Extract;
use crate::rest::request::Request;
use crate::rest::response::{Answer, HttpResponse, Refused, Reply, ResponseSpec, RestError};
use axum::http::Method;
use futures::future::BoxFuture;
use schemars::{JsonSchema, Schema, SchemaGenerator};

pub(in crate::rest) const GET: Option<Method> = Some(Method::GET);
pub(in crate::rest) const PUT: Option<Method> = Some(Method::PUT);
pub(in crate::rest) const POST: Option<Method> = Some(Method::POST);
pub(in crate::rest) const DELETE: Option<Method> = Some(Method::DELETE);
/// Every method that no earlier route matches.
pub(in crate::rest) const ANY: Option<Method> = None;

/// Generates the JSON schema of a body.
pub(in crate::rest) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

type Handler =
    Box<dyn for<'a> Fn(&'a Rest, &'a Request) -> BoxFuture<'a, Answer<HttpResponse>> + Send + Sync>;

/// A method and path, the permission that they require, and their handler.
pub(in crate::rest) struct Route {
    /// `None` matches every method.
    pub(in crate::rest) method: Option<Method>,
    pub(in crate::rest) pattern: Pattern,
    pub(in crate::rest) permission: Permission,
    pub(in crate::rest) handler: Handler,
    pub(in crate::rest) schema: RouteSchema,
}

/// The OpenAPI description of a route.
#[derive(Default)]
pub(in crate::rest) struct RouteSchema {
    /// `None` leaves the route out of the document.
    pub(in crate::rest) summary: Option<String>,
    pub(in crate::rest) query: Vec<Query>,
    pub(in crate::rest) body: Option<RequestBody>,
    /// The successful responses. Empty for a route that always fails.
    pub(in crate::rest) responses: Vec<ResponseSpec>,
}

/// A JSON request body.
pub(in crate::rest) struct RequestBody {
    pub(in crate::rest) schema: SchemaFn,
    pub(in crate::rest) required: bool,
}

/// An optional query parameter.
#[derive(Clone, Copy)]
pub(in crate::rest) struct Query {
    pub(in crate::rest) name: &'static str,
    pub(in crate::rest) kind: QueryKind,
    pub(in crate::rest) description: &'static str,
}

/// The type of a query parameter.
#[derive(Clone, Copy)]
pub(in crate::rest) enum QueryKind {
    Flag { default: bool },
    Integer,
    Text,
    OneOf(&'static [&'static str]),
}

impl Query {
    pub(in crate::rest) const fn new(name: &'static str, kind: QueryKind, description: &'static str) -> Self {
        Self { name, kind, description }
    }

    /// A boolean that is false by default.
    pub(in crate::rest) const fn flag(name: &'static str, description: &'static str) -> Self {
        Self::new(name, QueryKind::Flag { default: false }, description)
    }
}

/// An `async fn(&Rest, &Request, &A) -> Answer<R>`. The trait names the future, which borrows the arguments.
pub(in crate::rest) trait HandlerFn<'a, A: 'static, R>: Copy + Send + Sync + 'static {
    type Future: Future<Output = Answer<R>> + Send + 'a;

    fn run(self, rest: &'a Rest, req: &'a Request, target: &'a A) -> Self::Future;
}

impl<'a, A: 'static, R, F, Fut> HandlerFn<'a, A, R> for F
where
    F: Fn(&'a Rest, &'a Request, &'a A) -> Fut + Copy + Send + Sync + 'static,
    Fut: Future<Output = Answer<R>> + Send + 'a,
{
    type Future = Fut;

    fn run(self, rest: &'a Rest, req: &'a Request, target: &'a A) -> Fut {
        self(rest, req, target)
    }
}

impl Route {
    /// A route that extracts `A` from the request and calls `handler`. `R` gives the response schema.
    pub(in crate::rest) fn new<A: Extract, R: Reply>(
        method: Option<Method>,
        pattern: impl AsRef<str>,
        permission: Permission,
        handler: impl for<'a> HandlerFn<'a, A, R>,
    ) -> Self {
        let handler: Handler = Box::new(move |rest, req| {
            Box::pin(async move {
                let target = A::extract(rest, req).await?;
                let reply = handler.run(rest, req, &target).await?;
                reply.into_response()
            })
        });
        let schema = RouteSchema { responses: R::responses(), ..RouteSchema::default() };
        Self { method, pattern: Pattern::parse(pattern.as_ref()), permission, handler, schema }
    }

    /// A route that always fails: with the error of extracting `A` if there is one, otherwise with `error`.
    pub(in crate::rest) fn refuse<A: Extract>(
        method: Option<Method>,
        pattern: impl AsRef<str>,
        permission: Permission,
        error: RestError,
    ) -> Self {
        let handler: Handler = Box::new(move |rest, req| {
            let error = error.clone();
            Box::pin(async move { A::extract(rest, req).await.and(Err(error)) })
        });
        let schema = RouteSchema { responses: Refused::responses(), ..RouteSchema::default() };
        Self { method, pattern: Pattern::parse(pattern.as_ref()), permission, handler, schema }
    }

    /// Answers 405 to the remaining methods of a path, after extracting `A`.
    pub(in crate::rest) fn other_methods<A: Extract>(
        pattern: impl AsRef<str>,
        permission: Permission,
    ) -> Self {
        Self::refuse::<A>(ANY, pattern, permission, RestError::wrong_method())
    }

    /// Answers 501, after extracting `A`.
    pub(in crate::rest) fn unsupported<A: Extract>(
        method: Option<Method>,
        pattern: impl AsRef<str>,
        permission: Permission,
        feature: &str,
    ) -> Self {
        Self::refuse::<A>(method, pattern, permission, RestError::not_implemented(feature))
    }

    /// Lists the route in the OpenAPI document.
    pub(in crate::rest) fn doc(mut self, summary: impl Into<String>) -> Self {
        self.schema.summary = Some(summary.into());
        self
    }

    /// Declares query parameters that the handler reads.
    pub(in crate::rest) fn query(mut self, parameters: &[Query]) -> Self {
        self.schema.query.extend(parameters);
        self
    }

    /// Declares a required request body.
    pub(in crate::rest) fn body<T: JsonSchema>(self) -> Self {
        self.body_schema(SchemaGenerator::subschema_for::<T>, true)
    }

    /// Declares a request body that may be left out.
    pub(in crate::rest) fn optional_body<T: JsonSchema>(self) -> Self {
        self.body_schema(SchemaGenerator::subschema_for::<T>, false)
    }

    pub(in crate::rest) fn body_schema(mut self, schema: SchemaFn, required: bool) -> Self {
        self.schema.body = Some(RequestBody { schema, required });
        self
    }

    /// Sets the response schema of a handler that serves several types.
    pub(in crate::rest) fn response_schema(mut self, schema: SchemaFn) -> Self {
        for content in self.schema.responses.iter_mut().filter_map(|response| response.content.as_mut()) {
            content.1 = schema;
        }
        self
    }

    /// Whether the route can succeed.
    pub(in crate::rest) fn is_served(&self) -> bool {
        !self.schema.responses.is_empty()
    }
}
