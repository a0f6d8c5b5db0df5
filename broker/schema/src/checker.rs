//! Parses and compares definitions in the tenant pool, within the budget of one request.

use crate::avro::Budget;
use crate::compatibility::{Incompatibility, Mismatch, Rule};
use crate::definition::{Definition, Failure};
use crate::error::{DATA_BYTES_MAX, SchemaError};
use crate::types::{SchemaData, SchemaType, StoredSchema};
use geminga_common::tenant_pool::Turn;
use parking_lot::Mutex;
use std::sync::Arc;

/// The most bytes of stored definitions that one request compares a schema with.
const COMPARED_BYTES_MAX: usize = 32 << 20;

/// Compares one submitted schema with stored versions.
pub(crate) struct Checker {
    turn: Turn,
    shared: Arc<Shared>,
    compared_bytes: usize,
}

struct Shared {
    definition: Definition,
    budget: Mutex<Budget>,
}

impl Checker {
    /// Validates the schema.
    pub(crate) async fn new(turn: Turn, schema: &SchemaData) -> Result<Self, SchemaError> {
        if schema.data.len() > DATA_BYTES_MAX {
            return Err(SchemaError::TooLarge(schema.data.len()));
        }
        if schema.schema_type.name().is_none() {
            return Err(SchemaError::UnknownType(schema.schema_type.0));
        }
        let schema = schema.clone();
        let parse = move || match Definition::parse_new(&schema) {
            Ok(definition) => Ok(Arc::new(Shared { definition, budget: Mutex::default() })),
            Err(reason) => Err(SchemaError::Invalid(schema.schema_type, reason)),
        };
        Ok(Self { shared: turn.run(parse).await??, turn, compared_bytes: 0 })
    }

    /// Whether a definition with different bytes can be equivalent to the submitted one.
    pub(crate) fn has_equivalents(&self) -> bool {
        self.shared.definition.has_equivalents()
    }

    /// Whether the submitted schema differs from a stored one at most in formatting, documentation and aliases.
    pub(crate) async fn is_equivalent(&self, stored: SchemaData) -> Result<bool, SchemaError> {
        let shared = self.shared.clone();
        let compare = move || Definition::parse(&stored).is_ok_and(|it| shared.definition.is_equivalent(&it));
        Ok(self.turn.run(compare).await?)
    }

    /// Checks the submitted schema against a stored version of the same type.
    pub(crate) async fn check(&mut self, stored: StoredSchema, rule: Rule) -> Result<(), SchemaError> {
        self.compared_bytes += stored.schema.data.len();
        if self.compared_bytes > COMPARED_BYTES_MAX {
            return Err(SchemaError::TooComplex);
        }
        let shared = self.shared.clone();
        let StoredSchema { version, schema } = stored;
        let check = move || match Definition::parse(&schema) {
            Ok(stored) => shared.definition.check(&stored, rule, &mut shared.budget.lock()),
            // As in Pulsar, any JSON schema may replace one in an unknown format.
            Err(_) if schema.schema_type == SchemaType::JSON || schema.schema_type.is_primitive() => Ok(()),
            Err(reason) => Err(Mismatch::StoredInvalid(reason).into()),
        };
        self.turn.run(check).await?.map_err(|failure| match failure {
            Failure::Mismatch(mismatch) => Incompatibility::Version(version, mismatch).into(),
            Failure::TooComplex => SchemaError::TooComplex,
        })
    }
}
