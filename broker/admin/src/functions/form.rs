//! Multipart forms with text fields and at most one file.

use super::contents::{self, Contents, Writer};
use crate::request::{BODY_TIMEOUT, Request};
use crate::response::{RestError, RestResult};
use crate::state::Rest;
use axum::body::HttpBody as _;
use axum::http::StatusCode;
use bytes::Bytes;
use geminga_common::error::Code;
use geminga_common::names::{NamespaceName, percent_encode};
use geminga_common::rng::Rng;
use multer::{Constraints, Field, Multipart, SizeLimit};
use std::collections::BTreeMap;

const FORM_BYTES_MAX: u64 = 1 << 30;
const TEXT_BYTES_MAX: u64 = 1 << 20;

/// The text fields of a form.
pub(crate) type Fields = BTreeMap<String, String>;

pub(crate) struct Form {
    pub(crate) fields: Fields,
    /// The caller must add it to a package, or discard it.
    pub(crate) file: Option<Contents>,
}

fn too_large() -> RestError {
    let code = Code::BAD_REQUEST;
    let reason = format!("{code}: the form exceeds the limit of 1 GiB, or of 1 MiB for a text field");
    RestError::new(StatusCode::PAYLOAD_TOO_LARGE, reason)
}

fn invalid(error: multer::Error) -> RestError {
    match error {
        multer::Error::FieldSizeExceeded { .. } | multer::Error::StreamSizeExceeded { .. } => too_large(),
        error => RestError::invalid(format_args!("invalid multipart form: {error}")),
    }
}

/// The timeout applies to each step, so a slow upload goes on while it makes progress.
async fn step<T>(step: impl Future<Output = multer::Result<T>>) -> RestResult<T> {
    let stalled = |_| {
        let reason = format!("the upload has made no progress for {} s", BODY_TIMEOUT.as_secs());
        RestError::new(StatusCode::REQUEST_TIMEOUT, reason)
    };
    tokio::time::timeout(BODY_TIMEOUT, step).await.map_err(stalled)?.map_err(invalid)
}

async fn store(
    rest: &Rest,
    namespace: &NamespaceName,
    id: &str,
    mut field: Field<'_>,
) -> RestResult<Contents> {
    let mut writer = Writer::create(rest, namespace, id).await?;
    while let Some(chunk) = step(field.chunk()).await? {
        writer.write(&chunk).await?;
    }
    writer.finish().await
}

impl Form {
    /// Reads the body of a streamed route. It may have the fields `texts`, and `file`, which is stored in `namespace`.
    pub(crate) async fn read(
        rest: &Rest,
        req: &Request,
        namespace: &NamespaceName,
        file: &str,
        texts: &[&str],
    ) -> RestResult<Self> {
        let body = req.stream.lock().take().unwrap_or_default();
        if body.size_hint().lower() > FORM_BYTES_MAX {
            return Err(too_large());
        }
        let limits = SizeLimit::new().whole_stream(FORM_BYTES_MAX).per_field(TEXT_BYTES_MAX);
        let constraints = Constraints::new()
            .allowed_fields([texts, &[file]].concat())
            .size_limit(limits.for_field(file, FORM_BYTES_MAX));
        let boundary = multer::parse_boundary(req.content_type()).map_err(invalid)?;
        let mut parts = Multipart::with_constraints(body.into_data_stream(), boundary, constraints);
        let id = Writer::new_id(rest);
        let mut has_file = false;
        let read = async {
            let mut form = Self { fields: Fields::new(), file: None };
            while let Some(field) = step(parts.next_field()).await? {
                let name = field.name().unwrap_or_default().to_owned();
                if form.fields.contains_key(&name) || (name == file && has_file) {
                    return Err(RestError::invalid(format_args!("the form has the field {name} twice")));
                } else if name == file {
                    has_file = true;
                    form.file = Some(store(rest, namespace, &id, field).await?);
                } else {
                    form.fields.insert(name, step(field.text()).await?);
                }
            }
            Ok(form)
        };
        let form = read.await;
        if form.is_err() && has_file {
            contents::discard(rest, namespace, &id).await;
        }
        form
    }
}

/// The content type and the body of a form. All fields but `url` are JSON.
pub(crate) fn encode(fields: &Fields) -> (String, Bytes) {
    let boundary = format!("{:016x}", Rng::from_system().next_u64());
    let mut body = String::new();
    for (name, value) in fields {
        let kind = if name == "url" { "text/plain" } else { "application/json" };
        body += &format!(
            "--{boundary}\r\nContent-Disposition: form-data; name=\"{}\"\r\n\
             Content-Type: {kind}; charset=UTF-8\r\n\r\n{value}\r\n",
            percent_encode(name)
        );
    }
    body += &format!("--{boundary}--\r\n");
    (format!("multipart/form-data; boundary={boundary}"), body.into())
}
