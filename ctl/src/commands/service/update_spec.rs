//! Updates service specs. Retries if the service changes concurrently.

use proto::control::plan_service_request::Change;
use proto::control::{GetServiceRequest, PlanServiceRequest, UpdateServiceRequest};
use types::{ChangePlan, Service, ServiceSpec};

use super::{local_ports, settings};
use crate::commands::registry::ImageFlags;
use crate::commands::route;
use crate::connection::connect::Connection;
use crate::error::{Error, retry_if_stale};
use crate::output;

/// The new spec of a service.
pub(crate) enum SpecUpdate<'a> {
    /// The current spec with a change.
    Change(&'a dyn Fn(&mut ServiceSpec) -> Result<(), Error>),
    /// The spec before the last update.
    Previous,
    /// The spec of the earlier deployment with this number.
    Deployment(u64),
}

/// Updates the service with the name or ID `key`, and returns the stored object. Warns if a local
/// container occupies one of its new ports, and prints the state of changed routes.
pub(crate) async fn write(
    connection: &Connection,
    key: &str,
    update: &SpecUpdate<'_>,
    image_flags: ImageFlags,
) -> Result<Service, Error> {
    let response = retry_if_stale(async || {
        let request = Box::pin(request(connection, key, update, image_flags)).await?;
        Ok(Box::new(connection.control().update_service(request).await?))
    })
    .await?;
    for warning in &response.warnings {
        output::note(format!("warning: {warning}"));
    }
    // The response and the service are boxed to keep the future of this function small.
    let service = Box::new(response.into_service()?);
    let previous = service.previous_spec.as_ref();
    if previous.is_none_or(|previous| previous.endpoint.ports != service.spec.endpoint.ports) {
        local_ports::warn(connection, &service).await;
    }
    if previous.is_none_or(|previous| previous.routes() != service.spec.routes()) {
        route::report(connection, std::slice::from_ref(&service.spec)).await;
    }
    Ok(*service)
}

/// Returns the effects that [`write()`] would have.
pub(crate) async fn plan(
    connection: &Connection,
    key: &str,
    update: &SpecUpdate<'_>,
    image_flags: ImageFlags,
) -> Result<ChangePlan, Error> {
    retry_if_stale(async || {
        let change =
            Some(Change::Update(Box::pin(request(connection, key, update, image_flags)).await?));
        Ok(connection.control().plan_service(PlanServiceRequest { change }).await?.into_plan()?)
    })
    .await
}

/// The request for an update of the current spec.
async fn request(
    connection: &Connection,
    key: &str,
    update: &SpecUpdate<'_>,
    image_flags: ImageFlags,
) -> Result<UpdateServiceRequest, Error> {
    let service = read(connection, key).await?;
    let mut spec = service.spec;
    let (rollback, rollback_to) = match update {
        SpecUpdate::Change(change) => {
            change(&mut spec)?;
            settings::check_managers(connection, std::slice::from_ref(&spec)).await?;
            (false, None)
        }
        SpecUpdate::Previous => (true, None),
        SpecUpdate::Deployment(number) => (true, Some(*number)),
    };
    Ok(UpdateServiceRequest {
        id: service.id.to_string(),
        version: service.meta.version.index,
        spec: Some((&spec).into()),
        rollback,
        rollback_to,
        image: Some(image_flags.options(connection, &spec).await?),
    })
}

pub(crate) async fn read(connection: &Connection, key: &str) -> Result<Service, Error> {
    let request = GetServiceRequest { key: key.to_owned() };
    Ok(connection.control().get_service(request).await?.into_view()?.service)
}
