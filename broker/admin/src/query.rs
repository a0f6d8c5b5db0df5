//! Declarations of query parameters. A handler and the OpenAPI document use the same declaration.

/// An optional query parameter.
#[derive(Clone, Copy)]
pub(crate) struct Query {
    pub(crate) name: &'static str,
    pub(crate) kind: QueryKind,
    pub(crate) description: &'static str,
}

/// The type of a query parameter.
#[derive(Clone, Copy)]
pub(crate) enum QueryKind {
    Flag { default: bool },
    Integer,
    Text,
    OneOf(&'static [&'static str]),
}

impl Query {
    pub(crate) const fn new(name: &'static str, kind: QueryKind, description: &'static str) -> Self {
        Self { name, kind, description }
    }

    /// Declares a boolean query parameter that is false by default.
    pub(crate) const fn flag(name: &'static str, description: &'static str) -> Self {
        Self::new(name, QueryKind::Flag { default: false }, description)
    }
}
