//! Settings of the exporter, and traces that cross processes. One process plays all parts here.

use std::sync::Arc;

use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use parking_lot::Mutex;

use super::*;

#[derive(Clone, Debug, Default)]
struct Recorded(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for Recorded {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.0.lock().extend(batch);
        Ok(())
    }
}

#[test]
fn settings_for_other_protocols_are_reported() {
    // The endpoint, the protocol, and a part of the expected error. Port 4318 is meant for HTTP.
    for (endpoint, protocol, problem) in [
        ("http://c:4317", None, None),
        ("http://c:4318", Some("grpc"), None),
        ("http://[fd00::4318]", None, None),
        ("http://c:4318", None, Some("ENDPOINT is \"http://c:4318\"")),
        ("http://c:4318/v1/traces", None, Some("port 4317 by default")),
        ("https://c:4317", None, Some("ENDPOINT is \"https://c:4317\"")),
        ("http://c:4318", Some("http/protobuf"), Some("PROTOCOL is \"http/protobuf\"")),
    ] {
        let protocol = protocol.map(|protocol| ("PROTOCOL", String::from(protocol)));
        let result = export::check_settings(("ENDPOINT", endpoint.to_owned()), protocol);
        match (result, problem) {
            (Ok(()), None) => {}
            (Err(error), Some(part)) => assert!(error.to_string().contains(part), "{error}"),
            (result, _) => panic!("{endpoint}: {result:?}"),
        }
    }
}

/// The destination of spans is global, so this is a single test.
#[tokio::test]
async fn traces_continue_in_other_processes() {
    let disabled_span = Span::command(|| unreachable!("traces are off"));
    let result = disabled_span.run(async { Ok::<_, ()>((header(), current())) }).await;
    assert_eq!(result, Ok((None, None)));

    let recorded = Recorded::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(recorded.clone());
    export::send_to(provider.build());
    // The client sends a header, the server responds, and a third process continues the trace.
    let command = Span::command(|| "command".to_owned());
    let sent_header = command.run(async { header().ok_or(()) }).await.unwrap();
    let response = Span::response(|| "response".to_owned(), Some(&sent_header));
    let work = async {
        // A spawned task inherits the response as the parent of its span, which fails.
        let spawned = inherit(async { Span::child("part").run(async { Err::<(), ()>(()) }).await });
        tokio::task::JoinSet::from_iter([spawned]).join_all().await;
        current().ok_or(())
    };
    let position = response.run(work).await.unwrap();
    let is_successful = true;
    Span::caused_by(Some(position), "consequence", Timestamp::from_secs(1)).end(is_successful);

    let spans = std::mem::take(&mut *recorded.0.lock());
    let find = |name: &str| spans.iter().find(|span| span.name == name).unwrap();
    for (name, parent_name) in
        [("response", "command"), ("part", "response"), ("consequence", "response")]
    {
        let span = find(name);
        let parent = find(parent_name);
        assert_eq!(span.parent_span_id, parent.span_context.span_id(), "{name}");
        assert_eq!(span.span_context.trace_id(), parent.span_context.trace_id(), "{name}");
        // Only the work of "part" has failed, so only that span has a status.
        assert_eq!(span.status != Status::Unset, name == "part", "{name}");
    }

    // The flags at the end of the header change from 01 (sampled) to 00, so nothing is recorded.
    let unsampled_header = format!("{}00", sent_header.strip_suffix("01").unwrap());
    let response = Span::response(|| "unrecorded".to_owned(), Some(&unsampled_header));
    let observe = async { Ok::<_, ()>((header().unwrap(), current())) };
    let (next_header, current_position) = response.run(observe).await.unwrap();
    assert!(next_header.ends_with("-00"), "{next_header}");
    assert_eq!(current_position, None);
    assert!(recorded.0.lock().is_empty());

    // An invalid header is ignored, so the response begins a new trace.
    let truncated = &sent_header[..20];
    for invalid in ["", "00", truncated, &sent_header.to_uppercase(), &sent_header.repeat(2)] {
        let position = Span::response(String::new, Some(invalid)).position();
        assert_ne!(position.unwrap().trace_id, trace_id(&sent_header), "{invalid}");
    }
}

/// The trace ID of a valid header.
fn trace_id(header: &str) -> [u8; 16] {
    let id = header.split('-').nth(1).unwrap();
    TraceId::from_hex(id).unwrap().to_bytes()
}
