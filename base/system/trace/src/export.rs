//! Sends spans in the background to a collector, a server that receives them by OTLP.

use std::env;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::{ExporterBuildError, SpanExporter};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider, SpanData};

pub(crate) type Tracer = SdkTracer;

/// Variables with the address of the collector, the most specific first.
const ENDPOINT_VARIABLES: [&str; 2] =
    ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"];
const PROTOCOL_VARIABLES: [&str; 2] =
    ["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"];

/// How long a process that ends waits for the collector.
const FINISH_MAX: Duration = Duration::from_millis(500);

/// The destination of all spans of this process: the tracer creates them, and the provider is kept
/// to send the remaining ones in [`finish`].
static DESTINATION: OnceLock<(SdkTracerProvider, Tracer)> = OnceLock::new();

/// An environment variable of OpenTelemetry is invalid.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address of the collector is not that of OTLP over plaintext gRPC.
    #[error(
        "{name} is {value:?}: it must be http://HOST:PORT, the address at which a collector accepts \
         OTLP over gRPC (port 4317 by default; port 4318 is for OTLP over HTTP)"
    )]
    Endpoint { name: &'static str, value: String },
    /// The protocol is not gRPC.
    #[error("{name} is {value:?}: only grpc is supported, which collectors accept at port 4317")]
    Protocol { name: &'static str, value: String },
    #[error("failed to configure OpenTelemetry: {0}")]
    Other(#[from] ExporterBuildError),
}

/// Whether traces are on.
#[must_use]
pub fn is_enabled() -> bool {
    DESTINATION.get().is_some()
}

pub(crate) fn tracer() -> Option<&'static Tracer> {
    DESTINATION.get().map(|(_, tracer)| tracer)
}

/// Sends the spans of this process to the collector that the environment variables of OpenTelemetry
/// describe. Without a collector, traces stay off. `service` is the name of this program there,
/// unless `OTEL_SERVICE_NAME` is set.
///
/// Must be called within a tokio runtime, which transfers the data. Spans that the collector does
/// not accept in time are dropped.
///
/// # Errors
/// A variable is invalid. Traces stay off.
pub fn start(service: &'static str) -> Result<(), Error> {
    let is_disabled =
        value_of("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"));
    if is_disabled || value_of("OTEL_TRACES_EXPORTER").as_deref() == Some("none") {
        return Ok(());
    }
    let Some(endpoint) = first_set(ENDPOINT_VARIABLES) else { return Ok(()) };
    check_settings(endpoint, first_set(PROTOCOL_VARIABLES))?;
    let exporter = SpanExporter::builder().with_tonic().build()?;
    let provider = SdkTracerProvider::builder()
        .with_resource(resource(service))
        .with_batch_exporter(OutageLogger { inner: exporter, is_failing: AtomicBool::new(false) })
        .build();
    send_to(provider);
    Ok(())
}

/// The name and the value of an environment variable.
type Variable = (&'static str, String);

/// Checks that the settings describe OTLP over plaintext gRPC, without contacting the collector.
/// Port 4318 is the default for HTTP, so it is accepted only if the protocol is explicitly `grpc`.
pub(crate) fn check_settings(endpoint: Variable, protocol: Option<Variable>) -> Result<(), Error> {
    let is_protocol_set = protocol.is_some();
    if let Some((name, value)) = protocol.filter(|(_, value)| value != "grpc") {
        return Err(Error::Protocol { name, value });
    }
    let (name, value) = endpoint;
    let address = value.strip_prefix("http://").and_then(|rest| rest.split('/').next());
    let is_grpc = address.is_some_and(|address| is_protocol_set || !address.ends_with(":4318"));
    if is_grpc { Ok(()) } else { Err(Error::Endpoint { name, value }) }
}

/// Records spans from now on. A second call changes nothing.
pub(crate) fn send_to(provider: SdkTracerProvider) {
    let tracer = provider.tracer("swarm");
    drop(DESTINATION.set((provider, tracer)));
}

/// Sends the remaining spans, but does not wait for a slow collector.
pub async fn finish() {
    if let Some((provider, _)) = DESTINATION.get() {
        let finishing = tokio::task::spawn_blocking(|| provider.shutdown_with_timeout(FINISH_MAX));
        // The process ends in any case, and the exporter has logged an outage of the collector.
        drop(finishing.await);
    }
}

/// The value of an environment variable. An empty one counts as not set.
fn value_of(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

fn first_set(names: [&'static str; 2]) -> Option<Variable> {
    names.into_iter().find_map(|name| value_of(name).map(|value| (name, value)))
}

/// The OpenTelemetry resource, with defaults for the service and host names that are not set.
fn resource(service: &'static str) -> Resource {
    // A resource cannot be changed, so this first one only shows what the environment provides.
    let detected = Resource::builder().build();
    let has_name = value_of("OTEL_SERVICE_NAME").is_some()
        || value_of("OTEL_RESOURCE_ATTRIBUTES")
            .is_some_and(|value| value.contains("service.name="));
    let mut defaults = vec![];
    if !has_name {
        defaults.push(KeyValue::new("service.name", service));
    }
    if detected.get(&"host.name".into()).is_none() {
        let system = rustix::system::uname();
        let host = system.nodename().to_string_lossy().into_owned();
        defaults.push(KeyValue::new("host.name", host));
    }
    Resource::builder().with_attributes(defaults).build()
}

/// Exports spans, and logs the beginning and the end of an outage of the collector.
#[derive(Debug)]
struct OutageLogger {
    inner: SpanExporter,
    is_failing: AtomicBool,
}

impl opentelemetry_sdk::trace::SpanExporter for OutageLogger {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.inner.export(batch).await;
        let was_failing = self.is_failing.swap(result.is_err(), Ordering::Relaxed);
        match &result {
            Err(error) if !was_failing => {
                tracing::warn!(%error, "failed to send traces, dropping them until the collector responds");
            }
            Ok(()) if was_failing => tracing::info!("the collector receives traces again"),
            Ok(()) | Err(_) => {}
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}
