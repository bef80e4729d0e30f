//! The request with which a deployment saves the volumes of its stack.

use proto::daemon::{SaveResult, SaveVolumesRequest, SaveVolumesResponse};
use types::deployer::Confinement;
use worker_api::volumes::Volumes;
use worker_api::volumes::saving::{SaveRequest, Subject};

use crate::service::Reply;
use crate::status;

pub(super) async fn save(
    api: &Volumes,
    request: tonic::Request<SaveVolumesRequest>,
) -> Reply<SaveVolumesResponse> {
    let deployer = request.extensions().get::<Confinement>().cloned();
    let SaveVolumesRequest { stack, names, is_unlimited, dry_run, saved } = request.into_inner();
    let request = SaveRequest {
        stack,
        names: names.into_iter().collect(),
        saved: saved.unwrap_or_default().into(),
        is_unlimited,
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
            Subject::Backup(name) => (&mut response.backups, name),
        };
        let omission = result.as_ref().err().map(ToString::to_string);
        list.push(SaveResult { name, size_bytes: result.unwrap_or(0), omission });
    }
    Ok(response)
}
