//! Flags for DNS and `/etc/hosts` in a new container.

use std::net::IpAddr;

use clap::Args;
use types::ContainerSpec;
use types::container_spec::HostAlias;

use crate::flags::parse::host::host as parse_host_alias;

#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "DNS")]
pub struct DnsFlags {
    /// DNS server [default: the node's]
    #[arg(long, value_name = "IP")]
    dns: Vec<IpAddr>,
    /// DNS search domain, or . for none [default: the node's]
    #[arg(long, value_name = "DOMAIN")]
    dns_search: Vec<String>,
    /// DNS option, such as ndots:2
    #[arg(long, alias = "dns-opt", value_name = "OPTION")]
    dns_option: Vec<String>,
    /// Custom host-to-IP mapping; host-gateway as IP is the address of the node
    #[arg(long, value_name = "NAME:IP", value_parser = parse_host_alias)]
    host: Vec<HostAlias>,
}

impl DnsFlags {
    pub fn apply(self, container: &mut ContainerSpec) {
        container.dns.nameservers = self.dns;
        container.dns.search = self.dns_search;
        container.dns.options = self.dns_option;
        container.hosts = self.host;
    }
}
