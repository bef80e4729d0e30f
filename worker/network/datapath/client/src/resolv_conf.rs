//! Parsing and generating `/etc/resolv.conf` for a sandbox, the network namespace of a container.
//! *Embedded DNS* is the server that the datapath process runs there at [`DNS_ADDRESS`]. Parameters
//! named `host` are the file of the node, and those named `user` the container's DNS options.

use std::net::{IpAddr, SocketAddr};

use crate::{DNS_ADDRESS, Forwarding, QueryNamespace, SERVERS_MAX};

const DNS_PORT: u16 = 53;

/// The value of `search` that stands for an empty search list.
const NO_DOMAIN: &str = ".";

/// Content of a `resolv.conf`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolvConf {
    /// Name servers, in order.
    pub servers: Vec<IpAddr>,
    pub search: Vec<String>,
    /// Options, such as `ndots:2`.
    pub options: Vec<String>,
}

impl ResolvConf {
    /// Parses a `resolv.conf`. Like the C library, it ignores unknown lines and uses the last
    /// `search` or `domain`.
    ///
    /// Servers with a zone (`fe80::1%eth0`) are ignored too.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut conf = Self::default();
        for line in text.lines() {
            let without_comment = line.split(['#', ';']).next().unwrap_or(line);
            let mut words = without_comment.split_whitespace();
            let keyword = words.next();
            let values = words.map(str::to_owned);
            match keyword {
                Some("nameserver") => {
                    conf.servers.extend(values.filter_map(|value| value.parse::<IpAddr>().ok()))
                }
                Some("search") => conf.search = values.filter(|value| value != NO_DOMAIN).collect(),
                Some("domain") => conf.search = values.take(1).collect(),
                Some("options") => conf.options.extend(values),
                Some(_) | None => {}
            }
        }
        conf
    }

    /// The `resolv.conf` of a container with embedded DNS, from the node's and the user's settings.
    #[must_use]
    pub fn for_sandbox(host: &Self, user: &Self) -> Self {
        let mut conf =
            Self { servers: vec![DNS_ADDRESS.into()], ..Self::without_embedded_dns(host, user) };
        // As in Docker: with `ndots:0`, a name such as `web` is tried before the search domains.
        if conf.ndots().is_none() {
            conf.options.push("ndots:0".to_owned());
        }
        conf
    }

    /// The `resolv.conf` of a container without embedded DNS.
    #[must_use]
    pub fn without_embedded_dns(host: &Self, user: &Self) -> Self {
        let search = user_or_host(&user.search, &host.search);
        Self {
            servers: user_or_host(&user.servers, &host.servers).to_vec(),
            search: search.iter().filter(|domain| *domain != NO_DOMAIN).cloned().collect(),
            options: user_or_host(&user.options, &host.options).to_vec(),
        }
    }

    /// Upstream servers for names that the sandbox's networks do not know.
    ///
    /// The user's servers are queried from the sandbox, because they can be on one of its networks,
    /// or a program in the container. The node's servers are queried from the node, and only for
    /// sandboxes that can reach external networks (`is_outward`): otherwise DNS queries
    /// would let data leave an internal network.
    #[must_use]
    pub fn forwarding(host: &Self, user: &Self, is_outward: bool) -> Forwarding {
        let (servers, query_namespace) = if user.servers.is_empty() && is_outward {
            (&host.servers, QueryNamespace::Node)
        } else {
            (&user.servers, QueryNamespace::Sandbox)
        };
        // The embedded server must not query itself.
        let upstream = servers.iter().filter(|server| **server != DNS_ADDRESS);
        let conf = Self::without_embedded_dns(host, user);
        Forwarding {
            servers: upstream
                .take(SERVERS_MAX)
                .map(|server| SocketAddr::new(*server, DNS_PORT))
                .collect(),
            origin: query_namespace,
            // With `ndots` above 0, a name without a dot is meant for the client's search list.
            keeps_single_labels: conf.ndots().is_some_and(|ndots| ndots > 0),
        }
    }

    /// The last option `ndots`: names with fewer dots are first tried with the search domains.
    fn ndots(&self) -> Option<u32> {
        self.options.iter().rev().find_map(|option| option.strip_prefix("ndots:")?.parse().ok())
    }
}

fn user_or_host<'a, T>(user: &'a [T], host: &'a [T]) -> &'a [T] {
    if user.is_empty() { host } else { user }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolv_conf_is_parsed_like_libc() {
        let text = "# made by hand\nnameserver 10.0.0.2\nnameserver fe80::1%eth0\n\
                    nameserver 2001:db8::53 ; second\nsearch a.example b.example\n\
                    options edns0 timeout:1\nsortlist 1.2.3.4\n";
        let conf = ResolvConf::parse(text);
        assert_eq!(
            conf.servers,
            ["10.0.0.2".parse::<IpAddr>().unwrap(), "2001:db8::53".parse().unwrap()]
        );
        assert_eq!(conf.search, ["a.example", "b.example"]);
        assert_eq!(conf.options, ["edns0", "timeout:1"]);
        assert_eq!(ResolvConf::parse("\0\u{fffd} nameserver"), ResolvConf::default());
    }

    #[test]
    fn sandbox_uses_embedded_dns_and_the_hosts_search_list() {
        let host = ResolvConf::parse("nameserver 10.0.0.2\nsearch corp.example\noptions edns0");
        let unset = ResolvConf::default();
        assert_eq!(
            ResolvConf::for_sandbox(&host, &unset),
            ResolvConf::parse("nameserver 127.0.0.11\nsearch corp.example\noptions edns0 ndots:0")
        );
        let user = ResolvConf {
            search: vec![String::from(".")],
            options: vec![String::from("ndots:2")],
            ..ResolvConf::default()
        };
        assert_eq!(
            ResolvConf::for_sandbox(&host, &user),
            ResolvConf::parse("nameserver 127.0.0.11\noptions ndots:2")
        );
        assert_eq!(
            ResolvConf::without_embedded_dns(&host, &user),
            ResolvConf::parse("nameserver 10.0.0.2\noptions ndots:2")
        );
    }

    #[test]
    fn servers_are_queried_where_they_are_configured() {
        let host = ResolvConf::parse("nameserver 127.0.0.53\nnameserver 10.0.0.2\noptions ndots:3");
        let unset = ResolvConf::default();
        let user = ResolvConf::parse(
            "nameserver 127.0.0.1\nnameserver 127.0.0.11\nnameserver 10.1.0.9\noptions ndots:0",
        );
        let check = |user: &ResolvConf, is_outward, servers: &[&str], origin: QueryNamespace| {
            let forwarding = ResolvConf::forwarding(&host, user, is_outward);
            let addresses: Vec<_> =
                forwarding.servers.iter().map(|server| server.ip().to_string()).collect();
            assert_eq!(addresses, servers);
            assert_eq!(forwarding.origin, origin);
            // The host's `ndots:3` applies unless the user's `ndots:0` replaces it.
            assert_eq!(forwarding.keeps_single_labels, user.options.is_empty());
        };
        let outward = true;
        check(&unset, outward, &["127.0.0.53", "10.0.0.2"], QueryNamespace::Node);
        check(&unset, !outward, &[], QueryNamespace::Sandbox);
        check(&user, outward, &["127.0.0.1", "10.1.0.9"], QueryNamespace::Sandbox);
        check(&user, !outward, &["127.0.0.1", "10.1.0.9"], QueryNamespace::Sandbox);
    }
}
