//! Reads the objects of a swarm and lets its nodes check themselves, for the crate `findings`.

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::node_checks::run_checks;
use findings::{NamedFinding, Subject};
use proto::control::ListRegistriesRequest;
use types::Timestamp;
use types::finding::{Check, Finding};
use types::login::LoginOwner;

use super::objects::{Purpose, StoredObjects};
use crate::commands::route;

/// Returns the number of nodes and the problems.
pub(super) async fn check(connection: &Connection) -> Result<(usize, Vec<NamedFinding>), Error> {
    // This comes first, so that the audit log has only one refusal for a key without the right.
    let (checks, nodes) = run_checks(connection).await?;
    let reading = Box::pin(StoredObjects::read(connection, Purpose::Diagnosis));
    let (stored, logins) = tokio::try_join!(reading, refused_logins(connection))?;
    let specs = stored.services.iter().map(|view| &view.service.spec);
    let found = [
        findings::nodes::findings(&checks, &nodes),
        stored.objects().of_workloads(Timestamp::now()),
        findings::deployers::findings(&stored.clients, specs, Timestamp::now()),
        logins,
    ];
    Ok((nodes.len(), found.concat()))
}

/// The logins of the swarm that their registries refuse.
async fn refused_logins(connection: &Connection) -> Result<Vec<NamedFinding>, Error> {
    let list = connection.control().list_registries(ListRegistriesRequest { check: true }).await?;
    let refused = list.registries.into_iter().filter(|login| !login.refusal.is_empty());
    let findings = refused.map(|login| {
        let problem = format!("the login of the swarm no longer works: {}", login.refusal);
        let remedy = LoginOwner::Swarm.remedy(&login.registry);
        (Subject::Registry(login.registry), Finding::warning(Check::Registry, problem, remedy))
    });
    Ok(findings.collect())
}

/// The problems that the stored objects do not show: those of machines, their connections, and DNS.
pub(crate) async fn of_machines(connection: &Connection) -> Result<Vec<NamedFinding>, Error> {
    let (checks, nodes) = run_checks(connection).await?;
    let mut found = findings::nodes::of_machines(checks, &nodes);
    let route_findings =
        findings::routes::findings(&route::list_with_dns(connection).await?, Timestamp::now());
    found.extend(route_findings.into_iter().filter(|(_, finding)| finding.check == Check::Dns));
    Ok(found)
}
