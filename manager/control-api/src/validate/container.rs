//! Validates container specs.

use std::collections::BTreeSet;

use types::ContainerSpec;
use types::container_spec::{DnsConfig, HostAlias, Ulimit, Variable};

use super::options::check_runtime_options;
use super::text::{self, domain_name};
use super::{
    Checked, Invalid, check_count, check_each, healthcheck, hostname, labels, mounts, references,
    user, valid,
};

/// Maximum number of DNS servers. The C library ignores further ones, as does the DNS server of
/// containers.
const NAMESERVERS_MAX: usize = 3;

/// Validates a container spec. Many fields keep the text of the user, which `value` and `optional`
/// parse. `valid` and `check_each` turn the errors of parsing into an [`Invalid`] for the field.
pub fn container_spec(spec: &ContainerSpec) -> Checked {
    valid("ContainerSpec.Image", spec.image.value())?;
    labels("ContainerSpec.Labels", &spec.labels)?;
    check_no_nul("ContainerSpec.Command", &spec.command)?;
    check_no_nul("ContainerSpec.Args", &spec.args)?;
    hostname("ContainerSpec.Hostname", &spec.hostname)?;
    check_each("ContainerSpec.Env", &spec.env, |text| Variable::parse(text))?;
    valid("ContainerSpec.Dir", spec.dir.optional())?;
    user("ContainerSpec.User", &spec.user)?;
    check_groups(&spec.groups)?;
    valid("ContainerSpec.StopSignal", spec.stop_signal.optional())?;
    mounts("ContainerSpec.Mounts", &spec.mounts)?;
    check_each("ContainerSpec.CapabilityAdd", &spec.capability_add, |capability| {
        capability.value()
    })?;
    check_each("ContainerSpec.CapabilityDrop", &spec.capability_drop, |capability| {
        capability.value()
    })?;
    check_ulimits(&spec.ulimits)?;
    spec.healthcheck.as_ref().map_or(Ok(()), healthcheck)?;
    check_dns(&spec.dns)?;
    check_hosts(&spec.hosts)?;
    check_runtime_options(spec)?;
    references(spec)
}

fn check_no_nul(field: &str, texts: &[String]) -> Checked {
    for (index, word) in texts.iter().enumerate() {
        text::no_nul(format!("{field}[{index}]"), word)?;
    }
    Ok(())
}

fn check_groups(groups: &[String]) -> Checked {
    for (index, group) in groups.iter().enumerate() {
        if group.is_empty() || group.contains([':', '\0']) || group.contains(char::is_whitespace) {
            let problem = format!("{group:?} is not a valid group name or GID");
            return Err(Invalid::new(format!("ContainerSpec.Groups[{index}]"), problem));
        }
    }
    Ok(())
}

fn check_dns(dns: &DnsConfig) -> Checked {
    let field = "ContainerSpec.DNSConfig.Nameservers";
    check_count(field, dns.nameservers.len(), "servers", NAMESERVERS_MAX)?;
    for (index, server) in dns.nameservers.iter().enumerate() {
        if server.is_unspecified() || server.is_multicast() {
            let problem = format!("{server} is not a valid DNS server: use a unicast address");
            return Err(Invalid::new(format!("{field}[{index}]"), problem));
        }
    }
    for (index, domain) in dns.search.iter().enumerate() {
        // A single dot means no search domain, as in Docker.
        if domain != "." {
            domain_name(&format!("ContainerSpec.DNSConfig.Search[{index}]"), domain)?;
        }
    }
    for (index, option) in dns.options.iter().enumerate() {
        let is_word = !option.is_empty() && option.chars().all(|symbol| symbol.is_ascii_graphic());
        if !is_word {
            return Err(Invalid::new(
                format!("ContainerSpec.DNSConfig.Options[{index}]"),
                format!("{option:?} is not a valid DNS option: use an option such as ndots:2"),
            ));
        }
    }
    Ok(())
}

fn check_hosts(hosts: &[HostAlias]) -> Checked {
    for (index, host) in hosts.iter().enumerate() {
        domain_name(&format!("ContainerSpec.Hosts[{index}]"), &host.name)?;
    }
    Ok(())
}

fn check_ulimits(ulimits: &[Ulimit]) -> Checked {
    let mut seen = BTreeSet::new();
    for (index, ulimit) in ulimits.iter().enumerate() {
        let field = format!("ContainerSpec.Ulimits[{index}]");
        valid(format!("{field}.Name"), ulimit.name.value())?;
        valid(&field, ulimit.limits())?;
        if !seen.insert(&ulimit.name) {
            let problem = format!("{} is specified twice", ulimit.name);
            return Err(Invalid::new(format!("{field}.Name"), problem));
        }
    }
    Ok(())
}
