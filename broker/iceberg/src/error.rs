//! Why work on a table has failed.

use geminga_broker_catalog::NamespaceError;
use geminga_broker_rules::TopicError;
use geminga_broker_schema::SchemaError;
use geminga_common::error::{Code, Coded};
use geminga_common::low_priority::Stopped;
use geminga_offload::blob::BlobError;

pub(crate) type Result<T, E = TableError> = std::result::Result<T, E>;

/// Why work on a table has failed. Its text starts with its code.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TableError {
    /// The program cannot be used, for this reason.
    #[error(
        "{}: {_0}. In Geminga's source directory, run `cargo install --locked --path broker/tables`, or set tables.program",
        self.code()
    )]
    Program(String),
    /// The broker has no object store.
    #[error("{}: tables need an object store. Set offload.url, for example to file:///var/lib/geminga-objects", self.code())]
    NoStore,
    /// The object store has failed.
    #[error("{}: {_0}", self.code())]
    Store(#[from] BlobError),
    /// The external catalog has failed.
    #[error("{}: the external catalog {_0}", self.code())]
    Catalog(String),
    /// The text of another broker's error.
    #[error("{0}")]
    Remote(String),
    /// Any other failure.
    #[error("{}: {_0}", self.code())]
    Failed(String),
}

impl Coded for TableError {
    fn code(&self) -> Code {
        match self {
            Self::Program(_) => Code::TABLES_PROGRAM_MISSING,
            Self::NoStore => Code::OBJECT_STORE_NOT_CONFIGURED,
            Self::Store(error) => error.code(),
            Self::Catalog(_) => Code::TABLE_CATALOG_FAILED,
            Self::Remote(_) | Self::Failed(_) => Code::TABLE_FAILED,
        }
    }
}

pub(crate) fn failed(reason: impl ToString) -> TableError {
    TableError::Failed(reason.to_string())
}

pub(crate) fn dropped() -> TableError {
    failed("the table was dropped")
}

impl From<NamespaceError> for TableError {
    fn from(error: NamespaceError) -> Self {
        failed(format!("cannot use the table's record: {error}"))
    }
}

impl From<TopicError> for TableError {
    fn from(error: TopicError) -> Self {
        failed(format!("cannot use the topic: {error}"))
    }
}

impl From<SchemaError> for TableError {
    fn from(error: SchemaError) -> Self {
        failed(format!("cannot read a schema: {error}"))
    }
}

impl From<Stopped> for TableError {
    fn from(error: Stopped) -> Self {
        failed(error)
    }
}
