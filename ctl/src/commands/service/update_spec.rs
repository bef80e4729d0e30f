//! Updates service specs. Retries if the service changes concurrently.

use proto::control::plan_service_request::Change;
use proto::control::{ChangePlan, GetServiceRequest, PlanServiceRequest, UpdateServiceRequest};
use types::{Service, ServiceSpec};

use super::{local_ports, settings};
use crate::commands::registry::ImageFlags;
use crate::connection::connect::Connection;
use crate::error::{Error, STALE_RETRIES_MAX};
use crate::output;

/// The new spec of a service.
pub(crate) enum SpecUpdate<'a> {
    /// The current spec with a change.
    Change(&'a dyn Fn(&mut ServiceSpec) -> Result<(), Error>),
    Previous,
    /// The spec of the earlier deployment with this number.
    Deployment(u64),
}

/// Updates a service and returns the stored object.
pub(crate) async fn write(
    connection: &Connection,
    key: &str,
    what: &SpecUpdate<'_>,
    image: ImageFlags,
) -> Result<Service, Error> {
    let control = connection.control();
    let mut tries = 0;
    loop {
        let request = Box::pin(request(connection, key, what, image)).await?;
        match Box::pin(control.update_service(request)).await.map_err(Error::from) {
            Ok(response) => {
                for warning in response.warnings {
                    output::note(format!("warning: {warning}"));
                }
                let service = Box::new(Service::try_from(response.service.unwrap_or_default())?);
                let before = service.previous_spec.as_ref();
                if before.is_none_or(|before| before.endpoint.ports != service.spec.endpoint.ports)
                {
                    local_ports::warn(connection, &service).await;
                }
                if before.is_none_or(|before| before.routes() != service.spec.routes()) {
                    Box::pin(crate::commands::route::report(
                        connection,
                        std::slice::from_ref(&service.spec),
                    ))
                    .await;
                }
                return Ok(*service);
            }
            Err(error) if error.is_stale() && tries < STALE_RETRIES_MAX => tries += 1,
            Err(error) => return Err(error),
        }
    }
}

/// Returns what [`write()`] would do.
pub(crate) async fn plan(
    connection: &Connection,
    key: &str,
    what: &SpecUpdate<'_>,
    image: ImageFlags,
) -> Result<Option<ChangePlan>, Error> {
    let control = connection.control();
    let mut tries = 0;
    loop {
        let change = Some(Change::Update(Box::pin(request(connection, key, what, image)).await?));
        let planned = Box::pin(control.plan_service(PlanServiceRequest { change })).await;
        match planned.map_err(Error::from) {
            Err(error) if error.is_stale() && tries < STALE_RETRIES_MAX => tries += 1,
            planned => return Ok(planned?.plan),
        }
    }
}

/// The request for an update of the current spec.
async fn request(
    connection: &Connection,
    key: &str,
    what: &SpecUpdate<'_>,
    image: ImageFlags,
) -> Result<UpdateServiceRequest, Error> {
    let service = read(connection, key).await?;
    let mut spec = service.spec;
    let (rollback, rollback_to) = match what {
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
        image: Some(image.options(connection, &spec).await?),
    })
}

pub(crate) async fn read(connection: &Connection, key: &str) -> Result<Service, Error> {
    let request = GetServiceRequest { key: key.to_owned() };
    let view = connection.control().get_service(request).await?.service;
    Ok(Service::try_from(view.and_then(|view| view.service).unwrap_or_default())?)
}
