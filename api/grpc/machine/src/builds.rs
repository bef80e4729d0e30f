//! Service for image builds.

mod agents;
mod client;
mod convert;
mod delivery;
mod shells;

use std::io::{self, BufWriter, Write};

use background::on_thread;
use proto::SHELL_KEY;
use proto::builds as wire;
use proto::builds::build_request::Request as Part;
use proto::builds::build_response::Response as Event;
use proto::builds::builds_server::Builds;
use proto::containers::exec_response::Response as ShellEvent;
use proto::containers::{ExecRequest, ExecResponse};
use proto::rpc::{Responses, Streaming};
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status};
use worker_api::MachineApi;
use worker_api::builds::{Builder, Error, KeptCache};

use crate::streams::{exec, respond};
use crate::{ExitCode, TasksOnly, status};
use client::RemoteClient;
use delivery::Delivery;
use shells::Shells;

/// Size of the parts of an archive in bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// Builds images for users of this machine, and for those that a manager has permitted.
#[derive(Clone)]
pub struct BuildsService {
    api: MachineApi,
    shells: Shells,
    builds: TaskTracker,
}

impl BuildsService {
    #[must_use]
    pub fn new(api: MachineApi) -> Self {
        Self { api, shells: Shells::default(), builds: TaskTracker::new() }
    }

    fn builder(&self) -> Result<Builder, Status> {
        self.api.builds.builder().cloned().map_err(status::of)
    }
}

#[boxed::future]
impl Builds for BuildsService {
    async fn build(
        &self,
        request: Request<Streaming<wire::BuildRequest>>,
    ) -> Result<Response<Responses<wire::BuildResponse>>, Status> {
        let builder = self.builder()?;
        let is_local = request.extensions().get::<TasksOnly>().is_none();
        let mut requests = request.into_inner();
        let first = requests.message().await?.and_then(|message| message.request);
        let Some(Part::Start(start)) = first else {
            let problem = "the first message must describe the build";
            return Err(Status::invalid_argument(problem));
        };
        if start.allows_insecure && !is_local {
            let problem = "security.insecure is only allowed on the socket of the node that builds";
            return Err(Status::permission_denied(problem));
        }
        let delivery = Delivery::new(builder, self.api.images.clone(), &start)
            .map_err(Status::invalid_argument)?;
        let shells = self.shells.clone();
        Ok(Response::new(respond(&self.builds, |responses| async move {
            let client = RemoteClient::new(responses, &start, shells);
            let built = tokio::select! {
                built = Box::pin(delivery.run(&client)) => built,
                reason = client.receive(requests) => Err(Error::Client(reason)),
            };
            let response = Some(match built {
                Ok(built) => Event::Built(convert::built(&built)),
                Err(error) => Event::Failure(convert::failure(&error)),
            });
            Ok(Some(wire::BuildResponse { response }))
        })))
    }

    async fn shell(
        &self,
        request: Request<Streaming<ExecRequest>>,
    ) -> Result<Response<Responses<ExecResponse>>, Status> {
        let key = request.metadata().get(SHELL_KEY).and_then(|value| value.to_str().ok());
        let shell = key.and_then(|key| self.shells.take(key));
        let (process, used) = shell.ok_or_else(|| Status::not_found("the build has no shell"))?;
        Ok(Response::new(respond(&self.builds, |responses| async move {
            let code = ExitCode::default();
            let result = exec::connect(process, request.into_inner(), &responses, &code).await;
            drop(used);
            Ok(Some(exec::response(ShellEvent::Result(result?))))
        })))
    }

    async fn read_step(
        &self,
        request: Request<wire::ReadStepRequest>,
    ) -> Result<Response<Responses<wire::ReadStepResponse>>, Status> {
        let builder = self.builder()?;
        let key = request
            .get_ref()
            .key
            .parse()
            .map_err(|_| Status::invalid_argument("the key is not a digest"))?;
        Ok(Response::new(respond(&self.builds, |responses| async move {
            let message = |data| wire::ReadStepResponse { data };
            let sent = send_written(responses, message, move |out| builder.write_step(key, out));
            sent.await.map_err(|error| internal(&error))?;
            Ok(None)
        })))
    }

    async fn get_usage(
        &self,
        _: Request<wire::GetUsageRequest>,
    ) -> Result<Response<wire::GetUsageResponse>, Status> {
        let usage = self.api.builds.usage().await;
        Ok(Response::new(wire::GetUsageResponse {
            entries: usage.entries as u64,
            bytes: usage.bytes,
            keeps_parts: true,
        }))
    }

    async fn prune(
        &self,
        request: Request<wire::PruneRequest>,
    ) -> Result<Response<wire::PruneResponse>, Status> {
        let request = request.into_inner();
        let kept = KeptCache {
            used_since: request.kept_since.map(types::Timestamp),
            bytes: request.kept_bytes,
        };
        let reclaimed_bytes = self.api.builds.prune(kept).await.map_err(status::of)?;
        Ok(Response::new(wire::PruneResponse { reclaimed_bytes }))
    }
}

fn internal(error: &Error) -> Status {
    Status::internal(failure::chain(error))
}

/// Sends what a blocking function writes, in messages.
async fn send_written<T: Send + 'static>(
    responses: mpsc::Sender<Result<T, Status>>,
    message: impl Fn(Vec<u8>) -> T + Send + 'static,
    write: impl FnOnce(&mut dyn Write) -> Result<(), Error> + Send + 'static,
) -> Result<(), Error> {
    let sending = on_thread(move || {
        let send = |data| responses.blocking_send(Ok(message(data))).is_ok();
        let mut out = BufWriter::with_capacity(CHUNK_BYTES, Messages(send));
        write(&mut out)?;
        out.flush().map_err(|error| Error::Client(error.to_string()))
    });
    sending.await
}

/// Writes to a function that returns whether the client is still there.
struct Messages<F>(F);

impl<F: Fn(Vec<u8>) -> bool> Write for Messages<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let part = &bytes[..bytes.len().min(CHUNK_BYTES)];
        if part.is_empty() || self.0(part.to_vec()) {
            Ok(part.len())
        } else {
            Err(io::ErrorKind::ConnectionAborted.into())
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
