//! Parses the options of a route, which follow its host and path.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

use super::{Route, TaskProtocol, Tls, host_and_path, is_domain};
use crate::duration;

/// Maximum size of the config that `error-page` names.
pub const PAGE_BYTES_MAX: usize = 64 << 10;

const TIMEOUT_MAX: Duration = Duration::from_hours(24);
pub(super) const NETWORKS_MAX: usize = 100;

/// The name under which the content of a secret with passwords travels to the proxies, beside the
/// certificates. These have the names of their hosts, which contain no colon.
#[must_use]
pub fn passwords_key(secret: &str) -> String {
    format!("secret:{secret}")
}

/// Like [`passwords_key`], for the config with an error page.
#[must_use]
pub fn page_key(config: &str) -> String {
    format!("config:{config}")
}

impl Route {
    /// Whether it uses the secret with this name, for its certificate or for passwords.
    #[must_use]
    pub fn uses_secret(&self, name: &str) -> bool {
        matches!(&self.tls, Tls::Secret(own) if own.eq_ignore_ascii_case(name))
            || self.auth.as_ref().is_some_and(|own| own.eq_ignore_ascii_case(name))
    }

    #[must_use]
    pub fn uses_config(&self, name: &str) -> bool {
        self.error_page.as_ref().is_some_and(|own| own.eq_ignore_ascii_case(name))
    }

    pub(super) fn set_option(&mut self, key: &str, value: &str) -> Result<(), String> {
        match key {
            "port" => {
                let port = value.parse().ok().filter(|port| *port > 0);
                self.port = port.ok_or("port must be a number from 1 to 65535")?;
            }
            "tls" => self.tls = parse_tls(value)?,
            "protocol" => {
                self.protocol = match value {
                    "http" => TaskProtocol::Http,
                    "h2c" => TaskProtocol::H2c,
                    "https" => TaskProtocol::Https,
                    _ => return Err("protocol must be http, https or h2c".to_owned()),
                };
            }
            "strip" => self.strips = parse_switch(key, value)?,
            "timeout" => self.timeout = parse_timeout(value)?,
            "redirect" => self.redirect = Some(parse_redirect(value)?),
            "auth" if value == "off" => self.exemptions.auth = true,
            "auth" => {
                let problem =
                    "auth must be off or secret:NAME, a secret with lines of user:password";
                self.auth = Some(name_after("secret:", value).ok_or(problem)?);
            }
            "allow" if value == "all" => self.exemptions.allow = true,
            "allow" => self.allow = parse_networks(value)?,
            "compress" => self.compresses = parse_switch(key, value)?,
            "error-page" => {
                let problem = "error-page must be config:NAME, a config with HTML";
                self.error_page = Some(name_after("config:", value).ok_or(problem)?);
            }
            "maintenance" => {
                self.is_in_maintenance = parse_switch(key, value)?;
                self.exemptions.maintenance = !self.is_in_maintenance;
            }
            _ if parse_network(key).is_ok() => {
                return Err("separate the networks of allow with +, as in allow=A+B".to_owned());
            }
            _ => {
                return Err(
                    "the options are port, tls, protocol, strip, timeout, redirect, auth, \
                            allow, compress, error-page and maintenance, separated by commas \
                            without spaces"
                        .to_owned(),
                );
            }
        }
        Ok(())
    }

    /// Checks the options against each other and the host. `keys` are those that the user has set.
    pub(super) fn check_combination(&self, keys: &[String]) -> Result<(), String> {
        let host = &self.host;
        let has_domain = is_domain(host.trim_start_matches("*."));
        if self.tls.is_ordered() && !has_domain {
            let method = if self.tls == Tls::Dns { "DNS" } else { "HTTP" };
            return Err(format!(
                "no authority can validate {host} over {method}: add tls=off or tls=secret:NAME"
            ));
        }
        if self.tls == Tls::Auto && !self.is_in_dns() {
            return Err(format!(
                "no authority can validate {host} over HTTP: add tls=off or tls=secret:NAME, or \
                 use tls=dns"
            ));
        }
        let Some(target) = &self.redirect else { return Ok(()) };
        if target == host {
            return Err(format!("{host} redirects to itself, which is a loop"));
        }
        match keys.iter().find(|key| !matches!(key.as_str(), "redirect" | "tls")) {
            Some(key) => Err(format!(
                "a redirect reaches no task, so it cannot have the option {key}: set that on the \
                 route of {target}"
            )),
            None => Ok(()),
        }
    }
}

fn parse_tls(value: &str) -> Result<Tls, &'static str> {
    match value {
        "auto" => Ok(Tls::Auto),
        "dns" => Ok(Tls::Dns),
        "off" => Ok(Tls::Off),
        _ => name_after("secret:", value)
            .map(Tls::Secret)
            .ok_or("tls must be auto, dns, off or secret:NAME"),
    }
}

fn name_after(prefix: &str, value: &str) -> Option<String> {
    let name = value.strip_prefix(prefix)?;
    let is_valid = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
    is_valid.then(|| name.to_owned())
}

/// An option without a value, such as `strip`, is true.
fn parse_switch(key: &str, value: &str) -> Result<bool, String> {
    match value {
        "" | "true" => Ok(true),
        "false" => Ok(false),
        _ => Err(format!("{key} must be true or false")),
    }
}

fn parse_timeout(value: &str) -> Result<Duration, &'static str> {
    let is_valid = |time: &Duration| {
        let is_whole_millis = time.subsec_nanos().is_multiple_of(1_000_000);
        *time <= TIMEOUT_MAX && is_whole_millis
    };
    let time = duration::parse(value).ok().filter(is_valid);
    time.ok_or("timeout must be 0 or a duration from 1ms to 24h, such as 60s")
}

fn parse_redirect(value: &str) -> Result<String, &'static str> {
    match host_and_path(value) {
        Ok((host, path)) if path.is_empty() && !host.starts_with('*') => Ok(host),
        _ => Err("redirect takes only a host name such as example.com, without scheme, port and \
                  path: the request keeps its path"),
    }
}

fn parse_networks(value: &str) -> Result<Vec<IpNet>, String> {
    if value.is_empty() {
        return Err("allow needs at least one network, as in allow=203.0.113.0/24".to_owned());
    }
    if value.split('+').count() > NETWORKS_MAX {
        return Err(format!("allow can have at most {NETWORKS_MAX} networks"));
    }
    value.split('+').map(parse_network).collect()
}

fn parse_network(text: &str) -> Result<IpNet, String> {
    let parsed = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    let network = parsed.map_err(|_| {
        format!(
            "allow: {text:?} is no network or address; the form is allow=203.0.113.0/24+2001:db8::1"
        )
    })?;
    let address = network.addr();
    // The proxy sees such visitors with their IPv4 address, so the entry would never match.
    if address.to_canonical() != address {
        return Err(format!("allow: write {text} as IPv4, such as {}", address.to_canonical()));
    }
    if network.trunc() != network {
        return Err(format!(
            "allow: {text} is ambiguous: write {} for the network, or {address} for one address",
            network.trunc()
        ));
    }
    Ok(network)
}
