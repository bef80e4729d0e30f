//! OpenTelemetry traces: spans from the request of a user to the start of its containers.
//!
//! Like log messages, all spans of a process go to one global destination, so that components need
//! no handle. Nothing is recorded until [`start`] has set it. Spans never contain names of objects,
//! arguments, environment variables or errors, because these can contain secrets: their attributes
//! are IDs and numbers.
//!
//! OpenTelemetry's libraries read the `OTEL_*` variables, and provide a bounded queue that never
//! blocks. Only gRPC is supported, which shares `tonic` and `prost` with our services; HTTP would
//! need another client. `tracing-opentelemetry` is not used because it exports log messages, which
//! can contain names, and cannot link a request to the work that the leader later does for it.

mod export;

use std::collections::HashMap;
use std::pin::pin;
use std::time::{Duration, SystemTime};

use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::{
    FutureExt as _, SpanBuilder, SpanContext, SpanId, SpanKind, Status, TraceContextExt as _,
    TraceFlags, TraceId, TraceState, Tracer as _,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use types::{Timestamp, TraceContext};

pub use export::{Error, finish, is_enabled, start};

/// Name of the request header that continues a trace, defined by the W3C.
pub const HEADER: &str = "traceparent";

/// Work that is part of a trace. It ends when it is dropped at the latest. While traces are off, it
/// is empty (`None`), and its methods record nothing.
#[derive(Clone, Debug, Default)]
#[must_use = "a span ends when it is dropped"]
pub struct Span(Option<Context>);

impl Span {
    /// The first span of a trace: a command of a user.
    pub fn command(name: impl FnOnce() -> String) -> Self {
        Self::begin(SpanKind::Client, &Context::new(), |tracer| tracer.span_builder(name()))
    }

    /// The response to a request. It continues the trace of the request's [`HEADER`], if any.
    pub fn response(name: impl FnOnce() -> String, header: Option<&str>) -> Self {
        if !is_enabled() {
            return Self::default();
        }
        let header = Header(header);
        let parent = TraceContextPropagator::new().extract_with_context(&Context::new(), &header);
        Self::begin(SpanKind::Server, &parent, |tracer| tracer.span_builder(name()))
    }

    /// A child of the current span. Empty outside of a trace.
    pub fn child(name: &'static str) -> Self {
        if current().is_none() {
            return Self::default();
        }
        Self::begin(SpanKind::Internal, &Context::current(), |tracer| tracer.span_builder(name))
    }

    /// A span that began at `started_at`, below a span of another process. Empty without `parent`.
    pub fn caused_by(
        parent: Option<TraceContext>,
        name: &'static str,
        started_at: Timestamp,
    ) -> Self {
        let Some(TraceContext { trace_id, span_id }) = parent else { return Self::default() };
        let is_remote = true;
        let remote_span = SpanContext::new(
            TraceId::from_bytes(trace_id),
            SpanId::from_bytes(span_id),
            TraceFlags::SAMPLED,
            is_remote,
            TraceState::default(),
        );
        let parent_context = Context::new().with_remote_span_context(remote_span);
        Self::begin(SpanKind::Internal, &parent_context, |tracer| {
            let started_at = SystemTime::UNIX_EPOCH + Duration::from_nanos(started_at.0);
            tracer.span_builder(name).with_start_time(started_at)
        })
    }

    fn begin(
        kind: SpanKind,
        parent: &Context,
        make_builder: impl FnOnce(&export::Tracer) -> SpanBuilder,
    ) -> Self {
        Self(export::tracer().map(|tracer| {
            let builder = make_builder(tracer).with_kind(kind);
            parent.with_span(tracer.build_with_context(builder, parent))
        }))
    }

    /// Adds an attribute, which must be an ID or a number.
    pub fn with(self, key: &'static str, value: impl ToString) -> Self {
        if let Some(context) = &self.0 {
            let value = value.to_string();
            context.span().set_attribute(KeyValue::new(key, value));
        }
        self
    }

    /// The trace ID and span ID, which other processes pass to [`Self::caused_by`].
    pub fn position(&self) -> Option<TraceContext> {
        position(self.0.as_ref()?)
    }

    /// Runs `work` with this span as the current one, and leaves the span open.
    pub async fn within<T>(&self, work: impl Future<Output = T>) -> T {
        // Pinning stores the future once, although two branches use it.
        let work = pin!(work);
        match &self.0 {
            Some(context) => work.with_context(context.clone()).await,
            None => work.await,
        }
    }

    /// Runs `work` with this span as the current one, and then ends it with the result as status.
    pub async fn run<T, E>(self, work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        // Without the box, a large future would be stored in both this future and that of `within`.
        let result = self.within(Box::pin(work)).await;
        self.end(result.is_ok());
        result
    }

    /// Ends the span. A failure is recorded without its text, which can contain secrets.
    pub fn end(self, is_successful: bool) {
        if let Some(context) = self.0 {
            let span = context.span();
            if !is_successful {
                span.set_status(Status::error(""));
            }
            span.end();
        }
    }
}

/// The trace ID and span ID of the current span. `None` outside of a recorded trace.
#[must_use]
pub fn current() -> Option<TraceContext> {
    if is_enabled() { Context::map_current(position) } else { None }
}

/// Wraps a future that will be spawned, so that it runs within the span that is current now.
pub fn inherit<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
    let span = Span(is_enabled().then(Context::current));
    async move { span.within(work).await }
}

/// The value of [`HEADER`] for requests that the current span sends. A trace that is not sampled
/// (selected for recording) has one too, whose flags keep the server from recording it.
#[must_use]
pub fn header() -> Option<String> {
    if !is_enabled() {
        return None;
    }
    let mut headers = HashMap::new();
    TraceContextPropagator::new().inject_context(&Context::current(), &mut headers);
    headers.remove(HEADER)
}

fn position(context: &Context) -> Option<TraceContext> {
    let span = context.span();
    let span_context = span.span_context();
    (span_context.is_valid() && span_context.is_sampled()).then(|| TraceContext {
        trace_id: span_context.trace_id().to_bytes(),
        span_id: span_context.span_id().to_bytes(),
    })
}

/// The value of [`HEADER`], as the only header that the propagator can extract.
struct Header<'a>(Option<&'a str>);

impl Extractor for Header<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.filter(|_| key == HEADER)
    }

    fn keys(&self) -> Vec<&str> {
        vec![HEADER]
    }
}

#[cfg(test)]
mod tests;
