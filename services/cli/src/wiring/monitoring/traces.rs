//! Exports spans over OTLP, as configured by the standard `OTEL_*` variables.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use opentelemetry::trace::{
    self as otel, Link, SpanId, SpanKind, Status, TraceContextExt, TraceFlags, TraceId, TraceState,
};
use opentelemetry::{Context, InstrumentationScope, Key, KeyValue};
use opentelemetry_otlp::WithHttpConfig;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{
    Config, SamplingDecision, ShouldSample, SpanData, SpanEvents, SpanExporter as _, SpanLinks,
};
use standfast_domain::time::Time;
use standfast_engine::Engine;
use standfast_engine::runtime::observation::{
    AttributeValue, FinishedSpan, SpanContext, SpanExporter,
};

const NAME: &str = "standfast";
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The default of `OTEL_EXPORTER_OTLP_TIMEOUT`.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// Starts exporting if the environment asks for it. Platforms set these variables for every
/// container, so an unsupported value only turns tracing off.
pub fn start(engine: &Engine) {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let exporter =
        settings(variable).and_then(|timeout| timeout.map(OtlpExporter::new).transpose());
    match exporter {
        Ok(Some(exporter)) => engine.export_spans(Arc::new(exporter)),
        Ok(None) => {}
        Err(error) => tracing::warn!(error, "tracing is off"),
    }
}

/// Returns the request timeout, or `None` if tracing is off.
fn settings(variable: impl Fn(&str) -> Option<String>) -> Result<Option<Duration>, String> {
    let otlp = |setting: &str| {
        let names = ["TRACES_", ""].map(|signal| format!("OTEL_EXPORTER_OTLP_{signal}{setting}"));
        names.into_iter().find_map(|name| Some((variable(&name)?, name)))
    };
    let is_requested = match variable("OTEL_TRACES_EXPORTER") {
        Some(list) => list.split(',').any(|it| it.trim().eq_ignore_ascii_case("otlp")),
        None => otlp("ENDPOINT").is_some(),
    };
    let is_disabled =
        variable("OTEL_SDK_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true"));
    if !is_requested || is_disabled {
        return Ok(None);
    }
    if let Some((protocol, name)) = otlp("PROTOCOL").filter(|(it, _)| it != "http/protobuf") {
        return Err(format!("{name}: expected `http/protobuf`, found `{protocol}`"));
    }
    let is_url =
        |text: &str| reqwest::Url::parse(text).is_ok_and(|it| it.scheme().starts_with("http"));
    if let Some((_, name)) = otlp("ENDPOINT").filter(|(it, _)| !is_url(it)) {
        return Err(format!("{name}: expected a URL such as http://localhost:4318"));
    }
    let Some((timeout, name)) = otlp("TIMEOUT") else { return Ok(Some(TIMEOUT_DEFAULT)) };
    match timeout.parse() {
        Ok(millis @ 1..) => Ok(Some(Duration::from_millis(millis))),
        _ => Err(format!("{name}: expected a positive number of milliseconds, found `{timeout}`")),
    }
}

struct OtlpExporter {
    exporter: opentelemetry_otlp::SpanExporter,
    sampler: Box<dyn ShouldSample>,
    scope: InstrumentationScope,
}

impl OtlpExporter {
    fn new(timeout: Duration) -> Result<Self, String> {
        let client = standfast_http_client::http_client().timeout(timeout).build();
        let client = client.map_err(|error| error.to_string())?;
        let builder = opentelemetry_otlp::SpanExporter::builder().with_http();
        let mut exporter = builder.with_http_client(client).build().map_err(|it| it.to_string())?;
        exporter.set_resource(&resource());
        let scope = InstrumentationScope::builder(NAME).with_version(VERSION).build();
        Ok(Self { exporter, sampler: Config::default().sampler, scope })
    }

    fn span_data(&self, span: FinishedSpan) -> SpanData {
        let attribute = |(name, value): (&'static str, AttributeValue)| match value {
            AttributeValue::Text(text) => KeyValue::new(name, text),
            AttributeValue::Number(number) => KeyValue::new(name, number),
        };
        let mut attributes = Vec::from_iter(span.attributes.into_iter().map(attribute));
        attributes.extend(span.error.clone().map(|error| KeyValue::new("error.type", error)));
        let mut links = SpanLinks::default();
        links.links.extend(span.link.map(|link| Link::with_context(context(link, true))));
        SpanData {
            span_context: context(span.context, false),
            parent_span_id: span.parent.map_or(SpanId::INVALID, |it| SpanId::from_bytes(it.span)),
            parent_span_is_remote: false,
            span_kind: SpanKind::Internal,
            name: span.name.into(),
            start_time: system_time(span.start),
            end_time: system_time(span.end),
            attributes,
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links,
            status: span.error.map_or(Status::Unset, Status::error),
            instrumentation_scope: self.scope.clone(),
        }
    }
}

#[async_trait]
impl SpanExporter for OtlpExporter {
    fn is_sampled(&self, trace: [u8; 16], parent: Option<SpanContext>) -> bool {
        let parent = parent.map(|it| Context::new().with_remote_span_context(context(it, true)));
        let (trace, kind) = (TraceId::from_bytes(trace), SpanKind::Internal);
        let result = self.sampler.should_sample(parent.as_ref(), trace, "", &kind, &[], &[]);
        result.decision == SamplingDecision::RecordAndSample
    }

    async fn export(&self, spans: Vec<FinishedSpan>) -> Result<(), String> {
        let batch = spans.into_iter().map(|span| self.span_data(span)).collect();
        self.exporter.export(batch).await.map_err(|error| error.to_string())
    }
}

/// Returns the resource from the environment, with a default service name.
fn resource() -> Resource {
    let name = Resource::builder().build().get(&Key::new("service.name"));
    match name.is_some_and(|name| !name.as_str().starts_with("unknown_service")) {
        true => Resource::builder().build(),
        false => Resource::builder().with_service_name(NAME).build(),
    }
}

fn context(span: SpanContext, is_remote: bool) -> otel::SpanContext {
    let (trace, id) = (TraceId::from_bytes(span.trace), SpanId::from_bytes(span.span));
    let flags = TraceFlags::default().with_sampled(span.is_sampled);
    otel::SpanContext::new(trace, id, flags, is_remote, TraceState::NONE)
}

fn system_time(time: Time) -> SystemTime {
    SystemTime::UNIX_EPOCH + time.since(Time(0)).to_std()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `E_` abbreviates `OTEL_EXPORTER_OTLP_`.
    fn settings_of(environment: &str) -> Result<Option<u128>, String> {
        let environment = environment.replace("E_", "OTEL_EXPORTER_OTLP_");
        let variable = |name: &str| {
            let mut pairs = environment.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.find(|(key, _)| *key == name).map(|(_, value)| value.to_owned())
        };
        Ok(settings(variable)?.map(|timeout| timeout.as_millis()))
    }

    #[test]
    fn an_endpoint_or_the_otlp_exporter_turns_tracing_on() {
        for (environment, timeout) in [
            ("", None),
            ("E_PROTOCOL=grpc", None),
            ("E_ENDPOINT=http://c", Some(10_000)),
            ("E_TRACES_ENDPOINT=https://c E_TIMEOUT=1 E_TRACES_TIMEOUT=2", Some(2)),
            ("OTEL_TRACES_EXPORTER=console,otlp", Some(10_000)),
            ("E_ENDPOINT=http://c OTEL_TRACES_EXPORTER=none", None),
            ("E_ENDPOINT=http://c OTEL_SDK_DISABLED=TRUE", None),
        ] {
            assert_eq!(settings_of(environment), Ok(timeout), "{environment}");
        }
    }

    #[test]
    fn an_unsupported_value_is_named_with_the_expected_form() {
        for (environment, error) in [
            ("E_ENDPOINT=http://c E_PROTOCOL=grpc", "OTLP_PROTOCOL: expected `http/protobuf`"),
            ("E_ENDPOINT=collector:4318", "OTLP_ENDPOINT: expected a URL"),
            ("E_ENDPOINT=http://c E_TIMEOUT=5s", "OTLP_TIMEOUT: expected a positive number"),
        ] {
            assert!(settings_of(environment).unwrap_err().contains(error), "{environment}");
        }
    }
}
