//! RPCs for services, and for their tasks, logs and HTTP routes.

use control_api::{
    ControlApi, Error, ImageOptions, ServiceProgress, ServiceView, TaskProgress, UpdateService,
    UpdateTo,
};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use proto::control as wire;
use proto::control::plan_service_request::Change;

use crate::convert::{filters, object, parse, required, version};

pub(crate) async fn create(
    api: &ControlApi,
    request: wire::CreateServiceRequest,
) -> Result<wire::CreateServiceResponse, Error> {
    let spec = object("spec", request.spec)?;
    let created = api.create_service_with(spec, image_options(request.image)).await?;
    Ok(wire::CreateServiceResponse {
        service: Some((&*created.service).into()),
        warnings: created.warnings,
    })
}

pub(crate) async fn list(
    api: &ControlApi,
    request: wire::ListServicesRequest,
) -> Result<wire::ListServicesResponse, Error> {
    let services = api.list_services(&filters(request.filters))?;
    let services = services.iter().map(view).collect();
    Ok(wire::ListServicesResponse { services })
}

pub(crate) async fn get(
    api: &ControlApi,
    request: wire::GetServiceRequest,
) -> Result<wire::GetServiceResponse, Error> {
    let service = Some(view(&api.get_service(&request.key)?));
    Ok(wire::GetServiceResponse { service })
}

pub(crate) async fn update(
    api: &ControlApi,
    request: wire::UpdateServiceRequest,
) -> Result<wire::UpdateServiceResponse, Error> {
    let changed = api.update_service(read_update(request)?).await?;
    Ok(wire::UpdateServiceResponse {
        service: Some((&*changed.service).into()),
        warnings: changed.warnings,
    })
}

pub(crate) async fn run_job(
    api: &ControlApi,
    request: wire::RunJobRequest,
) -> Result<wire::RunJobResponse, Error> {
    let service = Some((&*api.run_job(&request.key).await?).into());
    Ok(wire::RunJobResponse { service })
}

/// Advances the canary or blue-green deployment of a service or stack.
pub(crate) async fn promote(
    api: &ControlApi,
    request: wire::PromoteRequest,
) -> Result<wire::PromoteResponse, Error> {
    let services = match required("of", request.of)? {
        wire::promote_request::Of::Service(key) => api.promote_service(&key, request.all).await?,
        wire::promote_request::Of::Stack(name) => api.promote_stack(&name, request.all).await?,
    };
    let services = services.iter().map(|service| (&**service).into()).collect();
    Ok(wire::PromoteResponse { services })
}

pub(crate) async fn list_routes(
    api: &ControlApi,
    request: wire::ListRoutesRequest,
) -> Result<wire::ListRoutesResponse, Error> {
    Ok((&api.list_routes(request.checks_dns).await).into())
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
    Ok(wire::RebalanceResponse { moves: moves.collect(), skipped: plan.skipped })
}

pub(crate) async fn plan(
    api: &ControlApi,
    request: wire::PlanServiceRequest,
) -> Result<wire::PlanServiceResponse, Error> {
    let plan = match required("change", request.change)? {
        Change::Create(request) => {
            let spec = object("spec", request.spec)?;
            let image = image_options(request.image);
            api.plan_creation(spec, image).await?
        }
        Change::Update(request) => api.plan_update(read_update(request)?).await?,
    };
    let plan = Some((&plan).into());
    Ok(wire::PlanServiceResponse { plan })
}

pub(crate) async fn remove(
    api: &ControlApi,
    request: wire::RemoveServiceRequest,
) -> Result<wire::RemoveServiceResponse, Error> {
    let id = api.remove_service(&request.key).await?.to_string();
    Ok(wire::RemoveServiceResponse { id })
}

pub(crate) async fn list_tasks(
    api: &ControlApi,
    request: wire::ListTasksRequest,
) -> Result<wire::ListTasksResponse, Error> {
    let wire::ListTasksRequest { services, nodes, filters: selected } = request;
    let tasks = api.list_tasks(&services, &nodes, &filters(selected))?;
    let tasks = tasks.iter().map(|task| (&**task).into()).collect();
    Ok(wire::ListTasksResponse { tasks })
}

pub(crate) async fn get_task(
    api: &ControlApi,
    request: wire::GetTaskRequest,
) -> Result<wire::GetTaskResponse, Error> {
    let task = Some((&*api.get_task(&request.key)?).into());
    Ok(wire::GetTaskResponse { task })
}

pub(crate) async fn watch(
    api: &ControlApi,
    request: wire::WatchServiceRequest,
) -> Result<BoxStream<'static, Result<wire::ServiceProgress, Error>>, Error> {
    let watch = api.watch_service(&request.key)?;
    let reports = stream::unfold(watch, |mut watch| async {
        let report = progress(&watch.next().await?);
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

fn read_update(request: wire::UpdateServiceRequest) -> Result<UpdateService, Error> {
    let id = parse("id", &request.id)?;
    let version = version(request.version);
    let mut update = if request.rollback {
        UpdateService::rollback(id, version)
    } else {
        UpdateService::to(id, version, object("spec", request.spec)?)
    };
    if request.rollback
        && let Some(number) = request.rollback_to
    {
        update.to = UpdateTo::Deployment(number);
    }
    update.image = image_options(request.image);
    Ok(update)
}

fn image_options(options: Option<wire::ImageOptions>) -> ImageOptions {
    let options = options.unwrap_or_default();
    ImageOptions {
        no_resolve: options.no_resolve,
        credentials: options.credentials,
        store_credentials: options.store_credentials,
    }
}

fn view(view: &ServiceView) -> wire::ServiceView {
    wire::ServiceView {
        service: Some((&*view.service).into()),
        running_tasks: view.running_tasks,
        desired_tasks: view.desired_tasks,
        completed_tasks: view.completed_tasks,
        job: view.job.map(|job| wire::JobView {
            active_runs: job.active_runs,
            has_failed: job.has_failed,
            next_run: job.next_run.map(|time| time.0),
        }),
    }
}

fn progress(progress: &ServiceProgress) -> wire::ServiceProgress {
    wire::ServiceProgress {
        service: progress.service.as_ref().map(view),
        tasks: progress.tasks.iter().map(task_progress).collect(),
    }
}

fn task_progress(task: &TaskProgress) -> wire::TaskProgress {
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
