//! Flags of `service update` for DNS and `/etc/hosts`.

use std::net::IpAddr;

use clap::Args;
use ctl_client::flags::edit::edit_list;
use ctl_client::flags::parse::host::{HostMatch, host, host_match};
use types::ContainerSpec;
use types::container_spec::HostAlias;

#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "DNS")]
pub(super) struct DnsUpdateFlags {
    /// Add or update a DNS server
    #[arg(long, value_name = "IP")]
    dns_add: Vec<IpAddr>,
    /// Remove a DNS server
    #[arg(long, value_name = "IP")]
    dns_rm: Vec<IpAddr>,
    /// Add or update a DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    dns_search_add: Vec<String>,
    /// Remove a DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    dns_search_rm: Vec<String>,
    /// Add or update a DNS option
    #[arg(long, value_name = "OPTION")]
    dns_option_add: Vec<String>,
    /// Remove a DNS option
    #[arg(long, value_name = "OPTION")]
    dns_option_rm: Vec<String>,
    /// Add a custom host-to-IP mapping; host-gateway as IP is the address of the node
    #[arg(long, value_name = "NAME:IP", value_parser = host)]
    host_add: Vec<HostAlias>,
    /// Remove the custom host-to-IP mappings of a name, or one of them
    #[arg(long, value_name = "NAME[:IP]", value_parser = host_match)]
    host_rm: Vec<HostMatch>,
}

impl DnsUpdateFlags {
    pub(super) fn apply(&self, container: &mut ContainerSpec) {
        let dns = &mut container.dns;
        edit_list(&mut dns.nameservers, &self.dns_rm, &self.dns_add);
        edit_list(&mut dns.search, &self.dns_search_rm, &self.dns_search_add);
        edit_list(&mut dns.options, &self.dns_option_rm, &self.dns_option_add);
        // `--host-rm` can match by name alone, whereas `edit_list` only removes equal items.
        let is_removed =
            |alias: &HostAlias| self.host_rm.iter().any(|removed| removed.matches(alias));
        container.hosts.retain(|alias| !is_removed(alias));
        edit_list(&mut container.hosts, &[], &self.host_add);
    }
}
