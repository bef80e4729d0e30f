//! RPCs for nodes.

use std::time::Duration;

use control_api::{ControlApi, DrainOrder, DrainedVolumes, Error, NodeView, Stopping};
use proto::control as wire;
use types::drain::STEP_TIMEOUT_DEFAULT;
use types::reboot::BootId;

use crate::convert::{filters, object, parse, texts, version};

pub(crate) async fn list(
    api: &ControlApi,
    request: wire::ListNodesRequest,
) -> Result<wire::ListNodesResponse, Error> {
    let listed = api.list_nodes(&filters(request.filters))?;
    Ok(wire::ListNodesResponse {
        nodes: listed.nodes.iter().map(view_to_wire).collect(),
        self_id: listed.self_id.to_string(),
    })
}

pub(crate) async fn get(
    api: &ControlApi,
    request: wire::GetNodeRequest,
) -> Result<wire::GetNodeResponse, Error> {
    let view = api.get_node(&request.key)?;
    let drain_progress = api.drain_progress(&view.node).unwrap_or_default();
    Ok(wire::GetNodeResponse { node: Some(view_to_wire(&view)), drain_progress })
}

pub(crate) async fn drain(
    api: &ControlApi,
    request: wire::DrainNodeRequest,
) -> Result<wire::DrainNodeResponse, Error> {
    let order = DrainOrder {
        volumes: if request.move_volumes { DrainedVolumes::Move } else { DrainedVolumes::Stay },
        stopping: if request.stop_anyway { Stopping::Anyway } else { Stopping::IfSafe },
        boot_id: BootId::new(&request.boot_id),
        step_timeout: request.step_timeout.map_or(STEP_TIMEOUT_DEFAULT, Duration::from_nanos),
    };
    api.drain_node(&request.key, order).await?;
    Ok(wire::DrainNodeResponse {})
}

pub(crate) async fn update(
    api: &ControlApi,
    request: wire::UpdateNodeRequest,
) -> Result<wire::UpdateNodeResponse, Error> {
    let spec = object("spec", request.spec)?;
    let id = parse("id", &request.id)?;
    let node = api.update_node(id, version(request.version), spec).await?;
    Ok(wire::UpdateNodeResponse { node: Some(view_to_wire(&node)) })
}

pub(crate) async fn plan(
    api: &ControlApi,
    request: wire::PlanNodeRequest,
) -> Result<wire::PlanNodeResponse, Error> {
    let spec = object("spec", request.spec)?;
    let volumes = if request.move_volumes { DrainedVolumes::Move } else { DrainedVolumes::Stay };
    let plan = api.plan_node_update(&request.key, spec, volumes).await?;
    Ok(wire::PlanNodeResponse { plan: Some((&plan).into()) })
}

pub(crate) async fn remove(
    api: &ControlApi,
    request: wire::RemoveNodeRequest,
) -> Result<wire::RemoveNodeResponse, Error> {
    let abandoned_volumes = api.volumes_forgotten_with(&request.key);
    let warnings = texts(&api.risks_of_node_removal(&request.key));
    let id = api.remove_node(&request.key, request.force).await?;
    Ok(wire::RemoveNodeResponse {
        id: id.to_string(),
        abandoned_volumes,
        warnings,
        lost_volumes: api.lost_volumes(id).iter().map(Into::into).collect(),
    })
}

pub(crate) async fn abandon_volumes(
    api: &ControlApi,
    request: wire::AbandonVolumesRequest,
) -> Result<wire::AbandonVolumesResponse, Error> {
    api.abandon_volumes(&request.key, &request.volumes).await?;
    Ok(wire::AbandonVolumesResponse {})
}

fn view_to_wire(view: &NodeView) -> wire::NodeView {
    wire::NodeView {
        node: Some((&*view.node).into()),
        leader: view.leader,
        reachable: view.reachable,
    }
}
