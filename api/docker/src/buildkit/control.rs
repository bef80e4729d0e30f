//! Answers the gRPC calls of a BuildKit client. A *frontend* is BuildKit's term for the parser of a
//! build definition; only that for Dockerfiles exists here.
//!
//! One build consists of several concurrent calls with the same ID, which can arrive in any order.
//! They pass values to each other through a [`Build`]:
//!
//! ```text
//! Control/Solve       names the session and the outputs, runs the build, and returns its result
//! Control/Status      streams the progress until the build ends
//! LLBBridge/Solve     describes the build with the options of the Dockerfile frontend
//! LLBBridge/Return    lets `Control/Solve` start the build
//! ```
//!
//! If `Control/Solve` itself names the frontend, the build starts without the last two calls.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use background::blocking;
use futures::channel::oneshot;
use futures::future::Shared;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{mpsc, watch};
use tonic::body::Body;
use tonic::{Response, Status};
use tonic_prost::ProstCodec;
use types::{Platform, Timestamp};
use worker_api::builds::{Event, KeptCache, PinnedImage};

use super::delivery::Delivered;
use super::job::{EVENTS_MAX, Job};
use super::messages::{self as wire, Attributes, Backend, Name};
use super::options::Options;
use super::status::Steps;
use super::{SILENCE_TIMEOUT, check, targets};
use crate::api::Parts;
use crate::disk;

/// Maximum number of concurrent calls on one connection.
const CALLS_MAX: u32 = 1000;
/// Maximum number of unfinished builds on one connection.
const BUILDS_MAX: usize = 400;
const DOCKERFILE_FRONTEND: &str = "dockerfile.v0";
/// Clients only allow multi-platform builds, image archives and registry caches if the worker has
/// this label.
const SNAPSHOTTER: &str = "org.mobyproject.buildkit.worker.snapshotter";
/// Clients replace `host-gateway` with the address in this label.
const HOST_GATEWAY: &str = "org.mobyproject.buildkit.worker.moby.host-gateway-ip";

type Answers<T> = BoxStream<'static, Result<T, Status>>;
/// The images that a build has produced, for other builds that use it as a context. This happens
/// between the *targets* of `docker buildx bake`, which runs several builds together.
type Images = Result<Vec<PinnedImage>, Status>;
type PendingImages = Shared<oneshot::Receiver<Images>>;

pub(super) async fn serve(api: Arc<Parts>, connection: Upgraded) -> hyper::Result<()> {
    let control =
        Arc::new(Control { api, builds: Mutex::default(), is_used: AtomicBool::new(false) });
    let service = hyper::service::service_fn(|request| {
        let control = Arc::clone(&control);
        async move { Ok::<_, Infallible>(control.answer(request).await) }
    });
    let serving = http2::Builder::new(TokioExecutor::new())
        .max_concurrent_streams(CALLS_MAX)
        .serve_connection(connection, service);
    let is_used_in_time = async {
        tokio::time::sleep(SILENCE_TIMEOUT).await;
        control.is_used.load(Ordering::Relaxed)
    };
    tokio::select! {
        served = serving => served,
        // If the client has made a call, the pattern fails, and only `serving` remains.
        false = is_used_in_time => Ok(()),
    }
}

struct Control {
    api: Arc<Parts>,
    /// The builds by ID. The first call that arrives for a build adds its entry.
    builds: Mutex<BTreeMap<String, watch::Sender<Build>>>,
    /// Whether the client has made a call. Otherwise, the connection ends after a time limit.
    is_used: AtomicBool,
}

/// The values that the calls of a build pass to each other.
#[derive(Default)]
struct Build {
    /// Set by `Control/Solve`: the ID of the connection on which the client offers its files.
    session: Option<String>,
    /// Set by `LLBBridge/Solve`.
    options: Option<Attributes>,
    /// Set by `LLBBridge/Return`: the permission to start, or the client's error.
    returned: Option<Result<(), Status>>,
    /// The progress: `Control/Solve` takes the sender, and `Control/Status` the receiver.
    event_sender: Option<mpsc::Sender<Event>>,
    events: Option<mpsc::Receiver<Event>>,
    /// The images: `Control/Solve` takes the sender, and dependent builds clone the receiver.
    result_sender: Option<oneshot::Sender<Images>>,
    result: Option<PendingImages>,
    /// The results of the other builds that this one uses as contexts, by the client's names.
    inputs: BTreeMap<String, PendingImages>,
}

impl Build {
    /// A build whose `Control/Solve` names the frontend starts without `LLBBridge/Return`.
    fn has_started(&self) -> bool {
        self.returned.is_some() || self.result_sender.is_none()
    }
}

impl Control {
    async fn answer(self: Arc<Self>, request: http::Request<Incoming>) -> http::Response<Body> {
        self.is_used.store(true, Ordering::Relaxed);
        // Calls of `LLBBridge` name their build in a header, and those of `Control` in the message.
        let header = request.headers().get("buildkit-controlapi-buildid");
        let build_id = header.and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
        let path = request.uri().path().to_owned();
        match path.strip_prefix("/moby.buildkit.v1.").unwrap_or_default() {
            "Control/ListWorkers" => {
                unary(request, |()| async move { Ok(workers(&self.api)) }).await
            }
            "Control/Solve" => {
                unary(request, |message| async move { self.solve(message).await }).await
            }
            "Control/Status" => {
                streaming(request, |id: Name| async move { self.status(&id.name) }).await
            }
            "Control/DiskUsage" => unary(request, |()| async move { self.usage().await }).await,
            "Control/Prune" => {
                streaming(request, |message| async move { self.prune(message).await }).await
            }
            "frontend.LLBBridge/Ping" => unary(request, |()| async { Ok(capabilities()) }).await,
            "frontend.LLBBridge/Solve" => {
                unary(request, |body| async move { self.describe(&build_id, body).await }).await
            }
            // Nothing is evaluated here: a build starts after `Return`, and the builds that need
            // its result wait for it.
            "frontend.LLBBridge/Evaluate" => unary(request, |()| async { Ok(()) }).await,
            "frontend.LLBBridge/Return" => {
                unary(request, |message| async move { self.start(&build_id, message) }).await
            }
            _ => Status::unimplemented(format!("{path} is not supported")).into_http(),
        }
    }

    fn find_or_add_build(&self, id: &str) -> Result<watch::Sender<Build>, Status> {
        let mut builds = self.builds.lock();
        if builds.len() >= BUILDS_MAX && !builds.contains_key(id) {
            // Forget the builds that have started and that no call uses any longer.
            builds.retain(|_, build| !build.borrow().has_started() || build.sender_count() > 1);
            if builds.len() >= BUILDS_MAX {
                let problem = format!("{BUILDS_MAX} builds are in progress");
                return Err(Status::resource_exhausted(problem));
            }
        }
        let build = builds.entry(id.to_owned()).or_insert_with(|| {
            let (event_sender, events) = mpsc::channel(EVENTS_MAX);
            let (result_sender, result) = oneshot::channel();
            watch::Sender::new(Build {
                result_sender: Some(result_sender),
                result: Some(result.shared()),
                event_sender: Some(event_sender),
                events: Some(events),
                ..Build::default()
            })
        });
        Ok(build.clone())
    }

    async fn solve(&self, request: wire::SolveRequest) -> Result<wire::SolveResponse, Status> {
        let build = self.find_or_add_build(&request.id)?;
        let mut senders = None;
        build.send_modify(|state| {
            senders = state.event_sender.take().zip(state.result_sender.take());
            state.session.get_or_insert_with(|| request.session.clone());
        });
        let (event_sender, result_sender) =
            senders.ok_or_else(|| Status::already_exists("another build has this ID"))?;
        let delivered = Box::pin(self.run(&build, request, event_sender)).await;
        // The result has no receiver unless this build is a context of another one.
        drop(result_sender.send(delivered.clone().map(|delivered| delivered.pinned)));
        let exported = delivered?.attributes();
        Ok(wire::SolveResponse { exported })
    }

    /// Waits for the description of a build and for the builds that it needs, and runs it.
    async fn run(
        &self,
        build: &watch::Sender<Build>,
        request: wire::SolveRequest,
        events: mpsc::Sender<Event>,
    ) -> Result<Delivered, Status> {
        let attributes = if request.frontend.is_empty() {
            let returned = wait_for(build, |state| {
                let permission = state.returned.clone()?;
                Some(permission.map(|()| state.options.clone()))
            });
            returned.await?
        } else {
            check_frontend(&request.frontend, &request.options)?;
            Some(request.options.clone())
        };
        // A client that only lints or reads the capabilities describes no build, so nothing runs.
        let Some(attributes) = attributes else { return Ok(Delivered::default()) };
        let mut job = parse_job(request, &attributes).map_err(Status::unknown)?;
        for (name, input) in std::mem::take(&mut job.options.inputs) {
            let missing =
                || Status::unknown(format!("the target for the context {name} was not built"));
            let pending = build.borrow().inputs.get(&input).cloned().ok_or_else(missing)?;
            let images = pending.await.map_err(|_| missing())?;
            job.options.use_build_as_context(name, images?);
        }
        let outcome = job.run(&self.api, events).await;
        match &outcome.result {
            Ok(delivered) => Ok(delivered.clone()),
            Err(failure) => Err(check::failure_status(&outcome, failure)),
        }
    }

    fn status(&self, id: &str) -> Result<Answers<wire::StatusResponse>, Status> {
        let mut taken = None;
        self.find_or_add_build(id)?.send_modify(|state| taken = state.events.take());
        let mut receiver =
            taken.ok_or_else(|| Status::already_exists("the progress has a reader"))?;
        let events = stream::poll_fn(move |context| receiver.poll_recv(context));
        let mut steps = Steps::new(id);
        Ok(events.map(move |event| Ok(steps.convert(event, Timestamp::now()))).boxed())
    }

    /// `LLBBridge/Solve`: stores the options for `Control/Solve`, or lints the Dockerfile at once.
    async fn describe(
        &self,
        id: &str,
        request: wire::FrontendRequest,
    ) -> Result<wire::FrontendResponse, Status> {
        check_frontend(&request.frontend, &request.options)?;
        let build = self.find_or_add_build(id)?;
        let mut result = wire::FrontendResult::default();
        // The option `requestid` selects a subrequest, such as linting, in place of the build.
        match request.options.get("requestid").map(String::as_str) {
            None => {
                let inputs = self.inputs(id, &request.inputs)?;
                build.send_modify(|state| {
                    state.options = Some(request.options);
                    state.inputs = inputs;
                });
                result.reference = Some(wire::ResultReference {
                    id: id.to_owned(),
                    definition: Some(targets::definition(id)),
                });
            }
            Some("frontend.lint") => {
                let session = wait_for(&build, |state| state.session.clone()).await;
                result.metadata = self.lint(session, &request.options).await?;
            }
            Some(other) => {
                let problem = format!("{other} is not supported: --call has build and check");
                return Err(Status::unknown(problem));
            }
        }
        Ok(wire::FrontendResponse { result: Some(result) })
    }

    /// Finds the other builds that the inputs of a build stand for.
    fn inputs(
        &self,
        id: &str,
        inputs: &BTreeMap<String, wire::Definition>,
    ) -> Result<BTreeMap<String, PendingImages>, Status> {
        let builds = self.builds.lock();
        let mut results = BTreeMap::new();
        for (name, definition) in inputs {
            let other = targets::build_of(definition).filter(|other| other != id);
            let result = other.and_then(|other| builds.get(&other)?.borrow().result.clone());
            let problem = || format!("input {name:?} is not supported: only targets of bake are");
            results.insert(name.clone(), result.ok_or_else(|| Status::unknown(problem()))?);
        }
        Ok(results)
    }

    async fn lint(&self, session: String, attributes: &Attributes) -> Result<Attributes, Status> {
        let request = wire::SolveRequest { session, ..wire::SolveRequest::default() };
        let mut job = parse_job(request, attributes).map_err(Status::unknown)?;
        job.options.request.only_checks = true;
        let (sender, mut events) = mpsc::channel(EVENTS_MAX);
        let mut warnings = vec![];
        let collecting = async {
            while let Some(event) = events.recv().await {
                if let Event::Warnings(found) = event {
                    warnings.extend(found);
                }
            }
        };
        let (outcome, ()) = tokio::join!(job.run(&self.api, sender), collecting);
        Ok(check::lint_result(&outcome, &warnings))
    }

    /// `LLBBridge/Return`: lets `Control/Solve` start the build, or passes it the client's error.
    fn start(&self, id: &str, request: wire::ReturnRequest) -> Result<(), Status> {
        let returned = request.error.map_or(Ok(()), |error| Err(error.into()));
        self.find_or_add_build(id)?.send_modify(|build| build.returned = Some(returned));
        Ok(())
    }

    async fn usage(&self) -> Result<wire::DiskUsageResponse, Status> {
        let builder = self.api.builder().map_err(Status::unimplemented)?.clone();
        let usage = blocking(move || builder.usage()).await;
        let records = (usage.entries > 0).then(|| cache_record(usage.bytes)).into_iter().collect();
        Ok(wire::DiskUsageResponse { records })
    }

    async fn prune(
        &self,
        request: wire::PruneRequest,
    ) -> Result<Answers<wire::UsageRecord>, Status> {
        if request.filters.iter().any(|filter| !filter.is_empty()) || request.free_bytes_min > 0 {
            return Err(Status::invalid_argument(crate::refused::ONLY_AGE_AND_SIZE));
        }
        // Zero means that a limit is not set. Of the two sizes, the larger one is kept.
        let kept_bytes = request.reserved_bytes.max(request.used_bytes_max);
        let used_since = Timestamp(Timestamp::now().0.saturating_sub(request.keep_ns));
        let kept = KeptCache {
            used_since: (request.keep_ns > 0).then_some(used_since),
            bytes: (kept_bytes > 0).then_some(kept_bytes),
        };
        let pruned = self.api.machine.builds.prune(kept).await;
        let bytes = pruned.map_err(|error| Status::unknown(crate::Error::from(error).message))?;
        Ok(stream::iter((bytes > 0).then(|| Ok(cache_record(bytes)))).boxed())
    }
}

/// Waits until `find` returns a value, which another call of the same build provides.
async fn wait_for<T>(build: &watch::Sender<Build>, find: impl Fn(&Build) -> Option<T>) -> T {
    let mut changes = build.subscribe();
    loop {
        if let Some(found) = find(&changes.borrow_and_update()) {
            return found;
        }
        changes.changed().await.expect("the caller has a sender");
    }
}

/// Accepts the Dockerfile frontend, also as an image that `gateway.v0` would run in BuildKit.
fn check_frontend(frontend: &str, options: &Attributes) -> Result<(), Status> {
    let image = if frontend == "gateway.v0" { options.get("source") } else { None };
    match image.map_or(frontend, String::as_str) {
        DOCKERFILE_FRONTEND => Ok(()),
        image if image.trim_start_matches("docker.io/").starts_with("docker/dockerfile") => Ok(()),
        other => Err(Status::unknown(format!(
            "frontend {other:?} is not supported: only Dockerfiles are built"
        ))),
    }
}

fn parse_job(request: wire::SolveRequest, attributes: &Attributes) -> Result<Job, String> {
    let mut options = Options::parse(attributes)?;
    if !request.source_policy.is_empty() {
        return Err("source policies are not supported".to_owned());
    }
    for entitlement in &request.entitlements {
        match entitlement.as_str() {
            "security.insecure" => options.request.allows_insecure = true,
            "network.host" => options.request.allows_host_network = true,
            other => return Err(format!("entitlement {other:?} is not supported")),
        }
    }
    for cache in request.cache.unwrap_or_default().exports {
        let exported = options.export_cache(&cache);
        exported.map_err(|problem| format!("cache export {:?}: {problem}", cache.kind))?;
    }
    let mut outputs = request.exporters;
    // Clients before BuildKit 0.13 send their only output in `exporter`.
    if outputs.is_empty() && !request.exporter.is_empty() {
        outputs.push(Backend { kind: request.exporter, attributes: request.exporter_attributes });
    }
    Ok(Job { options, session: request.session, archive: None, outputs })
}

fn workers(api: &Parts) -> wire::ListWorkersResponse {
    let Platform { architecture, os, .. } = Platform::current();
    let gateway = api.machine.networks.host_gateway();
    let gateway_label = gateway.map(|address| (HOST_GATEWAY.to_owned(), address.to_string()));
    let snapshotter = (SNAPSHOTTER.to_owned(), "overlayfs".to_owned());
    let worker = wire::Worker {
        id: "swarm".to_owned(),
        labels: gateway_label.into_iter().chain([snapshotter]).collect(),
        platforms: vec![wire::Platform { architecture, os }],
    };
    wire::ListWorkersResponse { workers: vec![worker] }
}

/// The features of `LLBBridge` that this daemon offers. Clients only use those that it announces.
fn capabilities() -> wire::PongResponse {
    let ids = [
        "return",
        "importcaches",
        "frontend.caps",
        "frontend.inputs",
        "reference.output",
        "gateway.evaluate",
    ];
    let capabilities = ids.map(|id| wire::Capability { id: id.to_owned(), is_enabled: true });
    wire::PongResponse { capabilities: capabilities.into() }
}

/// The usage record for the whole build cache, whose entries clients do not see.
fn cache_record(size_bytes: u64) -> wire::UsageRecord {
    wire::UsageRecord {
        id: disk::CACHE_ID.to_owned(),
        size_bytes,
        description: disk::CACHE_DESCRIPTION.to_owned(),
    }
}

/// Answers a unary call. On the wire, its response equals a stream with one message.
async fn unary<In, Out, F>(
    request: http::Request<Incoming>,
    handle: impl FnOnce(In) -> F + Send,
) -> http::Response<Body>
where
    In: Message + Default + 'static,
    Out: Message + 'static,
    F: Future<Output = Result<Out, Status>> + Send,
{
    streaming(request, |message| async { Ok(stream::iter([Ok(handle(message).await?)]).boxed()) })
        .await
}

async fn streaming<In, Out, F>(
    request: http::Request<Incoming>,
    handle: impl FnOnce(In) -> F + Send,
) -> http::Response<Body>
where
    In: Message + Default + 'static,
    Out: Message + 'static,
    F: Future<Output = Result<Answers<Out>, Status>> + Send,
{
    let mut handle = Some(handle);
    let service = tower::service_fn(|request: tonic::Request<In>| {
        let answers = handle.take().expect("a call has one request")(request.into_inner());
        async { answers.await.map(Response::new) }
    });
    let mut grpc = tonic::server::Grpc::new(ProstCodec::default());
    grpc.server_streaming(service, request).await
}
