//! OpenTelemetry traces from the command of a user to the start of the container.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use anyhow::{Result, ensure};
use harness::{TIMEOUT, run, wait_ok};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::ResourceSpans;
use tokio::sync::oneshot;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

/// Values of an environment variable, a label and an argument, which no span may contain.
const SECRETS: [&str; 3] = ["hunter2-variable", "hunter2-label", "hunter2-argument"];

const COMMAND: &str = "swarmctl service create";
const REQUEST: &str = "swarm.control.v1.Control/CreateService";

const LEADER: usize = 0;
/// The manager that receives the requests.
const FOLLOWER: usize = 1;
const WORKER: usize = 2;

/// The spans as (node or `None` for the client, name, name of the parent or "" for the root).
const EXPECTED: [(Option<usize>, &str, &str); 12] = [
    (None, COMMAND, ""),
    (Some(FOLLOWER), REQUEST, COMMAND),
    (Some(FOLLOWER), "Raft write", REQUEST),
    (Some(LEADER), "orchestrator", REQUEST),
    (Some(LEADER), "allocator", REQUEST),
    (Some(LEADER), "scheduler", REQUEST),
    (Some(LEADER), "dispatcher", REQUEST),
    (Some(WORKER), "prepare container", "dispatcher"),
    (Some(WORKER), "pull image", "prepare container"),
    (Some(WORKER), "create container", "prepare container"),
    (Some(WORKER), "attach networks", "prepare container"),
    (Some(WORKER), "start container", "dispatcher"),
];

/// An OTLP collector that sends all spans that it receives to the test.
struct Collector(SyncSender<ResourceSpans>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for spans in request.into_inner().resource_spans {
            // The test may have ended, or have stopped reading.
            drop(self.0.try_send(spans));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    fn serve(self, listener: TcpListener, stop: oneshot::Receiver<()>) -> Result<()> {
        listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let incoming = TcpIncoming::from(tokio::net::TcpListener::from_std(listener)?);
            let router = Server::builder().add_service(TraceServiceServer::new(self));
            tokio::select! {
                served = router.serve_with_incoming(incoming) => Ok(served?),
                _ = stop => Ok(()),
            }
        })
    }
}

/// A span with the host of its program.
#[derive(Debug)]
struct Span {
    host: String,
    parent_id: Vec<u8>,
    name: String,
}

/// Spans by ID.
type Trace = BTreeMap<Vec<u8>, Span>;

/// Receives spans until a trace contains all expected ones. Asserts that none has a secret.
fn receive(collected: &Receiver<ResourceSpans>) -> Trace {
    let mut traces: BTreeMap<Vec<u8>, Trace> = BTreeMap::new();
    let is_complete = |trace: &Trace| {
        let has_span = |name| trace.values().any(|span| span.name == name);
        EXPECTED.iter().all(|(_, name, _)| has_span(*name))
    };
    loop {
        let spans = collected
            .recv_timeout(TIMEOUT)
            .unwrap_or_else(|_| panic!("no trace is complete: {traces:#?}"));
        let text = format!("{spans:?}");
        assert!(!SECRETS.iter().any(|secret| text.contains(secret)), "{text}");
        let resource = spans.resource.unwrap();
        let attribute =
            resource.attributes.into_iter().find(|attribute| attribute.key == "host.name");
        let host = match attribute.and_then(|attribute| attribute.value?.value) {
            Some(Value::StringValue(name)) => name,
            other => panic!("the host is {other:?}"),
        };
        for span in spans.scope_spans.into_iter().flat_map(|scope| scope.spans) {
            assert!(span.start_time_unix_nano <= span.end_time_unix_nano, "{span:?}");
            let trace = traces.entry(span.trace_id).or_default();
            let received =
                Span { host: host.clone(), parent_id: span.parent_span_id, name: span.name };
            trace.insert(span.span_id, received);
        }
        if let Some(trace) = traces.values_mut().find(|trace| is_complete(trace)) {
            return std::mem::take(trace);
        }
    }
}

#[test]
fn trace_connects_a_command_with_the_start_of_its_container() {
    let Some(mut lab) = harness::lab() else { return };
    let address = SocketAddr::new(lab.outside_addresses()[0], 4317); // The port of OTLP.
    let listener = lab.outside(|| Ok(TcpListener::bind(address)?)).unwrap();
    let endpoint = format!("http://{address}");
    let environment = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &*endpoint),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "1000"), // Both short times are in milliseconds.
        ("OTEL_BSP_SCHEDULE_DELAY", "100"),
    ];
    lab.install(harness::with_environment(lab.programs(), lab.dir(), &environment).unwrap());
    lab.form_swarm(2, 1).unwrap(); // Two managers and one worker.
    lab.wait_nodes_ready(3);
    lab.load_example("1").unwrap();

    let command = |line: &str| lab.node(FOLLOWER).ctl_command(&harness::words(line));
    let create = |name: &str| {
        let [variable, label, argument] = SECRETS;
        command(&format!(
            "service create --name {name} --env PASSWORD={variable} --label token={label} \
             --network shop --constraint node.role==worker web:1 /bin/web {argument}"
        ))
    };
    // Tracing is on for a client that has the address of the collector.
    let run_traced = |mut client: std::process::Command| {
        client.env("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint);
        lab.outside(|| run(&mut client))
    };
    run(&mut command("network create shop")).unwrap();
    // The collector accepts connections but does not respond yet, which must not delay anything.
    run(&mut create("untraced")).unwrap();
    run_traced(command("service ls")).unwrap();

    let (sender, collected) = sync_channel(10_000); // This is room for all spans of the test.
    let (stop_collector, stopped) = oneshot::channel();
    let collector = lab.stay_outside(move || Collector(sender).serve(listener, stopped));
    run_traced(create("traced")).unwrap();
    let trace = receive(&collected);
    for (node, name, parent) in EXPECTED {
        for span in trace.values().filter(|span| span.name == name) {
            let found = trace.get(&span.parent_id).map_or("", |parent| &parent.name);
            assert_eq!(found, parent, "parent of {name}: {trace:#?}");
            if let Some(node) = node {
                assert_eq!(span.host, lab.node(node).name(), "host of {name}");
            }
        }
    }
    drop(stop_collector);
    collector.join().unwrap().unwrap();

    // A wrong setting is reported, and does not prevent the command.
    let mut wrong = command("service ls");
    let output = wrong.env("OTEL_EXPORTER_OTLP_ENDPOINT", "localhost:4317").output().unwrap();
    let warning = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{warning}");
    let expected = "OTEL_EXPORTER_OTLP_ENDPOINT is \"localhost:4317\": it must be";
    assert!(warning.contains(expected), "{warning}");
}

/// A collector is optional, so the daemon starts, and logs its usual hint at `init` and `join`.
#[test]
fn daemon_starts_without_a_supported_collector() {
    let Some(mut lab) = harness::lab() else { return };
    let environment = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4318"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
    ];
    lab.install(harness::with_environment(lab.programs(), lab.dir(), &environment).unwrap());
    let index = lab.add_node().unwrap();
    lab.node(index).start_daemon().unwrap();
    let client = format!("swarmctl --host unix://{}", lab.node(index).socket().display());
    let expected = [
        "traces are off error=OTEL_EXPORTER_OTLP_PROTOCOL is \"http/protobuf\": only grpc",
        &format!(
            "create a swarm with `{client} init`, or add this node to one with `{client} join`"
        ),
    ];
    wait_ok("the log", || {
        let log = lab.node(index).log_tail(usize::MAX);
        ensure!(expected.iter().all(|text| log.contains(text)), log);
        Ok(())
    });
}
