//! Declarations of query parameters. A handler and the OpenAPI document use the same declaration.

/// An optional query parameter.
#[derive(Clone, Copy)]
pub struct Query {
    /// The parameter's name.
    pub name: &'static str,
    /// The type of its value.
    pub kind: QueryKind,
    /// Its description in the OpenAPI document.
    pub description: &'static str,
}

/// The type of a query parameter.
#[derive(Clone, Copy)]
pub enum QueryKind {
    /// `true` or `false`.
    Flag {
        /// The value if the parameter is absent.
        default: bool,
    },
    /// A whole number.
    Integer,
    /// Any text.
    Text,
    /// One of these texts.
    OneOf(&'static [&'static str]),
}

impl Query {
    /// Declares a query parameter.
    pub const fn new(name: &'static str, kind: QueryKind, description: &'static str) -> Self {
        Self { name, kind, description }
    }

    /// Declares a boolean query parameter that is false by default.
    pub const fn flag(name: &'static str, description: &'static str) -> Self {
        Self::new(name, QueryKind::Flag { default: false }, description)
    }
}
