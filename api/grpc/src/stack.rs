//! RPCs for stacks, and for the histories of deployments.

use control_api::{ControlApi, DeployStack, Error, ObjectProblem, ResolveImages};
use proto::control as wire;
use proto::control::list_deployments_request::Of;

use crate::convert::{object, required};

pub(crate) async fn deploy(
    api: &ControlApi,
    request: wire::DeployStackRequest,
) -> Result<wire::DeployStackResponse, Error> {
    let images = match request.resolve_images() {
        wire::ResolveImages::Always => ResolveImages::Always,
        wire::ResolveImages::Changed => ResolveImages::Changed,
        wire::ResolveImages::Never => ResolveImages::Never,
    };
    let deployment = DeployStack {
        spec: object("spec", request.spec)?,
        prune: request.prune,
        dry_run: request.dry_run,
        images,
        credentials: request.credentials,
        store_credentials: request.store_credentials,
    };
    match api.deploy_stack(deployment).await {
        Ok(plan) => Ok(wire::DeployStackResponse { plan: Some((&plan).into()), problems: vec![] }),
        // Problems are returned as data, so that the client can locate them in its compose files.
        Err(Error::Objects(problems)) => Ok(wire::DeployStackResponse {
            plan: None,
            problems: problems.into_iter().map(problem_to_wire).collect(),
        }),
        Err(error) => Err(error),
    }
}

pub(crate) async fn roll_back(
    api: &ControlApi,
    request: wire::RollbackStackRequest,
) -> Result<wire::RollbackStackResponse, Error> {
    let plan = api.roll_back_stack(&request.name, request.to, request.dry_run).await?;
    Ok(wire::RollbackStackResponse { plan: Some((&plan).into()) })
}

pub(crate) async fn remove(
    api: &ControlApi,
    request: wire::RemoveStackRequest,
) -> Result<wire::RemoveStackResponse, Error> {
    let released_volumes = api.volumes_released_by_stack(&request.name);
    let plan = api.remove_stack(&request.name, request.wait).await?;
    Ok(wire::RemoveStackResponse { plan: Some((&plan).into()), released_volumes })
}

pub(crate) async fn list_deployments(
    api: &ControlApi,
    request: wire::ListDeploymentsRequest,
) -> Result<wire::ListDeploymentsResponse, Error> {
    let views = match required("of", request.of)? {
        Of::Service(key) => api.service_history(&key)?,
        Of::Stack(name) => api.stack_history(&name)?,
    };
    let deployments = views.iter().map(Into::into).collect();
    Ok(wire::ListDeploymentsResponse { deployments })
}

fn problem_to_wire(problem: ObjectProblem) -> wire::ObjectProblem {
    wire::ObjectProblem {
        kind: problem.kind.to_string(),
        name: problem.name,
        field: problem.field,
        value: problem.value,
        problem: problem.problem,
    }
}
