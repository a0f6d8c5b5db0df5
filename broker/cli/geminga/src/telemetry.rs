//! Exports a server's spans to an OpenTelemetry collector, over OTLP/HTTP.
//!
//! Finished spans wait in the SDK's bounded queue, and its own thread sends them. When the collector is slow or
//! unreachable, spans are dropped and no request waits.

use crate::log_format::LogFormat;
use crate::{failure, process};
use geminga_common::error::Code;
use geminga_common::tls::{Connector, KeyPairFiles, system_ca_file};
use geminga_common::trace;
use opentelemetry::KeyValue;
use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry::trace::{TraceContextExt as _, TracerProvider as _};
use opentelemetry_otlp::{Protocol, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use reqwest::Url;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::Layer as _;

/// How long a stopping server waits for its last spans to be sent.
const FLUSH_DEADLINE: Duration = Duration::from_secs(2);
/// The default timeout of one export, as in the OpenTelemetry specification.
const EXPORT_TIMEOUT_MS: u32 = 10_000;
const TRACES_PATH: &str = "/v1/traces";

/// Returns an environment variable, unless it is unset or empty.
type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Distinguishes a server from the others of its role.
pub(crate) enum Instance<'a> {
    /// A bookie's id.
    Id(&'a str),
    /// A broker's advertised host, which may be empty, and its Pulsar port, which may be 0.
    Address(&'a str, u16),
}

impl Instance<'_> {
    fn name(&self, machine: &str) -> String {
        match *self {
            Self::Id(id) => id.to_owned(),
            Self::Address(_, 0) => format!("{machine}-{}", std::process::id()),
            Self::Address("", port) => format!("{machine}:{port}"),
            Self::Address(host, port) => format!("{host}:{port}"),
        }
    }
}

/// A server's settings for its log and its traces.
pub(crate) struct Settings<'a> {
    pub(crate) role: &'static str,
    pub(crate) cluster: &'a str,
    pub(crate) instance: Instance<'a>,
    pub(crate) log: &'a str,
    pub(crate) log_format: LogFormat,
    pub(crate) otlp_endpoint: &'a str,
}

/// Sends the remaining spans when it is dropped.
#[must_use = "the export stops when this is dropped"]
pub(crate) struct Telemetry(Option<SdkTracerProvider>);

impl Drop for Telemetry {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.0.take().map(|provider| provider.shutdown_with_timeout(FLUSH_DEADLINE))
        {
            tracing::warn!(%error, "cannot export the last spans");
        }
    }
}

/// Starts the log, and the export of spans if an endpoint is set. Call it outside an async runtime.
pub(crate) fn start(settings: &Settings<'_>) -> anyhow::Result<Telemetry> {
    check(settings)?;
    let env = &variable;
    let url = traces_url(settings.otlp_endpoint, env);
    let export = url.and_then(|url| url.map(|url| Ok((provider(settings, &url, env)?, url))).transpose());
    let (provider, url) = match export {
        Ok(Some(export)) => export,
        // The standard variables are often set for all programs of a host, so they never prevent a start.
        off => {
            process::start_log(settings.log, settings.log_format)?;
            if let Err(reason) = off {
                tracing::warn!(code = %Code::CONFIG_INVALID, "{reason}; traces are not exported");
            }
            return Ok(Telemetry(None));
        }
    };
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("geminga"));
    let layer =
        layer.with_location(false).with_threads(false).with_target(false).with_tracked_inactivity(false);
    process::start_log_with_spans(settings.log, settings.log_format, Some(layer.boxed()))?;
    trace::enable(set_remote_parent);
    tracing::info!(endpoint = %url, "exporting traces");
    warn_of_ignored_values(env);
    Ok(Telemetry(Some(provider)))
}

/// Refuses the settings that would prevent a start.
pub(crate) fn check(settings: &Settings<'_>) -> anyhow::Result<()> {
    if let Err(reason) = traces_url(settings.otlp_endpoint, &variable)
        && !settings.otlp_endpoint.is_empty()
    {
        return Err(failure::coded(Code::CONFIG_INVALID, format_args!("[{}] {reason}", settings.role)));
    }
    process::log_filter(settings.log).map(drop)
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// The specification replaces an invalid value with the default, and asks for a warning.
fn warn_of_ignored_values(env: Environment<'_>) {
    let check = |name, expected, is_valid: fn(&str) -> bool| {
        if let Some(value) = signal_variable(env, name).filter(|value| !is_valid(&value.to_lowercase())) {
            tracing::warn!(code = %Code::CONFIG_INVALID, "ignoring the OTLP {name} `{value}`; use {expected}");
        }
    };
    check("COMPRESSION", "gzip or none", |value| matches!(value, "gzip" | "none"));
    check("TIMEOUT", "a number of milliseconds", |value| value.parse::<u32>().is_ok());
}

/// The URL that takes the spans; `None` if tracing is off. The key takes precedence over the variables.
fn traces_url(key: &str, env: Environment<'_>) -> Result<Option<Url>, String> {
    let is = |name, value: &str| env(name).is_some_and(|set| set.eq_ignore_ascii_case(value));
    if is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none") {
        return Ok(None);
    }
    if !key.is_empty() {
        return parse_url("otlp_endpoint", key, TRACES_PATH).map(Some);
    }
    let variables =
        [("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", ""), ("OTEL_EXPORTER_OTLP_ENDPOINT", TRACES_PATH)];
    let Some(url) = variables.iter().find_map(|(name, path)| Some(parse_url(name, &env(name)?, path))) else {
        return Ok(None);
    };
    let has_otlp = |list: &str| list.split(',').any(|name| name.trim().eq_ignore_ascii_case("otlp"));
    if let Some(list) = env("OTEL_TRACES_EXPORTER").filter(|list| !has_otlp(list)) {
        return Err(format!("OTEL_TRACES_EXPORTER is `{list}`, but only otlp is supported"));
    }
    match signal_variable(env, "PROTOCOL") {
        Some(protocol) if !protocol.eq_ignore_ascii_case("http/protobuf") => {
            Err(format!("the OTLP protocol is `{protocol}`, but only http/protobuf is supported"))
        }
        _ => url.map(Some),
    }
}

/// Parses an endpoint and appends `path`. The error does not quote the text, which may hold a password.
fn parse_url(setting: &str, text: &str, path: &str) -> Result<Url, String> {
    let is_valid = |url: &Url| {
        let has_credentials = !url.username().is_empty() || url.password().is_some();
        let has_suffix = url.query().is_some() || url.fragment().is_some();
        matches!(url.scheme(), "http" | "https") && !has_credentials && !has_suffix
    };
    let mut url = Url::parse(text).ok().filter(is_valid).ok_or_else(|| {
        format!(
            "{setting} must be a URL such as http://collector:4318, without credentials or a query. Pass \
             credentials in OTEL_EXPORTER_OTLP_HEADERS"
        )
    })?;
    if !path.is_empty() && !url.path().ends_with(path) {
        url.set_path(&format!("{}{path}", url.path().trim_end_matches('/')));
    }
    Ok(url)
}

/// Reads an exporter variable in its form for traces, or else in its form for all signals.
fn signal_variable(env: Environment<'_>, name: &str) -> Option<String> {
    env(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}")).or_else(|| env(&format!("OTEL_EXPORTER_OTLP_{name}")))
}

/// The collector's CA and the client certificate; `None` if the variables name neither.
fn connector(env: Environment<'_>) -> Result<Option<Connector>, String> {
    let [ca, cert, key] = ["CERTIFICATE", "CLIENT_CERTIFICATE", "CLIENT_KEY"]
        .map(|name| signal_variable(env, name).map(PathBuf::from));
    let own = match (cert, key) {
        (Some(cert), Some(key)) => Some(KeyPairFiles { cert, key }),
        (None, None) if ca.is_none() => return Ok(None),
        (None, None) => None,
        _ => return Err("set both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and _CLIENT_KEY".to_owned()),
    };
    let ca = ca.as_deref().or(system_ca_file());
    let ca = ca.ok_or("this system has no CA certificates; set OTEL_EXPORTER_OTLP_CERTIFICATE")?;
    Connector::load(ca, own.as_ref(), &[]).map(Some).map_err(|error| error.to_string())
}

/// The exporter reads these variables too, but lets an empty one for traces hide the general one.
fn headers(env: Environment<'_>) -> HashMap<String, String> {
    let list = signal_variable(env, "HEADERS").unwrap_or_default();
    let pairs = list.split(',').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned())).collect()
}

fn provider(settings: &Settings<'_>, url: &Url, env: Environment<'_>) -> Result<SdkTracerProvider, String> {
    let refused = |error: &dyn std::fmt::Display| format!("cannot create the OTLP exporter: {error}");
    let timeout_ms = signal_variable(env, "TIMEOUT").and_then(|ms| ms.parse().ok());
    // 0 means no limit.
    let timeout_ms = timeout_ms.map_or(EXPORT_TIMEOUT_MS, |ms: u32| if ms == 0 { u32::MAX } else { ms });
    let timeout = Duration::from_millis(timeout_ms.into());
    let client =
        reqwest::blocking::Client::builder().timeout(timeout).redirect(reqwest::redirect::Policy::none());
    // Plain HTTP must also work on a host without CA certificates.
    let client = if url.scheme() == "http" {
        client.tls_certs_only([]).no_proxy()
    } else if let Some(connector) = connector(env)? {
        client.tls_backend_preconfigured(connector.config())
    } else {
        client
    };
    let exporter = opentelemetry_otlp::SpanExporter::builder()
        .with_http()
        .with_protocol(Protocol::HttpBinary)
        .with_endpoint(url.as_str())
        .with_timeout(timeout)
        .with_headers(headers(env))
        .with_http_client(client.build().map_err(|error| refused(&error))?)
        .build()
        .map_err(|error| refused(&error))?;
    let machine = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let resource = Resource::builder()
        .with_service_name(format!("geminga-{}", settings.role))
        .with_attributes([
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("service.namespace", settings.cluster.to_owned()),
            KeyValue::new("service.instance.id", settings.instance.name(machine.trim())),
            KeyValue::new("host.name", machine.trim().to_owned()),
            KeyValue::new("process.pid", i64::from(std::process::id())),
        ])
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(env("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name)));
    let exporter = LoggingExporter { inner: exporter, is_failing: AtomicBool::new(false) };
    Ok(SdkTracerProvider::builder().with_resource(resource.build()).with_batch_exporter(exporter).build())
}

fn set_remote_parent(span: &tracing::Span, traceparent: &str) {
    let headers = HashMap::from([("traceparent".to_owned(), traceparent.to_owned())]);
    let parent = TraceContextPropagator::new().extract(&headers);
    if parent.span().span_context().is_remote() {
        let _span_is_disabled = span.set_parent(parent);
    }
}

/// Logs when exports start to fail and when they work again. The SDK reports neither.
#[derive(Debug)]
struct LoggingExporter {
    inner: opentelemetry_otlp::SpanExporter,
    is_failing: AtomicBool,
}

impl SpanExporter for LoggingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.inner.export(batch).await;
        match (&result, self.is_failing.swap(result.is_err(), Relaxed)) {
            (Err(error), false) => {
                tracing::warn!(%error, "cannot export spans; dropping them. Check the collector and its certificate")
            }
            (Ok(()), true) => tracing::info!("exporting spans again"),
            _ => {}
        }
        result
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.inner.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(key: &str, variables: &[(&str, &str)]) -> Result<Option<String>, String> {
        let env = |name: &str| variables.iter().find(|(set, _)| *set == name).map(|(_, it)| (*it).to_owned());
        traces_url(key, &env).map(|url| url.map(String::from))
    }

    #[test]
    fn the_key_precedes_the_variables_and_tracing_is_off_without_either() {
        let all = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://all:1/otlp/");
        let traces = ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://traces:1/in");
        let some = |text: &str| Ok(Some(text.to_owned()));
        assert_eq!(url("", &[]), Ok(None));
        assert_eq!(url("", &[all]), some("http://all:1/otlp/v1/traces"));
        assert_eq!(url("", &[all, traces]), some("http://traces:1/in"));
        assert_eq!(url("https://key", &[all, traces]), some("https://key/v1/traces"));
        assert_eq!(url("https://key/v1/traces", &[]), some("https://key/v1/traces"));
        assert_eq!(url("https://key", &[("OTEL_SDK_DISABLED", "TRUE")]), Ok(None));
        assert_eq!(url("", &[all, ("OTEL_TRACES_EXPORTER", "none")]), Ok(None));
        assert!(url("", &[all, ("OTEL_TRACES_EXPORTER", "zipkin")]).unwrap_err().contains("`zipkin`"));
        assert!(url("", &[all, ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")]).unwrap_err().contains("`grpc`"));
    }

    #[test]
    fn an_invalid_endpoint_is_rejected_without_being_shown() {
        for key in ["host:4318", "grpc://host", "http://", "http://u:secret@host", "http://host?key=secret"] {
            let message = url(key, &[]).unwrap_err();
            assert!(message.starts_with("otlp_endpoint must be") && !message.contains("secret"), "{message}");
        }
    }
}
