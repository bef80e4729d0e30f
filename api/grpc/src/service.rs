//! RPCs for services, and for their tasks, logs and HTTP routes.

use control_api::{
    ControlApi, Error, ImageOptions, ImageSource, ServiceProgress, ServiceView, UpdateService,
    UpdateTo,
};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use proto::control as wire;
use proto::control::plan_service_request::Change;
use types::deployment::progress::TaskProgress;
use types::deployment::verdict::Goal;

use crate::convert::{enum_value, filters, object, parse, required, texts, version};

pub(crate) async fn create(
    api: &ControlApi,
    request: wire::CreateServiceRequest,
) -> Result<wire::CreateServiceResponse, Error> {
    let spec = object("spec", request.spec)?;
    let created = api.create_service_with(spec, image_options_from_wire(request.image)).await?;
    Ok(wire::CreateServiceResponse {
        service: Some((&*created.service).into()),
        warnings: created.warnings,
        risks: created.risks.iter().map(Into::into).collect(),
    })
}

pub(crate) async fn list(
    api: &ControlApi,
    request: wire::ListServicesRequest,
) -> Result<wire::ListServicesResponse, Error> {
    let services = api.list_services(&filters(request.filters))?;
    Ok(wire::ListServicesResponse { services: services.iter().map(view_to_wire).collect() })
}

pub(crate) async fn get(
    api: &ControlApi,
    request: wire::GetServiceRequest,
) -> Result<wire::GetServiceResponse, Error> {
    let service = Some(view_to_wire(&api.get_service(&request.key)?));
    Ok(wire::GetServiceResponse { service })
}

pub(crate) async fn update(
    api: &ControlApi,
    request: wire::UpdateServiceRequest,
) -> Result<wire::UpdateServiceResponse, Error> {
    let changed = api.update_service(update_from_wire(request)?).await?;
    Ok(wire::UpdateServiceResponse {
        service: Some((&*changed.service).into()),
        warnings: changed.warnings,
        risks: changed.risks.iter().map(Into::into).collect(),
    })
}

pub(crate) async fn run_job(
    api: &ControlApi,
    request: wire::RunJobRequest,
) -> Result<wire::RunJobResponse, Error> {
    let service = api.run_job(&request.key).await?;
    Ok(wire::RunJobResponse { service: Some((&*service).into()) })
}

pub(crate) async fn run_command(
    api: &ControlApi,
    request: wire::RunCommandRequest,
) -> Result<wire::RunCommandResponse, Error> {
    let command = control_api::RunCommand {
        service: request.service,
        args: request.args,
        skips_entrypoint: request.skips_entrypoint,
        env: request.env,
        user: request.user,
        has_input: request.has_input,
        has_terminal: request.has_terminal,
        has_volumes: request.has_volumes,
    };
    let created = api.run_command(command).await?;
    Ok(wire::RunCommandResponse {
        job: created.service.spec.name.clone(),
        warnings: created.warnings,
    })
}

/// Advances the canary or blue-green deployment of a service or stack.
pub(crate) async fn promote(
    api: &ControlApi,
    request: wire::PromoteRequest,
) -> Result<wire::PromoteResponse, Error> {
    let promoted = match required("of", request.of)? {
        wire::promote_request::Of::Service(key) => api.promote_service(&key, request.all).await?,
        wire::promote_request::Of::Stack(name) => api.promote_stack(&name, request.all).await?,
    };
    let services = promoted.iter().map(|service| (&**service).into()).collect();
    Ok(wire::PromoteResponse { services })
}

pub(crate) async fn stop_anyway(
    api: &ControlApi,
    request: wire::StopAnywayRequest,
) -> Result<wire::StopAnywayResponse, Error> {
    api.stop_anyway(&request.keys).await?;
    Ok(wire::StopAnywayResponse {})
}

pub(crate) async fn list_routes(
    api: &ControlApi,
    request: wire::ListRoutesRequest,
) -> Result<wire::ListRoutesResponse, Error> {
    let routes = api.list_routes(request.checks_dns).await;
    Ok((&routes).into())
}

pub(crate) async fn list_failing_routes(
    api: &ControlApi,
    _: wire::ListFailingRoutesRequest,
) -> Result<wire::ListFailingRoutesResponse, Error> {
    let routes = api.failing_routes().await.ok_or(Error::NotReady)?;
    Ok(routes.as_slice().into())
}

pub(crate) async fn retry_certificate(
    api: &ControlApi,
    request: wire::RetryCertificateRequest,
) -> Result<wire::RetryCertificateResponse, Error> {
    api.retry_certificate(&request.host).await?;
    Ok(wire::RetryCertificateResponse {})
}

pub(crate) async fn rebalance(
    api: &ControlApi,
    request: wire::RebalanceRequest,
) -> Result<wire::RebalanceResponse, Error> {
    let plan = api.rebalance(request.keys, request.dry_run).await?;
    let moves = plan.moves.into_iter().map(|planned| wire::PlannedMove {
        service: planned.service,
        slot: planned.slot,
        from: planned.from,
        to: planned.to,
    });
    Ok(wire::RebalanceResponse {
        moves: moves.collect(),
        skipped: plan.skipped,
        warnings: texts(&plan.risks),
    })
}

pub(crate) async fn plan(
    api: &ControlApi,
    request: wire::PlanServiceRequest,
) -> Result<wire::PlanServiceResponse, Error> {
    let plan = match required("change", request.change)? {
        Change::Create(create) => {
            let spec = object("spec", create.spec)?;
            let image = image_options_from_wire(create.image);
            api.plan_creation(spec, image).await?
        }
        Change::Update(update) => api.plan_update(update_from_wire(update)?).await?,
    };
    Ok(wire::PlanServiceResponse { plan: Some((&plan).into()) })
}

pub(crate) async fn remove(
    api: &ControlApi,
    request: wire::RemoveServiceRequest,
) -> Result<wire::RemoveServiceResponse, Error> {
    let mut warnings = texts(&api.risks_of_service_removal(&request.key)?);
    warnings.extend(api.service_removal_interruptions(&request.key)?);
    let id = api.remove_service(&request.key).await?.to_string();
    Ok(wire::RemoveServiceResponse { id, warnings })
}

pub(crate) async fn list_tasks(
    api: &ControlApi,
    request: wire::ListTasksRequest,
) -> Result<wire::ListTasksResponse, Error> {
    let tasks = api.list_tasks(&request.services, &request.nodes, &filters(request.filters))?;
    Ok(wire::ListTasksResponse { tasks: tasks.iter().map(|task| (&**task).into()).collect() })
}

pub(crate) async fn get_task(
    api: &ControlApi,
    request: wire::GetTaskRequest,
) -> Result<wire::GetTaskResponse, Error> {
    let task = api.get_task(&request.key)?;
    Ok(wire::GetTaskResponse { task: Some((&*task).into()) })
}

pub(crate) async fn watch(
    api: &ControlApi,
    request: wire::WatchServiceRequest,
) -> Result<BoxStream<'static, Result<wire::ServiceProgress, Error>>, Error> {
    let watch = api.watch_service(&request.key)?;
    let reports = stream::unfold(watch, |mut watch| async {
        let report = progress_to_wire(&watch.next().await?);
        Some((Ok(report), watch))
    });
    Ok(reports.boxed())
}

pub(crate) async fn watch_stack(
    api: &ControlApi,
    request: wire::WatchStackRequest,
) -> Result<BoxStream<'static, Result<wire::StackProgress, Error>>, Error> {
    let mut services = vec![];
    for service in request.services {
        services.push((service.key, enum_value::<wire::WatchGoal, Goal>("goal", service.goal)?));
    }
    let reports = stream::unfold(api.watch_stack(&services)?, |mut watch| async {
        let progress = watch.next().await?;
        let services = progress.services.iter();
        let report = wire::StackProgress {
            services: services.map(|(at, own)| (*at as u64, progress_to_wire(own))).collect(),
            verdict: wire::Verdict::from(progress.verdict).into(),
            culprit: progress.culprit.map(|at| at as u64),
        };
        Some((Ok(report), watch))
    });
    Ok(reports.boxed())
}

pub(crate) async fn logs(
    api: &ControlApi,
    request: wire::ServiceLogsRequest,
) -> Result<BoxStream<'static, Result<wire::ServiceLogsResponse, Error>>, Error> {
    let options = request.options.unwrap_or_default().into();
    let batches = api.logs(&request.keys, options).await?;
    Ok(batches.map(|batch| batch.map(Into::into)).boxed())
}

fn update_from_wire(request: wire::UpdateServiceRequest) -> Result<UpdateService, Error> {
    let id = parse("id", &request.id)?;
    let base_version = version(request.version);
    let mut update = if request.rollback {
        let mut rollback = UpdateService::rollback(id, base_version);
        if let Some(number) = request.rollback_to {
            rollback.to = UpdateTo::Deployment(number);
        }
        rollback
    } else {
        UpdateService::to(id, base_version, object("spec", request.spec)?)
    };
    update.image = image_options_from_wire(request.image);
    Ok(update)
}

fn image_options_from_wire(options: Option<wire::ImageOptions>) -> ImageOptions {
    let options = options.unwrap_or_default();
    ImageOptions {
        source: ImageSource::Any,
        no_resolve: options.no_resolve,
        credentials: options.credentials,
        store_credentials: options.store_credentials,
    }
}

fn view_to_wire(view: &ServiceView) -> wire::ServiceView {
    wire::ServiceView {
        service: Some((&*view.service).into()),
        running_tasks: view.running_tasks,
        desired_tasks: view.desired_tasks,
        completed_tasks: view.completed_tasks,
        job: view.job.map(|job| wire::JobView {
            active_runs: job.active_runs,
            has_failed: job.has_failed,
            next_run: job.next_run.map(|time| time.0),
            overdue_since: job.overdue_since.map(|time| time.0),
        }),
        crashes: view.crashes,
        needs_managers: view.needs_managers.clone(),
        awaits_masking: view.awaits_masking,
    }
}

fn progress_to_wire(progress: &ServiceProgress) -> wire::ServiceProgress {
    wire::ServiceProgress {
        service: progress.service.as_ref().map(view_to_wire),
        tasks: progress.tasks.iter().map(task_progress_to_wire).collect(),
        stopping_tasks: progress.stopping_tasks,
        silent_nodes: progress.silent_nodes.iter().cloned().collect(),
        verdict: Some(wire::Verdict::from(progress.verdict).into()),
    }
}

fn task_progress_to_wire(task: &TaskProgress) -> wire::TaskProgress {
    wire::TaskProgress {
        id: task.id.to_string(),
        slot: task.slot,
        node_id: task.node_id.map(|id| id.to_string()).unwrap_or_default(),
        state: task.state.number().into(),
        desired_state: task.desired_state.number().into(),
        message: task.message.clone(),
        err: task.err.clone(),
        current: task.current,
    }
}
