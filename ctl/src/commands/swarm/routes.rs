//! Flags of `swarmctl update` for the proxies that serve routes, and for their certificates.

use std::fs::File;
use std::io::{self, Read as _};
use std::net::IpAddr;

use clap::Args;
use ctl_client::error::Error;
use ctl_client::flags::edit::set;
use ipnet::IpNet;
use types::route::{DnsSettings, RouteSettings, host_and_path};

/// Managers accept less than this of a root certificate, so they reject a truncated file.
const ROOT_BYTES_MAX: u64 = 128 << 10;
/// The official image of lego. Managers store the digest that the name has during the set-up.
const LEGO_IMAGE: &str = "goacme/lego:v5";

#[derive(Args, Debug, Default, PartialEq)]
#[command(next_help_heading = "Routes")]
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
    #[command(flatten)]
    dns: DnsFlags,
}

#[derive(Args, Debug, Default, PartialEq)]
#[command(next_help_heading = "Certificates by DNS")]
struct DnsFlags {
    /// Get certificates for routes with tls=dns through this DNS provider of lego, or off. Each
    /// --acme-dns option orders a test certificate first
    #[arg(long = "acme-dns", value_name = "PROVIDER")]
    provider: Option<String>,
    /// Secret with the variables of the DNS provider, as NAME=value lines
    #[arg(long = "acme-dns-secret", value_name = "SECRET")]
    secret: Option<String>,
    /// Image with lego 4 or 5 (default: the previous one, or goacme/lego:v5)
    #[arg(long = "acme-dns-image", value_name = "IMAGE")]
    image: Option<String>,
    /// Host name of the test certificate (default: the previous one, or that of a route)
    #[arg(long = "acme-dns-domain", value_name = "HOST", value_parser = parse_host)]
    domain: Option<String>,
    /// Replace the DNS servers in which lego looks for its records; empty selects those of the node
    #[arg(long = "acme-dns-resolver", value_name = "IP", value_parser = parse_addresses)]
    resolvers: Vec<Vec<IpAddr>>,
}

impl DnsFlags {
    fn is_off(&self) -> bool {
        matches!(self.provider.as_deref(), Some("off" | ""))
    }

    fn apply(&self, settings: &mut Option<DnsSettings>) {
        if self.is_off() {
            *settings = Some(DnsSettings::default());
        } else if *self != Self::default() {
            let dns = settings.get_or_insert_with(|| DnsSettings {
                image: LEGO_IMAGE.to_owned(),
                ..DnsSettings::default()
            });
            set(&mut dns.provider, self.provider.as_deref().map(str::to_ascii_lowercase));
            set(&mut dns.secret, self.secret.clone());
            set(&mut dns.image, self.image.clone());
            set(&mut dns.domain, self.domain.clone());
            if !self.resolvers.is_empty() {
                dns.resolvers = self.resolvers.concat();
            }
            dns.is_proven = false;
        }
    }
}

impl RouteFlags {
    /// Whether the manager orders a test certificate before it responds.
    pub(super) fn sets_up_dns(&self) -> bool {
        self.dns != DnsFlags::default() && !self.dns.is_off()
    }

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
        self.dns.apply(&mut settings.acme_dns);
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
    let text = types::text_file::read(File::open(path)?.take(ROOT_BYTES_MAX))?;
    if text.is_empty() { Err(io::Error::other("the file is empty")) } else { Ok(text) }
}

/// Parses `--acme-dns-domain`. An empty value lets the manager choose.
fn parse_host(text: &str) -> Result<String, &'static str> {
    match host_and_path(text) {
        Ok((host, path)) if path.is_empty() => Ok(host),
        _ if text.is_empty() => Ok(String::new()),
        _ => Err("it must be a host name such as example.com or *.example.com"),
    }
}

fn parse_addresses(text: &str) -> Result<Vec<IpAddr>, &'static str> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let addresses = parts.map(str::parse::<IpAddr>);
    addresses.collect::<Result<_, _>>().map_err(|_| "it must be an IP address without a port")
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

/// Prints the terms of service if they have changed. The manager has returned the settings `new`.
pub(super) fn print_terms(
    old: Option<&RouteSettings>,
    new: &proto::objects::RouteSettings,
) -> Result<(), Error> {
    let terms = &new.acme_terms;
    if !terms.is_empty() && old.is_none_or(|old| old.acme_terms != *terms) {
        ctl_client::output::line(format!("Accepted the terms of service: {terms}"))?;
    }
    Ok(())
}

/// Reports the test order of `--acme-dns`, given the settings that the manager has returned.
pub(super) fn print_test_order(dns: &proto::objects::DnsSettings) -> Result<(), Error> {
    if !dns.image.contains('@') {
        ctl_client::output::note(format!(
            "warning: {} is from no registry, so each manager needs its own copy",
            dns.image
        ));
    }
    Ok(ctl_client::output::line(format!("Received a test certificate for {}.", dns.domain))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_flags_keep_other_settings_and_repeat_the_proof() {
        let stored = DnsSettings {
            provider: "desec".to_owned(),
            image: "lego:1".to_owned(),
            is_proven: true,
            ..DnsSettings::default()
        };
        let provider =
            |name: &str| DnsFlags { provider: Some(name.to_owned()), ..DnsFlags::default() };
        let repeated = DnsSettings { is_proven: false, ..stored.clone() };
        let first = DnsSettings { image: LEGO_IMAGE.to_owned(), ..repeated.clone() };
        for (flags, mut settings, expected) in [
            (DnsFlags::default(), None, None),
            (DnsFlags::default(), Some(stored.clone()), Some(stored.clone())),
            (provider("deSEC"), None, Some(first)),
            (provider("desec"), Some(stored.clone()), Some(repeated)),
            (provider("off"), Some(stored), Some(DnsSettings::default())),
        ] {
            flags.apply(&mut settings);
            assert_eq!(settings, expected, "{flags:?}");
        }
    }
}
