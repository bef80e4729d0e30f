//! Updates service specs. Retries if the service changes concurrently.

use ctl_client::connection::connect::Connection;
use ctl_client::error::{Error, retry_if_stale};
use ctl_client::output;
use proto::control::plan_service_request::Change;
use proto::control::{GetServiceRequest, PlanServiceRequest, UpdateServiceRequest};
use types::{ChangePlan, Service, ServiceSpec};

use super::local_ports;
use crate::commands::registry::ImageFlags;
use crate::commands::route;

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
    // The large values are boxed to keep the future of this function small.
    let response = retry_if_stale(async || {
        let request = Box::pin(build_request(connection, key, update, image_flags)).await?;
        Ok(Box::new(connection.control().update_service(request).await?))
    })
    .await?;
    output::warnings(&response.warnings);
    let service = Box::new(response.into_service()?);
    let previous = service.previous_spec.as_ref();
    let spec = &service.spec;
    let has_new_ports = previous.is_none_or(|old| old.endpoint.ports != spec.endpoint.ports);
    if has_new_ports {
        local_ports::warn_if_occupied(connection, &service).await;
    }
    let has_new_routes = previous.is_none_or(|old| old.routes() != spec.routes());
    if has_new_routes {
        route::print_states(connection, std::slice::from_ref(spec)).await;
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
        let building = Box::pin(build_request(connection, key, update, image_flags));
        let request = PlanServiceRequest { change: Some(Change::Update(building.await?)) };
        Ok(connection.control().plan_service(request).await?.into_plan()?)
    })
    .await
}

/// The request for an update of the current spec. For a rollback, the managers ignore its `spec`.
async fn build_request(
    connection: &Connection,
    key: &str,
    update: &SpecUpdate<'_>,
    image_flags: ImageFlags,
) -> Result<UpdateServiceRequest, Error> {
    let service = read(connection, key).await?;
    let mut spec = service.spec;
    let rollback_to = match update {
        SpecUpdate::Change(change) => {
            change(&mut spec)?;
            None
        }
        SpecUpdate::Previous => None,
        SpecUpdate::Deployment(number) => Some(*number),
    };
    Ok(UpdateServiceRequest {
        id: service.id.to_string(),
        version: service.meta.version.index,
        spec: Some((&spec).into()),
        rollback: !matches!(update, SpecUpdate::Change(_)),
        rollback_to,
        image: Some(image_flags.options(connection, &spec).await?),
    })
}

pub(crate) async fn read(connection: &Connection, key: &str) -> Result<Service, Error> {
    let request = GetServiceRequest { key: key.to_owned() };
    Ok(connection.control().get_service(request).await?.into_view()?.service)
}
