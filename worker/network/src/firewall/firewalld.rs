//! Support for firewalld. The interfaces of containers are in its zone `trusted`, at runtime only,
//! so no file changes. firewalld forwards the connections to published ports that have passed its
//! input rules, because they use DNAT.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use super::{Callers, contains_port};
use crate::program::{NO_INPUT, run};

const PROGRAM: &str = "firewall-cmd";
/// The pattern that matches the interfaces of containers, with firewalld's wildcard `+`.
const OUR_INTERFACES: &str = "sw-+";

/// Time limit of a change. It is long, because the program waits while firewalld starts or reloads.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit of a query, for whose answer a user waits.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// The exit status if an administrator has put the interface into another zone. That choice wins.
const ZONE_CONFLICT: i32 = 18;

/// The services of firewalld that contain ports of nodes, or of the HTTP proxy.
const SERVICES: [(&str, &str); 4] = [
    ("http", "80/tcp"),
    ("https", "443/tcp"),
    ("docker-swarm", "2377/tcp 7946/tcp 7946/udp 4789/udp"),
    ("wireguard", "51820/udp"),
];

/// Makes the zone `trusted` contain `interfaces` instead of those in `added`, and updates `added`.
/// All of them are added again, because firewalld forgets them at each reload.
pub(super) fn admit(interfaces: &BTreeSet<String>, added: &mut BTreeSet<String>) -> io::Result<()> {
    let removed = added.difference(interfaces);
    let removals = removed.map(|name| format!("--remove-interface={name}"));
    let additions = interfaces.iter().map(|interface| format!("--add-interface={interface}"));
    for changes in [additions.collect::<Vec<_>>(), removals.collect()] {
        if changes.is_empty() {
            continue;
        }
        let arguments = [vec!["--zone=trusted".to_owned()], changes].concat();
        let finished = run(PROGRAM, &arguments, NO_INPUT, CHANGE_TIMEOUT)?;
        if finished.status.code() != Some(ZONE_CONFLICT) {
            finished.require_success()?;
        }
    }
    added.clone_from(interfaces);
    Ok(())
}

/// The descriptions of the default zone, and of the active ones in which the callers can be. Nodes
/// can be in any zone, but visitors only in one that is neither trusted nor limited to sources.
pub(super) fn zones_in_use(callers: Callers) -> io::Result<Vec<String>> {
    let list = |option| run(PROGRAM, &[option], NO_INPUT, QUERY_TIMEOUT)?.require_success();
    let all = list("--list-all-zones")?;
    // The first line of an active zone ends with "(active)" or "(default, active)".
    let active = all.split("\n\n").filter(|zone| zone.contains("active)"));
    let is_public = |zone: &str| {
        let has_empty_sources = zone.lines().any(|line| line.trim() == "sources:");
        has_empty_sources && !zone.trim_start().starts_with("trusted ")
    };
    let usable = active.filter(|zone| callers == Callers::Nodes || is_public(zone));
    let mut zones: Vec<String> = usable.map(str::to_owned).collect();
    zones.push(list("--list-all")?); // This describes the default zone.
    Ok(zones)
}

/// Whether one of the zones opens a port for other machines. Any rich rule for the port counts.
pub(super) fn is_open(zones: &[String], protocol: &str, port: u16) -> bool {
    let has_port = |word: &str| {
        word.split_once('/')
            .is_some_and(|(range, name)| name == protocol && contains_port(range, port))
    };
    let has_service = |word: &str| {
        let service = SERVICES.iter().find(|(name, _)| *name == word);
        service.is_some_and(|(_, ports)| ports.split(' ').any(has_port))
    };
    let rich_rule = format!("port=\"{port}\" protocol=\"{protocol}\"");
    zones.iter().any(|zone| {
        let values = |key| {
            let line = zone.lines().find_map(|line| line.trim().strip_prefix(key));
            line.unwrap_or_default().split_whitespace()
        };
        // The zone of the containers accepts everything, but not from other machines.
        let members = values("interfaces:").chain(values("sources:"));
        let has_only_containers =
            members.filter(|name| *name != tunnel::MESH_DEVICE).eq([OUR_INTERFACES]);
        values("target:").any(|target| target == "ACCEPT" && !has_only_containers)
            || values("ports:").any(has_port)
            || values("services:").any(has_service)
            || zone.contains(&rich_rule)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_ports_are_read_from_the_zones() {
        for (zone, expected) in [
            ("target: default\n  services: ssh https", false),
            ("target: default\n  services: ssh http", true),
            ("ports: 80/udp 443/tcp\n  source-ports: 80/tcp", false),
            ("ports: 1-1024/tcp", true),
            ("rule port port=\"80\" protocol=\"tcp\" accept", true),
            ("target: ACCEPT\n  interfaces: sw-+\n  sources: ", false),
            ("target: ACCEPT\n  interfaces: sw-+\n  sources: 10.0.0.0/8", true),
        ] {
            assert_eq!(is_open(&[zone.to_owned()], "tcp", 80), expected, "{zone}");
        }
    }
}
