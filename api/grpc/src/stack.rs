//! RPCs for stacks, and for the histories of deployments.

use control_api::{
    ControlApi, DeployStack, Error, Invalid, ObjectProblem, OutdatedImage, ResolveImages,
    ReturnData, RollbackGoal, SavingRequest,
};
use proto::control as wire;
use proto::control::list_deployments_request::Of;
use proto::control::outdated_image::Latest;
use types::risk::Risk;
use types::stack::home::Access;

use crate::convert::{malformed, object, required};

pub(crate) async fn deploy(
    api: &ControlApi,
    request: wire::DeployStackRequest,
) -> Result<wire::DeployStackResponse, Error> {
    let images = match request.resolve_images() {
        wire::ResolveImages::Always => ResolveImages::Always,
        wire::ResolveImages::Changed => ResolveImages::Changed,
        wire::ResolveImages::Never => ResolveImages::Never,
    };
    let volume_nodes = request.volume_nodes.into_iter().map(|(volume, node)| {
        match node.parse::<types::NodeId>() {
            Ok(id) => Ok((volume, id)),
            Err(_) => {
                Err(Invalid::new("volume_nodes", format!("{node:.70?} is not the ID of a node")))
            }
        }
    });
    let accepted_risks =
        request.accepted_risks.unwrap_or_default().risks.into_iter().map(Risk::try_from);
    let builds = request.builds.into_iter().map(TryInto::try_into).collect::<Result<_, _>>();
    let update_defaults = request.update_defaults.into_iter().map(|(service, defaults)| {
        defaults.try_into().map(|defaults| (service, defaults)).map_err(malformed)
    });
    let deployment = DeployStack {
        update_defaults: update_defaults.collect::<Result<_, _>>()?,
        builds: builds.map_err(malformed)?,
        commit: request.commit.map(TryInto::try_into).transpose().map_err(malformed)?,
        spec: object("spec", request.spec)?,
        prune: request.prune,
        dry_run: request.dry_run,
        images,
        credentials: request.credentials,
        store_credentials: request.store_credentials,
        changes_rules: request.changes_rules,
        saving: SavingRequest {
            stops: request.stops_for_saving,
            saved: request.saved.map(TryInto::try_into).transpose().map_err(malformed)?,
            overwrites_data: request.overwrites_data,
        },
        kept_images: request.kept_images.into_iter().collect(),
        pulled_images: request.pulled_images.into_iter().collect(),
        node: request.node,
        images_from: request.images_from,
        lifetime: request.lifetime.map(std::time::Duration::from_nanos),
        survey: request.survey.unwrap_or_default().try_into().map_err(malformed)?,
        volume_nodes: volume_nodes.collect::<Result<_, Invalid>>()?,
        accepted_risks: accepted_risks.collect::<Result<_, _>>().map_err(malformed)?,
        notes: request.notes.unwrap_or_default().try_into().map_err(malformed)?,
    };
    let result = if request.updates_images {
        Box::pin(api.update_stack_images(deployment)).await
    } else {
        api.deploy_stack(deployment).await
    };
    match result {
        Ok(plan) => Ok(wire::DeployStackResponse {
            plan: Some((&plan).into()),
            problems: vec![],
            volume_nodes: plan
                .volume_nodes
                .into_iter()
                .map(|(volume, node)| (volume, node.to_string()))
                .collect(),
        }),
        // Problems are returned as data, so that the client can locate them in its compose files.
        Err(Error::Objects(problems)) => Ok(wire::DeployStackResponse {
            problems: problems.into_iter().map(problem_to_wire).collect(),
            ..wire::DeployStackResponse::default()
        }),
        Err(error) => Err(error),
    }
}

pub(crate) async fn list_outdated(
    api: &ControlApi,
    request: wire::ListOutdatedImagesRequest,
) -> Result<wire::ListOutdatedImagesResponse, Error> {
    let to_wire = |image: OutdatedImage| wire::OutdatedImage {
        service: image.service.spec.name.clone(),
        image: image.tag.to_string(),
        current_digest: image.current_digest().map(str::to_owned),
        latest: Some(match image.latest_digest() {
            Ok(digest) => Latest::Digest(digest.to_owned()),
            Err(reason) => Latest::Error(reason.to_owned()),
        }),
    };
    let images = Box::pin(api.outdated_images(&request.stack, request.credentials)).await?;
    Ok(wire::ListOutdatedImagesResponse { images: images.into_iter().map(to_wire).collect() })
}

pub(crate) async fn rules(
    api: &ControlApi,
    request: wire::GetStackRulesRequest,
) -> Result<wire::GetStackRulesResponse, Error> {
    let builds = api.reusable_builds(&request.name).await?;
    let stack = api.stack_rules(&request.name)?;
    Ok(wire::GetStackRulesResponse {
        rules: stack.rules.map(|rules| proto::objects::Rules::from(rules).into()),
        directory_volumes: Vec::from_iter(stack.directory_volumes),
        reusable_builds: builds.iter().map(Into::into).collect(),
        notes: Some((&stack.notes).into()),
        // previous release: without these three flags, its client refuses files or saves no data.
        knows_fixed_addresses: true,
        plans_saving: true,
        selects_node: true,
    })
}

pub(crate) async fn stop(
    api: &ControlApi,
    request: wire::StopStackRequest,
) -> Result<wire::StopStackResponse, Error> {
    let plan = api.stop_stack(&request.name, &request.services).await?;
    Ok(wire::StopStackResponse { plan: Some((&plan).into()) })
}

pub(crate) async fn start(
    api: &ControlApi,
    request: wire::StartStackRequest,
) -> Result<wire::StartStackResponse, Error> {
    let plan = api.start_stack(&request.name, &request.services).await?;
    Ok(wire::StartStackResponse { plan: Some((&plan).into()) })
}

pub(crate) async fn roll_back(
    api: &ControlApi,
    request: wire::RollbackStackRequest,
) -> Result<wire::RollbackStackResponse, Error> {
    let goal = match request.to {
        None if request.only_backward => RollbackGoal::Earlier,
        number => number.into(),
    };
    let plan = api.roll_back_stack(&request.name, goal, request.dry_run).await?;
    Ok(wire::RollbackStackResponse { plan: Some((&plan).into()) })
}

pub(crate) async fn roll_back_data(
    api: &ControlApi,
    request: wire::RollbackStackDataRequest,
) -> Result<wire::RollbackStackDataResponse, Error> {
    let wire::RollbackStackDataRequest { name, dry_run, to, present, volumes, attempt, source } =
        request;
    let decoded = volumes.into_iter().map(TryInto::try_into).collect::<Result<_, _>>();
    let volumes = decoded.map_err(malformed)?;
    let request = ReturnData { stack: name, to, dry_run, attempt, present, volumes, source };
    Ok((&Box::pin(api.return_data(request)).await?).into())
}

pub(crate) async fn move_to_node(
    api: &ControlApi,
    request: wire::MoveStackRequest,
) -> Result<wire::MoveStackResponse, Error> {
    let wire::MoveStackRequest { name, to, from, with_plan } = request;
    if !from.is_empty() {
        let invalid = |_| Invalid::new("from", format!("{from:.70?} is not the ID of a node"));
        let id = api.move_stack(&name, from.parse().map_err(invalid)?, &to).await?;
        return Ok(wire::MoveStackResponse { id, ..wire::MoveStackResponse::default() });
    }
    let plan = api.plan_stack_move(&name, &to)?;
    let effects = with_plan.then(|| api.effects_of_stack_move(&name, &plan)).transpose()?;
    let paths = plan.paths.into_iter().map(|(used, node)| wire::MovedPath {
        path: used.path,
        node: node.to_string(),
        is_written: used.access == Access::Write,
        is_created: used.is_created,
    });
    Ok(wire::MoveStackResponse {
        id: 0,
        to: plan.to.to_string(),
        sources: plan.sources.iter().map(ToString::to_string).collect(),
        paths: paths.collect(),
        warnings: plan.warnings,
        plan: effects.as_ref().map(Into::into),
    })
}

pub(crate) async fn remove(
    api: &ControlApi,
    request: wire::RemoveStackRequest,
) -> Result<wire::RemoveStackResponse, Error> {
    let plan = api.remove_stack(&request.name, request.wait).await?;
    Ok(wire::RemoveStackResponse { plan: Some((&plan).into()) })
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
        advice: problem.advice,
    }
}
