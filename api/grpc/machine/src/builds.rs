//! Service for image builds.
//!
//! A build is one RPC with a stream in each direction. After the client has described the build,
//! the roles are reversed: the node requests what it needs, one thing at a time, and the client
//! answers. Progress and the data of SSH agents can pass at any time.
//!
//! ```text
//! client                      node
//! Start                  ->
//!                        <-   List        the files of a context
//! Listing ...            ->
//!                        <-   Read        some of these files
//! Content ...            ->
//!                        <-   Step, Output ...
//!                        <-   Built or Failure
//! ```

mod agents;
mod client;
mod confine;
mod convert;
mod delivery;
mod shells;

use std::io::{BufWriter, Write};

use background::on_thread;
use proto::SHELL_KEY;
use proto::builds as wire;
use proto::builds::build_request::Request as Part;
use proto::builds::build_response::Response as Event;
use proto::builds::builds_server::Builds;
use proto::containers::exec_response::Response as ShellEvent;
use proto::containers::{ExecRequest, ExecResponse};
use proto::rpc::{Responses, Streaming};
use tokio::sync::{OwnedMutexGuard, mpsc};
use tonic::{Request, Status};
use types::deployer::Confinement;
use worker_api::MachineApi;
use worker_api::builds::{Builder, Client as _, Error, KeptCache, StepState};

use crate::chunks::{CHUNK_BYTES, ChunkWriter};
use crate::responder::Responder;
use crate::service::{Reply, service};
use crate::streams::{RESPONSES_MAX, exec};
use crate::turns::Ticket;
use crate::{BuildingDeployers, ExitCode, TasksOnly, status};
use client::RemoteClient;
use delivery::Delivery;
use shells::{Shell, Shells};

/// The number of the step that shows a wait. The builder, which counts upward, never reaches it.
const WAITING_STEP: u32 = u32::MAX;

/// Builds images for users of this machine, and for those that a manager has permitted.
#[derive(Clone)]
pub struct BuildsService(State);

#[derive(Clone)]
struct State {
    api: MachineApi,
    shells: Shells,
    deployers: BuildingDeployers,
    responder: Responder,
}

impl BuildsService {
    #[must_use]
    pub fn new(api: MachineApi, deployers: BuildingDeployers) -> Self {
        let responder = Responder::new("build", RESPONSES_MAX);
        Self(State { api, shells: Shells::default(), deployers, responder })
    }
}

impl State {
    fn builder(&self) -> Result<Builder, Status> {
        self.api.builds.builder().cloned().map_err(status::of)
    }
}

service! {
    impl Builds for BuildsService;
    messages {
        read_step(wire::ReadStepRequest) -> Responses<wire::ReadStepResponse>;
        get_usage(wire::GetUsageRequest) -> wire::GetUsageResponse;
        prune(wire::PruneRequest) -> wire::PruneResponse;
    }
    requests with metadata {
        build(Streaming<wire::BuildRequest>) -> Responses<wire::BuildResponse>;
        shell(Streaming<ExecRequest>) -> Responses<ExecResponse>;
    }
}

async fn build(
    state: &State,
    request: Request<Streaming<wire::BuildRequest>>,
) -> Reply<Responses<wire::BuildResponse>> {
    let builder = state.builder()?;
    // Requests of clients that may not control this machine carry the marker `TasksOnly`.
    let is_local_client = request.extensions().get::<TasksOnly>().is_none();
    let deployer = request.extensions().get::<Confinement>().cloned();
    let mut requests = request.into_inner();
    let first = requests.message().await?.and_then(|message| message.request);
    let Some(Part::Start(start)) = first else {
        return Err(Status::invalid_argument("the first message must describe the build"));
    };
    if start.allows_insecure && !is_local_client {
        let problem = "security.insecure is only allowed on the socket of the node that builds";
        return Err(Status::permission_denied(problem));
    }
    let mut delivery = Delivery::new(builder, state.api.images.clone(), &start)
        .map_err(Status::invalid_argument)?;
    let mut ticket = None;
    if let Some(deployer) = deployer {
        ticket = Some(state.deployers.enqueue(&deployer)?);
        confine::apply(deployer, &start, &mut delivery.request)
            .map_err(Status::failed_precondition)?;
    }
    let shells = state.shells.clone();
    Ok(state.responder.respond(|responses| async move {
        let client = RemoteClient::new(responses, &start, shells);
        let building = async {
            let _turn = match ticket {
                Some(ticket) => Some(wait_for_turn(ticket, &client).await),
                None => None,
            };
            Box::pin(delivery.run(&client)).await
        };
        let built = tokio::select! {
            built = building => built,
            reason = client.receive(requests) => Err(Error::Client(reason)),
        };
        let response = Some(match built {
            Ok(built) => Event::Built(convert::built_to_wire(&built)),
            Err(error) => Event::Failure(convert::failure_to_wire(&error)),
        });
        Ok(Some(wire::BuildResponse { response }))
    }))
}

/// Shows the wait for the deployer's earlier builds as a step, if there are any.
async fn wait_for_turn(ticket: Ticket, client: &RemoteClient) -> OwnedMutexGuard<()> {
    if ticket.is_free() {
        return ticket.turn().await;
    }
    let step = |state| worker_api::builds::Event::Step {
        number: WAITING_STEP,
        title: "waiting for the earlier builds of this deployer".to_owned().into(),
        state,
    };
    client.report(step(StepState::Started)).await;
    let turn = ticket.turn().await;
    client.report(step(StepState::Completed)).await;
    turn
}

/// Connects the client to the debugging shell of a failed step, whose key the build has sent to it.
async fn shell(
    state: &State,
    request: Request<Streaming<ExecRequest>>,
) -> Reply<Responses<ExecResponse>> {
    let key = request.metadata().get(SHELL_KEY).and_then(|value| value.to_str().ok());
    let shell = key.and_then(|key| state.shells.take(key));
    let Shell { process, in_use } =
        shell.ok_or_else(|| Status::not_found("the build has no shell"))?;
    Ok(state.responder.respond(|responses| async move {
        let unread_code = ExitCode::default();
        let result = exec::connect(process, request.into_inner(), &responses, &unread_code).await;
        // The build waits until this sender is dropped.
        drop(in_use);
        Ok(Some(exec::response(ShellEvent::Result(result?))))
    }))
}

/// Sends the cached result of a step to a build on another node; nothing if the cache has none.
async fn read_step(
    state: &State,
    request: wire::ReadStepRequest,
) -> Reply<Responses<wire::ReadStepResponse>> {
    let builder = state.builder()?;
    let key =
        request.key.parse().map_err(|_| Status::invalid_argument("the key is not a digest"))?;
    Ok(state.responder.respond(|responses| async move {
        let message = |data| wire::ReadStepResponse { data };
        let sent = send_output(responses, message, move |out| builder.write_step(key, out));
        sent.await.map_err(|error| Status::internal(failure::chain(&error)))?;
        Ok(None)
    }))
}

async fn get_usage(state: &State, _: wire::GetUsageRequest) -> Reply<wire::GetUsageResponse> {
    let usage = state.api.builds.usage().await;
    Ok(wire::GetUsageResponse {
        entries: usage.entries as u64,
        bytes: usage.bytes,
        // previous release: without this flag, its client refuses to prune a part of the cache.
        keeps_parts: true,
    })
}

async fn prune(state: &State, request: wire::PruneRequest) -> Reply<wire::PruneResponse> {
    let kept = KeptCache {
        used_since: request.kept_since.map(types::Timestamp),
        bytes: request.kept_bytes,
    };
    let reclaimed_bytes = state.api.builds.prune(kept).await.map_err(status::of)?;
    Ok(wire::PruneResponse { reclaimed_bytes })
}

/// Runs `write` on its own thread, and sends its output in chunks, each wrapped by `message`.
async fn send_output<T: Send + 'static>(
    responses: mpsc::Sender<Result<T, Status>>,
    message: impl Fn(Vec<u8>) -> T + Send + 'static,
    write: impl FnOnce(&mut dyn Write) -> Result<(), Error> + Send + 'static,
) -> Result<(), Error> {
    let sending = on_thread(move || {
        let mut out = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter { responses, message });
        write(&mut out)?;
        out.flush().map_err(|error| Error::Client(error.to_string()))
    });
    sending.await
}
