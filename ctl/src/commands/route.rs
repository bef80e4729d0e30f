//! `swarmctl route`. A route is a host name and path that lead to a service, and a proxy is the
//! process on a node that serves routes. An *order* requests a certificate from an ACME authority.

pub(crate) mod logs;

use std::time::Duration;

use clap::{Args, Subcommand};
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{Format, hidden, print_list, row, shown};
use findings::routes::{addresses, certificate, of_proxies};
use proto::control::{ListFailingRoutesRequest, ListRoutesRequest, RetryCertificateRequest};
use types::route::{RouteList, RouteSettings, RouteStatus, Tls};
use types::{ServiceSpec, Timestamp};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The subcommands of `swarmctl route`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(alias = "list")]
    Ls(Ls),
    Logs(logs::Logs),
    Retry(Retry),
}

impl Command {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        match self {
            Self::Ls(command) => command.run(&connection).await,
            Self::Logs(command) => command.run(&connection).await,
            Self::Retry(Retry { name: host_name }) => {
                let request = RetryCertificateRequest { host: host_name.clone() };
                connection.control().retry_certificate(request).await?;
                Ok(output::line(host_name)?)
            }
        }
    }
}

/// Order a certificate again now, after a failure
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl route retry shop.example.com")]
pub(crate) struct Retry {
    /// Host of a route
    #[arg(value_name = "HOST")]
    name: String,
}

/// List routes, their certificates and protections, and the addresses for DNS
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl route ls
  swarmctl route ls --format '{{.Route}} {{.Expires}}'

Services get routes with `service create --route` and `service update --route-add`, or in
compose files with `swarm.route: ROUTE` in `deploy.labels`. `update --acme` enables certificates.")]
pub(crate) struct Ls {
    /// Format output as table, json or a Go template such as {{.Route}}
    #[arg(long)]
    format: Option<Format>,
    /// Only display hosts and paths
    #[arg(short, long)]
    quiet: bool,
}

impl Ls {
    async fn run(self, connection: &Connection) -> Result<(), Error> {
        let listed = list(connection).await?;
        let now = Timestamp::now();
        let has_protection =
            listed.routes.iter().any(|status| !status.route.protection().is_empty());
        let protection_column = if has_protection { shown } else { hidden };
        let columns = [
            shown("Route", "ROUTE"),
            shown("Service", "SERVICE"),
            shown("Tasks", "TASKS"),
            shown("Certificate", "CERTIFICATE"),
            protection_column("Protection", "PROTECTION"),
            hidden("Redirect", "REDIRECT"),
            hidden("TLS", "TLS"),
            hidden("Expires", "EXPIRES"),
        ];
        let rows = listed.routes.iter().map(|status| {
            let expires = status.not_after.is_set().then(|| status.not_after.to_string());
            let cells = [
                status.route.name(),
                match &status.route.redirect {
                    Some(host) => format!("{} (to {host})", status.service),
                    None => format!("{}:{}", status.service, status.route.port),
                },
                format!("{}/{}", status.running_tasks, status.desired_tasks),
                certificate(status, now),
                status.route.protection().join(", "),
                status.route.redirect.clone().unwrap_or_default(),
                status.route.tls.to_string(),
                expires.unwrap_or_default(),
            ];
            row(&columns, cells.map(Into::into))
        });
        print_list(&columns, rows.collect(), self.format.as_ref(), self.quiet)?;
        if self.format.is_none() && !self.quiet && !listed.proxies.is_empty() {
            output::text(format!("\nAddresses for DNS: {}", addresses(&listed)))?;
            let mut proxy_addresses = listed.proxies.iter().filter_map(|proxy| proxy.addr);
            if !proxy_addresses.all(types::node::is_public) {
                output::line("Behind NAT or a load balancer, use its public address instead.")?;
            }
        }
        warn_of_proxies(&listed);
        Ok(())
    }
}

pub(crate) async fn list(connection: &Connection) -> Result<RouteList, Error> {
    let request = ListRoutesRequest { checks_dns: false };
    Ok(connection.control().list_routes(request).await?.try_into()?)
}

/// Like [`list`], but the manager also checks the DNS records of the hosts.
pub(crate) async fn list_with_dns(connection: &Connection) -> Result<RouteList, Error> {
    let request = ListRoutesRequest { checks_dns: true };
    Ok(connection.control().list_routes(request).await?.try_into()?)
}

/// The routes whose visitors get errors. There are none if the managers have no leader, of which
/// other requests warn.
pub(crate) async fn failing(connection: &Connection) -> Vec<types::route::FailingRoute> {
    let response = connection.control().list_failing_routes(ListFailingRoutesRequest {}).await;
    response.ok().and_then(|list| list.into_routes().ok()).unwrap_or_default()
}

/// Prints the states of the routes. The deployment has succeeded, so errors are ignored.
pub(crate) async fn print_states(connection: &Connection, specs: &[ServiceSpec]) {
    if specs.iter().any(ServiceSpec::has_routes)
        && let Ok(listed) = list(connection).await
    {
        for status in listed.routes.iter().filter(|status| belongs_to(status, specs)) {
            let state = certificate(status, Timestamp::now());
            output::note(format!("route {}, certificate: {state}", status.route.name()));
        }
        warn_of_outdated_proxies(connection, listed).await;
    }
}

/// Names the proxies that miss the new content of a secret, if it has the passwords of a route. The
/// content is stored, so errors are ignored.
pub(crate) async fn warn_of_old_passwords(connection: &Connection, secret: &str) {
    let name = Some(secret.to_lowercase());
    if let Ok(listed) = list(connection).await
        && listed.routes.iter().any(|status| status.route.auth == name)
    {
        warn_of_outdated_proxies(connection, listed).await;
    }
}

fn belongs_to(status: &RouteStatus, specs: &[ServiceSpec]) -> bool {
    specs.iter().any(|spec| spec.name == status.service)
}

/// The routes of these services that use TLS but have no valid certificate.
async fn without_certificate(
    connection: &Connection,
    specs: &[ServiceSpec],
    now: Timestamp,
) -> Result<Vec<RouteStatus>, Error> {
    let mut routes = list(connection).await?.routes;
    routes.retain(|status| lacks_certificate(status, specs, now));
    Ok(routes)
}

/// Whether this is a route of these services that needs a certificate, and has no valid one.
pub(crate) fn lacks_certificate(
    status: &RouteStatus,
    specs: &[ServiceSpec],
    now: Timestamp,
) -> bool {
    // Without a certificate, `not_after` is zero, and so counts as expired.
    status.route.tls != Tls::Off && status.not_after <= now && belongs_to(status, specs)
}

/// Prints a warning for each route of these services that lacks a valid certificate.
pub(crate) fn warn_of_certificates(routes: &[RouteStatus], specs: &[ServiceSpec]) {
    let now = Timestamp::now();
    for status in routes.iter().filter(|status| lacks_certificate(status, specs, now)) {
        let host = &status.route.host;
        let state = certificate(status, now);
        output::note(format!("warning: {host} has no certificate ({state})"));
    }
}

/// Waits until each route of these services has a valid certificate. Fails as soon as an order
/// fails, or a route lacks a certificate that is not ordered automatically.
pub(crate) async fn wait_for_certificates(
    connection: &Connection,
    specs: &[ServiceSpec],
) -> Result<(), Error> {
    if specs.iter().flat_map(ServiceSpec::routes).all(|route| route.tls == Tls::Off) {
        return Ok(());
    }
    let mut is_announced = false;
    loop {
        let now = Timestamp::now();
        let routes = without_certificate(connection, specs, now).await?;
        let cannot_get_certificate = |status: &&RouteStatus| {
            !status.route.tls.is_ordered() || !status.certificate_problem.is_empty()
        };
        if let Some(failed) = routes.iter().find(cannot_get_certificate) {
            return Err(Error::Failed(format!(
                "the services run, but {} has no certificate ({}): `swarmctl doctor` shows the remedy",
                failed.route.host,
                certificate(failed, now)
            )));
        }
        let Some(first) = routes.first() else {
            if is_announced {
                output::note("all certificates are valid");
            }
            return Ok(());
        };
        if !is_announced {
            is_announced = true;
            output::note(format!("waiting for the certificate of {}", first.route.host));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The `url` of a route for a list of addresses, with a mark if its visitors get 503.
pub(crate) fn marked(url: String, route: &types::route::Route) -> String {
    if route.is_in_maintenance { url + " (in maintenance)" } else { url }
}

/// Names the proxies that miss a change. After an election or a restart, their nodes first get the
/// time to connect by themselves.
pub(crate) async fn warn_of_outdated_proxies(connection: &Connection, mut listed: RouteList) {
    let deadline = tokio::time::Instant::now() + proto::SESSION_RETRY_MAX;
    while !listed.routes.is_empty()
        && listed.proxies.iter().any(|proxy| proxy.is_disconnected)
        && tokio::time::Instant::now() < deadline
    {
        tokio::time::sleep(POLL_INTERVAL).await;
        listed = list(connection).await.unwrap_or(listed);
    }
    warn_of_proxies(&listed);
}

pub(crate) fn warn_of_proxies(list: &RouteList) {
    for (node, finding) in of_proxies(list) {
        output::note(format!("warning: {node}: {}", finding.problem));
    }
    // This is no finding, because the node has its own, and its proxy still serves.
    for proxy in
        list.proxies.iter().filter(|proxy| proxy.is_disconnected && !list.routes.is_empty())
    {
        output::note(format!(
            "warning: {}: the node is not connected, so its proxy keeps its earlier routes, \
             passwords and lists of addresses: start its daemon, or remove its address from DNS",
            proxy.hostname
        ));
    }
}

/// The lines that `swarmctl info` shows for the route settings.
pub(super) fn settings(settings: &RouteSettings) -> Vec<String> {
    let [http, https] = settings.proxy.ports();
    let mut lines = vec![" Routes:".to_owned(), format!("  Ports: {http},{https}")];
    if !settings.acme_directory.is_empty() {
        lines.push(format!("  Authority: {}", settings.acme_directory));
    }
    lines.extend(
        settings.constraints.iter().map(|constraint| format!("  Constraint: {constraint}")),
    );
    lines.extend(
        settings.proxy.trusted_proxies.iter().map(|proxy| format!("  Trusted Proxy: {proxy}")),
    );
    lines
}
