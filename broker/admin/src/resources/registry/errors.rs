//! Confluent's error codes. The first three digits of each are its HTTP status.

use crate::response::RestError;
use axum::http::StatusCode;
use geminga_broker_catalog::NamespaceError;
use geminga_broker_schema::subjects::SubjectError;

pub(super) const NO_LEVEL: u32 = 40408;
pub(super) const NO_MODE: u32 = 40409;
pub(super) const INVALID_SCHEMA: u32 = 42201;
pub(super) const INVALID_VERSION: u32 = 42202;
pub(super) const INVALID_LEVEL: u32 = 42203;
pub(super) const INVALID_MODE: u32 = 42204;
pub(super) const INVALID_SUBJECT: u32 = 42208;

pub(super) fn coded(code: u32, message: impl ToString) -> RestError {
    let status = if code < 1000 { code } else { code / 100 };
    let status = StatusCode::from_u16(status as u16).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    RestError { registry_code: Some(code), ..RestError::new(status, message.to_string()) }
}

impl From<SubjectError> for RestError {
    fn from(error: SubjectError) -> Self {
        let code = match error {
            SubjectError::SubjectNotFound(_) => 40401,
            SubjectError::VersionNotFound(_) => 40402,
            SubjectError::SchemaNotFound => 40403,
            SubjectError::SoftDeleted(false) => 40404,
            SubjectError::NotSoftDeleted(false) => 40405,
            SubjectError::SoftDeleted(true) => 40406,
            SubjectError::NotSoftDeleted(true) => 40407,
            SubjectError::Incompatible(_) => 409,
            SubjectError::Invalid(_) => INVALID_SCHEMA,
            SubjectError::NotPermitted(_) | SubjectError::Namespace(NamespaceError::TenantLimit(_)) => 42205,
            SubjectError::Referenced(_) => 42206,
            SubjectError::Interrupted => 50002,
            SubjectError::Namespace(error) => return error.into(),
        };
        coded(code, error)
    }
}
