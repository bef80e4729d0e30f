//! Flags of `swarmctl update` for the proxies that serve routes, and for their certificates.

use std::fs::File;
use std::io::{self, Read as _};
use std::net::IpAddr;

use clap::Args;
use ctl_client::error::Error;
use ipnet::IpNet;
use types::route::RouteSettings;

/// Managers accept less than this of a root certificate, so they reject a truncated file.
const ROOT_BYTES_MAX: u64 = 128 << 10;

#[derive(Args, Debug, Default, PartialEq)]
pub(super) struct RouteFlags {
    /// Get certificates for routes from this authority, and accept its terms: letsencrypt,
    /// letsencrypt-staging, the URL of an ACME directory, or off
    #[arg(long, value_name = "AUTHORITY", value_parser = acme_directory)]
    acme: Option<String>,
    /// Trust this root certificate for the URL of --acme
    #[arg(long, value_name = "FILE", requires = "acme", value_parser = read_root)]
    acme_root: Option<String>,
    /// Ports on which proxies accept HTTP and HTTPS (default 80,443)
    #[arg(long, value_name = "HTTP,HTTPS", value_parser = parse_ports)]
    route_ports: Option<(u16, u16)>,
    /// Select the nodes with a proxy, which get the keys of all routes (default node.role==manager)
    #[arg(long, value_name = "CONSTRAINT")]
    route_constraint: Vec<String>,
    /// Replace the addresses whose X-Forwarded headers are kept; empty removes them
    #[arg(long, value_name = "CIDR", value_parser = parse_subnets)]
    route_trusted_proxy: Vec<Vec<IpNet>>,
}

impl RouteFlags {
    pub(super) fn apply(&self, settings: &mut Option<RouteSettings>) {
        // Without any of these flags, absent settings must stay absent.
        if *self == Self::default() {
            return;
        }
        let settings = settings.get_or_insert_default();
        if let Some(directory) = &self.acme {
            settings.acme_directory.clone_from(directory);
            settings.acme_root = self.acme_root.clone().unwrap_or_default();
        }
        if let Some(ports) = self.route_ports {
            (settings.proxy.http_port, settings.proxy.https_port) = ports;
        }
        if !self.route_constraint.is_empty() {
            // An empty value leaves no constraint, which restores the default.
            let constraints = self.route_constraint.iter().filter(|text| !text.is_empty());
            settings.constraints =
                constraints.map(|constraint| constraint.as_str().into()).collect();
        }
        if !self.route_trusted_proxy.is_empty() {
            settings.proxy.trusted_proxies = self.route_trusted_proxy.concat();
        }
    }
}

/// Parses `--acme` into the URL of an ACME directory, which is empty if ACME is off.
fn acme_directory(text: &str) -> Result<String, &'static str> {
    let url = match text {
        "letsencrypt" => "https://acme-v02.api.letsencrypt.org/directory",
        "letsencrypt-staging" => "https://acme-staging-v02.api.letsencrypt.org/directory",
        "off" | "" => "",
        url if url.starts_with("https://") => url,
        _ => return Err("it must be letsencrypt, letsencrypt-staging, an https:// URL or off"),
    };
    Ok(url.to_owned())
}

/// Parses `--acme-root` into the content of the file.
fn read_root(path: &str) -> io::Result<String> {
    let text = io::read_to_string(File::open(path)?.take(ROOT_BYTES_MAX))?;
    if text.is_empty() { Err(io::Error::other("the file is empty")) } else { Ok(text) }
}

fn parse_ports(text: &str) -> Result<(u16, u16), &'static str> {
    let ports = text
        .split_once(',')
        .and_then(|(http, https)| Some((http.trim().parse().ok()?, https.trim().parse().ok()?)));
    ports.ok_or("it must be two ports, such as 80,443")
}

fn parse_subnets(text: &str) -> Result<Vec<IpNet>, &'static str> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let subnets =
        parts.map(|part| part.parse().or_else(|_| part.parse::<IpAddr>().map(IpNet::from)));
    subnets
        .collect::<Result<_, _>>()
        .map_err(|_| "it must be an address or a subnet, such as 10.0.0.0/24")
}

/// Checks the settings `new` that the manager returned after the update. Fails if they are missing,
/// because the manager is too old for routes. Prints the terms of service if they have changed.
pub(super) fn confirm_stored(
    old: Option<&RouteSettings>,
    new: Option<proto::objects::RouteSettings>,
) -> Result<(), Error> {
    let problem = "this manager does not support routes: upgrade all managers first";
    let Some(new) = new else { return Err(Error::Failed(problem.to_owned())) };
    let terms = new.acme_terms;
    if !terms.is_empty() && old.is_none_or(|old| old.acme_terms != terms) {
        ctl_client::output::line(format!("Accepted the terms of service: {terms}"))?;
    }
    Ok(())
}
