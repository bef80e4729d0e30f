//! RPCs for scheduled backups and their restores.

use control_api::{ControlApi, Error, RestoreEffects, RestoreService, Restoring};
use proto::control as wire;
use types::backup::{Origin, Replay, RestoreKind};

use crate::convert::{malformed, texts};
use crate::volume_move::unless_empty;

pub(crate) async fn list(
    api: &ControlApi,
    request: wire::ListBackupsRequest,
) -> Result<wire::ListBackupsResponse, Error> {
    let list = api.list_backups();
    let unnamed = if request.with_unnamed { api.unnamed_data() } else { vec![] };
    Ok(wire::ListBackupsResponse {
        address: list.address,
        backups: list.backups.iter().map(Into::into).collect(),
        unsaved_services: list.unsaved_services,
        is_drill: list.is_drill,
        saves_all: list.saves_all,
        unnamed: unnamed.iter().map(Into::into).collect(),
    })
}

pub(crate) async fn finish_upgrade(
    api: &ControlApi,
    _: wire::FinishUpgradeRequest,
) -> Result<wire::FinishUpgradeResponse, Error> {
    api.finish_upgrade().await?;
    Ok(wire::FinishUpgradeResponse {})
}

pub(crate) async fn run(
    api: &ControlApi,
    request: wire::RunBackupRequest,
) -> Result<wire::RunBackupResponse, Error> {
    let key = unless_empty(&request.key);
    let records =
        if request.is_test { api.test_backup(key).await? } else { api.run_backup(key).await? };
    Ok(wire::RunBackupResponse { records: records.iter().map(Into::into).collect() })
}

pub(crate) async fn restore(
    api: &ControlApi,
    request: wire::RestoreServiceRequest,
) -> Result<wire::RestoreServiceResponse, Error> {
    let kind = match (request.copy, request.is_switched_off) {
        (true, _) => RestoreKind::Copy,
        (false, true) => RestoreKind::SwitchedOff,
        (false, false) => RestoreKind::Replace,
    };
    let origin = request.origin.map(Origin::try_from).transpose().map_err(malformed)?;
    let restore = RestoreService {
        key: &request.key,
        slot: Some(request.slot).filter(|slot| *slot != 0),
        snapshot: &request.snapshot,
        origin: origin.as_ref(),
        to: unless_empty(&request.to),
        kind,
        repeats_migrations: request.repeats_migrations,
        paths: &request.paths,
        replay: request
            .follows_log
            .then(|| Replay { time: types::Timestamp(request.time), ..Replay::default() }),
    };
    let respond = |RestoreEffects { node, paths, other_services }| wire::RestoreServiceResponse {
        node,
        paths: Vec::from_iter(paths),
        other_services: Vec::from_iter(other_services),
        ..Default::default()
    };
    if request.is_preview {
        return api.preview_restore(restore).map(respond);
    }
    Ok(match api.restore_service(restore).await? {
        Restoring::Started(id) => wire::RestoreServiceResponse {
            id,
            warnings: texts(&api.risks_of_move(id))
                .into_iter()
                .chain(origin.as_ref().and_then(|_| api.warning_of_partial_restore(id)))
                .collect(),
            ..respond(api.effects_of_restore(id))
        },
        Restoring::NeedsConfirmation(absent_node) => {
            wire::RestoreServiceResponse { absent_node, ..Default::default() }
        }
    })
}
