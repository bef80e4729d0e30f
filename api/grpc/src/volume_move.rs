//! RPCs for moves of volumes, and for lists of volumes.

use control_api::{ControlApi, Error, Stopping};
use proto::control as wire;

use crate::convert::texts;

/// Starts the move of a volume to another node, or cancels it if the request says so.
pub(crate) async fn start_or_cancel(
    api: &ControlApi,
    request: wire::MoveVolumeRequest,
) -> Result<wire::MoveVolumeResponse, Error> {
    let wire::MoveVolumeRequest { volume, from, to, .. } = &request;
    if request.dry_run {
        let plan = api.plan_volume_move(volume, unless_empty(from), unless_empty(to))?;
        return Ok(wire::MoveVolumeResponse {
            objections: plan.objections.iter().map(Into::into).collect(),
            plan: Some((&plan).into()),
            ..wire::MoveVolumeResponse::default()
        });
    }
    let id = if request.cancel {
        api.cancel_volume_move(volume, from).await?
    } else {
        let stopping = if request.stop_anyway { Stopping::Anyway } else { Stopping::IfSafe };
        api.move_volume(volume, unless_empty(from), unless_empty(to), stopping).await?
    };
    let mut warnings = texts(&api.risks_of_move(id));
    warnings.extend(api.volume_move_warning(id));
    Ok(wire::MoveVolumeResponse { id, warnings, objections: vec![], plan: None })
}

pub(crate) async fn get(
    api: &ControlApi,
    request: wire::GetVolumeMoveRequest,
) -> Result<wire::GetVolumeMoveResponse, Error> {
    let view = api.get_volume_move(request.id)?;
    Ok(wire::GetVolumeMoveResponse {
        volume_move: Some((&view.volume_move).into()),
        from: view.from,
        to: view.to,
        report: Some((&view.report).into()),
        has_ended: view.has_ended,
        objections: view.objections.iter().map(Into::into).collect(),
    })
}

/// The volumes that must leave the node `request.key`, so that their services can run without it.
pub(crate) async fn list_needed(
    api: &ControlApi,
    request: wire::ListNeededVolumesRequest,
) -> Result<wire::ListNeededVolumesResponse, Error> {
    let volumes = api.needed_volumes(&request.key)?.into_iter().collect();
    Ok(wire::ListNeededVolumesResponse { volumes })
}

pub(crate) async fn list_all(
    api: &ControlApi,
    _: wire::ListSwarmVolumesRequest,
) -> Result<wire::ListSwarmVolumesResponse, Error> {
    Ok((&api.list_volumes()).into())
}

/// `None` for an empty text, with which a request names no node or service.
pub(crate) fn unless_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}
