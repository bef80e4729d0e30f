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
use super::messages::{self as wire, Attributes, Name, Typed};
use super::options::Options;
use super::status::Steps;
use super::{SILENCE_TIMEOUT, check, targets};
use crate::api::Parts;
use crate::disk;

/// Maximum numbers of concurrent calls and of unfinished builds on one connection.
const CALLS_MAX: u32 = 1000;
const BUILDS_MAX: usize = 400;
const FRONTEND: &str = "dockerfile.v0";
/// Clients only allow multi-platform builds, image archives and registry caches if the worker has
/// this label.
const SNAPSHOTTER: &str = "org.mobyproject.buildkit.worker.snapshotter";
/// Clients replace `host-gateway` with the address in this label.
const HOST_GATEWAY: &str = "org.mobyproject.buildkit.worker.moby.host-gateway-ip";

type Answers<T> = BoxStream<'static, Result<T, Status>>;
/// The images that a build has produced, for other builds that use it as a context.
type Images = Result<Vec<PinnedImage>, Status>;

/// Answers the calls on a connection.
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
    /// `Control/Solve` takes both senders, and `Control/Status` takes `events`.
    event_sender: Option<mpsc::Sender<Event>>,
    events: Option<mpsc::Receiver<Event>>,
    result_sender: Option<oneshot::Sender<Images>>,
    result: Option<Shared<oneshot::Receiver<Images>>>,
    /// The results of the other builds that this one uses as contexts, by the client's names.
    inputs: BTreeMap<String, Shared<oneshot::Receiver<Images>>>,
}

impl Control {
    async fn answer(self: Arc<Self>, request: http::Request<Incoming>) -> http::Response<Body> {
        self.is_used.store(true, Ordering::Relaxed);
        let id = request
            .headers()
            .get("buildkit-controlapi-buildid")
            .and_then(|id| id.to_str().ok())
            .unwrap_or_default()
            .to_owned();
        let path = request.uri().path().to_owned();
        match path.strip_prefix("/moby.buildkit.v1.").unwrap_or_default() {
            "Control/ListWorkers" => {
                unary(request, |()| async move { Ok(workers(&self.api)) }).await
            }
            "Control/Solve" => {
                unary(request, |message| async move { self.solve(message).await }).await
            }
            "Control/Status" => {
                streaming(request, |message| async move { self.status(&message) }).await
            }
            "Control/DiskUsage" => unary(request, |()| async move { self.usage().await }).await,
            "Control/Prune" => {
                streaming(request, |message| async move { self.prune(message).await }).await
            }
            "frontend.LLBBridge/Ping" => unary(request, |()| async { Ok(capabilities()) }).await,
            "frontend.LLBBridge/Solve" => {
                unary(request, |message| async move { self.describe(&id, message).await }).await
            }
            // Nothing is evaluated here: a build starts after `Return`, and the builds that need
            // its result wait for it.
            "frontend.LLBBridge/Evaluate" => unary(request, |()| async { Ok(()) }).await,
            "frontend.LLBBridge/Return" => {
                unary(request, |message| async move { self.start(&id, message) }).await
            }
            _ => Status::unimplemented(format!("{path} is not supported")).into_http(),
        }
    }

    fn find_or_add_build(&self, id: &str) -> Result<watch::Sender<Build>, Status> {
        let mut builds = self.builds.lock();
        if builds.len() >= BUILDS_MAX && !builds.contains_key(id) {
            // Forget the builds that have started and that no call uses any longer.
            builds.retain(|_, build| build.borrow().returned.is_none() || build.sender_count() > 1);
            if builds.len() >= BUILDS_MAX {
                return Err(Status::resource_exhausted(format!(
                    "{BUILDS_MAX} builds are in progress"
                )));
            }
        }
        let build = builds.entry(id.to_owned()).or_insert_with(|| {
            let (sender, events) = mpsc::channel(EVENTS_MAX);
            let (result_sender, result) = oneshot::channel();
            watch::Sender::new(Build {
                result_sender: Some(result_sender),
                result: Some(result.shared()),
                event_sender: Some(sender),
                events: Some(events),
                ..Build::default()
            })
        });
        Ok(build.clone())
    }

    async fn solve(&self, request: wire::SolveRequest) -> Result<wire::SolveResponse, Status> {
        let build = self.find_or_add_build(&request.id)?;
        let mut senders = None;
        build.send_modify(|build| {
            senders = build.event_sender.take().zip(build.result_sender.take());
            build.session.get_or_insert_with(|| request.session.clone());
        });
        let (events, result) =
            senders.ok_or_else(|| Status::already_exists("another build has this ID"))?;
        let delivered = Box::pin(self.run(&build, request, events)).await;
        // The result has no receiver unless this build is a context of another one.
        drop(result.send(delivered.clone().map(|delivered| delivered.pinned)));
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
                Some(state.returned.clone()?.map(|()| state.options.clone()))
            });
            returned.await?
        } else {
            check_frontend(&request.frontend, &request.options)?;
            Some(request.options.clone())
        };
        // A client that only lints or reads the capabilities describes no build, so nothing runs.
        let Some(attributes) = attributes else { return Ok(Delivered::default()) };
        let mut job = job(request, &attributes).map_err(Status::unknown)?;
        for (name, input) in std::mem::take(&mut job.options.inputs) {
            let missing =
                || Status::unknown(format!("the target for the context {name} was not built"));
            let result = build.borrow().inputs.get(&input).cloned();
            let images = result.ok_or_else(missing)?.await.map_err(|_| missing())??;
            job.options.use_target(name, images);
        }
        let outcome = job.run(&self.api, events).await;
        match &outcome.result {
            Ok(delivered) => Ok(delivered.clone()),
            Err(failure) => Err(check::status(&outcome, failure)),
        }
    }

    fn status(&self, Name { name: id }: &Name) -> Result<Answers<wire::StatusResponse>, Status> {
        let mut events = None;
        self.find_or_add_build(id)?.send_modify(|build| events = build.events.take());
        let mut events =
            events.ok_or_else(|| Status::already_exists("the progress has a reader"))?;
        let events = stream::poll_fn(move |context| events.poll_recv(context));
        let mut steps = Steps::new(id);
        Ok(events.map(move |event| Ok(steps.status(event, Timestamp::now()))).boxed())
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
        match request.options.get("requestid").map(String::as_str) {
            None => {
                let inputs = self.inputs(id, &request.inputs)?;
                build.send_modify(|build| {
                    build.options = Some(request.options);
                    build.inputs = inputs;
                });
                result.reference = Some(wire::ResultReference {
                    id: id.to_owned(),
                    definition: Some(targets::definition(id)),
                });
            }
            Some("frontend.lint") => {
                let session = wait_for(&build, |build| build.session.clone()).await;
                result.metadata = self.lint(session, &request.options).await?;
            }
            Some(other) => {
                return Err(Status::unknown(format!(
                    "{other} is not supported: --call has build and check"
                )));
            }
        }
        Ok(wire::FrontendResponse { result: Some(result) })
    }

    /// Finds the other builds that the inputs of a build stand for.
    fn inputs(
        &self,
        id: &str,
        inputs: &BTreeMap<String, wire::Definition>,
    ) -> Result<BTreeMap<String, Shared<oneshot::Receiver<Images>>>, Status> {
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
        let mut job = job(request, attributes).map_err(Status::unknown)?;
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
        Ok(check::result(&outcome, &warnings))
    }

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
        let kept = KeptCache {
            used_since: (request.keep_ns > 0)
                .then(|| Timestamp(Timestamp::now().0.saturating_sub(request.keep_ns))),
            bytes: Some(request.reserved_bytes.max(request.used_bytes_max))
                .filter(|bytes| *bytes > 0),
        };
        let bytes = disk::prune_cache(&self.api, kept)
            .await
            .map_err(|error| Status::unknown(error.message))?;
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
        FRONTEND => Ok(()),
        image if image.trim_start_matches("docker.io/").starts_with("docker/dockerfile") => Ok(()),
        other => Err(Status::unknown(format!(
            "frontend {other:?} is not supported: only Dockerfiles are built"
        ))),
    }
}

fn job(request: wire::SolveRequest, attributes: &Attributes) -> Result<Job, String> {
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
    if outputs.is_empty() && !request.exporter.is_empty() {
        outputs.push(Typed { kind: request.exporter, attributes: request.exporter_attributes });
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
