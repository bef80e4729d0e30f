//! The request with which a deployment saves the volumes of its stack.

use proto::daemon::{
    AdvanceSaveRequest, AdvanceSaveResponse, SaveResult, SaveVolumesRequest, SaveVolumesResponse,
};
use types::deployer::Confinement;
use worker_api::volumes::Volumes;
use worker_api::volumes::saving::{SaveRequest, Saved, Subject};

use crate::service::Reply;
use crate::status;

pub(super) async fn save(
    api: &Volumes,
    request: tonic::Request<SaveVolumesRequest>,
) -> Reply<SaveVolumesResponse> {
    let deployer = request.extensions().get::<Confinement>().cloned();
    let SaveVolumesRequest { stack, names, is_unlimited, dry_run, saved, commands, meeting } =
        request.into_inner();
    let parse = |(task, command): (String, String)| match task.parse() {
        Ok(id) => Ok((id, command)),
        Err(_) => Err(tonic::Status::invalid_argument(format!("{task:.70?} is no ID of a task"))),
    };
    let request = SaveRequest {
        stack,
        names: names.into_iter().collect(),
        saved: saved.unwrap_or_default().into(),
        commands: commands.into_iter().map(parse).collect::<Result<_, _>>()?,
        meeting,
        allows_long_pause: is_unlimited,
        dry_run,
        deployer,
    };
    let report = api.save(request).await.map_err(status::of)?;
    let mut response = SaveVolumesResponse {
        pause_nanos: report.pause.unwrap_or_default().as_nanos().try_into().unwrap_or(u64::MAX),
        ..SaveVolumesResponse::default()
    };
    for (subject, result) in report.results {
        let (list, name) = match subject {
            Subject::Volume(name) => (&mut response.volumes, name),
            Subject::Memory(name) => (&mut response.volumes, format!("the memory of {name}")),
            Subject::Backup(name) => (&mut response.backups, name),
        };
        let omission = result.as_ref().err().map(ToString::to_string);
        let Saved { size_bytes, entry } = result.unwrap_or_default();
        list.push(SaveResult { name, size_bytes, omission, entry: entry.as_ref().map(Into::into) });
    }
    Ok(response)
}

pub(super) async fn advance_save(
    api: &Volumes,
    request: AdvanceSaveRequest,
) -> Reply<AdvanceSaveResponse> {
    api.advance_save(request.meeting, request.step().into()).await;
    Ok(AdvanceSaveResponse {})
}
