//! `swarmctl upgrade --finish`: turns on the defaults that an upgrade leaves off.

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::{FinishUpgradeRequest, ListBackupsRequest, ListRoutesRequest};
use types::route::RouteList;

use super::Upgrade;

#[boxed::local_future]
pub(super) async fn run(flags: &Upgrade, connection: &Connection) -> Result<(), Error> {
    let backups = connection.control().list_backups(ListBackupsRequest::default()).await?;
    output::line(
        "Once an upgrade is finished, a release only copies the files that have changed.",
    )?;
    if !backups.address.is_empty() && !backups.saves_all {
        output::line("All that services write will be saved every hour, also without a label:")?;
        ctl_client::unnamed_data::print(connection).await?;
    }
    print_ports(connection).await?;
    print_closing_paths(connection).await?;
    if flags.plan {
        return Ok(());
    }
    let warning = "Afterward, `swarmctl upgrade --rollback` is no longer possible.";
    if !flags.yes && !output::confirm_or_recommend(warning, "--yes").await? {
        return Err(Error::Failed("canceled: nothing was changed".to_owned()));
    }
    connection.control().finish_upgrade(FinishUpgradeRequest {}).await?;
    Ok(output::line("The upgrade is finished.")?)
}

/// Lists the published ports, some of which may only work because they bypass a firewall.
async fn print_ports(connection: &Connection) -> Result<(), Error> {
    let mut lines = vec![];
    for view in connection.list_services().await? {
        let ports = view.service.endpoint.ports.iter();
        let public = ports.filter(|port| port.host_ip.is_none_or(|address| !address.is_loopback()));
        let numbers =
            Vec::from_iter(public.map(|port| format!("{}/{}", port.published_port, port.protocol)));
        if !numbers.is_empty() {
            lines.push(format!("  {}: {}", view.service.spec.name, numbers.join(", ")));
        }
    }
    output::line(
        "Published ports will obey the firewall of each node, also those of local containers. Allow \
         those that visitors need.",
    )?;
    Ok(lines.into_iter().try_for_each(output::line)?)
}

/// Lists the paths that begin to inherit the protections of the routes above them.
async fn print_closing_paths(connection: &Connection) -> Result<(), Error> {
    let listed = connection.control().list_routes(ListRoutesRequest::default()).await?;
    let RouteList { routes, .. } = listed.try_into()?;
    let closing = Vec::from_iter(routes.iter().filter_map(|status| {
        let later = status.route.inheriting(routes.iter().map(|other| &other.route));
        let protection = later.protection().join(", ");
        (later != status.route)
            .then(|| format!("  {} of service {}: {protection}", later.name(), status.service))
    }));
    if !closing.is_empty() {
        output::line(
            "These paths will inherit protections, unless they get auth=off, allow=all or \
             maintenance=false:",
        )?;
    }
    Ok(closing.into_iter().try_for_each(output::line)?)
}
