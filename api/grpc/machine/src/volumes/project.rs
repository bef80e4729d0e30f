//! The files of projects in streams of messages.

use std::io::Read;
use std::time::Duration;

use proto::daemon::{CompareFilesResponse, ProjectFilesRequest, StageFilesResponse};
use proto::rpc::Streaming;
use tokio_stream::StreamExt as _;
use tonic::{Request, Status};
use types::deployer::Confinement;
use worker_api::volumes::Volumes;

use super::archives::with_reader;
use crate::service::Reply;

/// Ends the transfer of a client that has disappeared, because further transfers may wait for it.
const SILENCE_MAX: Duration = Duration::from_secs(120);

pub(super) async fn compare_files(
    api: &Volumes,
    request: Request<Streaming<ProjectFilesRequest>>,
) -> Reply<CompareFilesResponse> {
    let comparison =
        receive(request, |name, deployer, input| api.compare_files(name, deployer, input)).await?;
    Ok(CompareFilesResponse { comparison: comparison.to_json() })
}

pub(super) async fn stage_files(
    api: &Volumes,
    request: Request<Streaming<ProjectFilesRequest>>,
) -> Reply<StageFilesResponse> {
    receive(request, |name, deployer, input| api.stage_files(name, deployer, input)).await?;
    Ok(StageFilesResponse {})
}

/// Runs `work` with the volume, the deployer and the data of a request.
async fn receive<T, F: Future<Output = Result<T, worker_api::Error>>>(
    request: Request<Streaming<ProjectFilesRequest>>,
    work: impl FnOnce(String, Option<Confinement>, Box<dyn Read + Send>) -> F,
) -> Reply<T> {
    let deployer = request.extensions().get::<Confinement>().cloned();
    let mut messages = request.into_inner();
    let missing = || Status::invalid_argument("the first message must name the volume");
    let ProjectFilesRequest { volume, chunk } = messages.message().await?.ok_or_else(missing)?;
    let chunks = messages.timeout(SILENCE_MAX).map(|received| match received {
        Ok(message) => message.map(|message| message.chunk),
        Err(_) => Err(Status::deadline_exceeded("the client has stopped sending")),
    });
    with_reader(chunk, Box::pin(chunks), |input| work(volume, deployer, input)).await
}
