//! Firewalls that consist of iptables rules, such as ufw and that of Docker.
//!
//! Our rules accept forwarded packets of containers. They are in the chain FORWARD, directly before
//! the rule or policy that drops all remaining packets. So they only replace the default:
//! `ufw route deny`, the chain DOCKER-USER and the isolation of Docker's containers still apply.
//! In a mesh, one more rule in the chain INPUT accepts the packets that have passed WireGuard.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use nft::foreign::Firewalls;
use tunnel::MESH_DEVICE;
use types::host_check::Firewall;

use super::{Callers, contains_port};
use crate::program::{NO_INPUT, is_installed, run};

/// The end of each of our rules.
const OUR_SUFFIX: &str = "-m comment --comment swarmd -j ACCEPT";

const TIME_LIMIT: Duration = Duration::from_secs(10);

/// Number of nested chains that are followed.
const CHAIN_DEPTH_MAX: usize = 4;

/// The programs whose filter table exists in this network namespace. A host can use the variants
/// nft and legacy at once, so the plain name is only for hosts without a program for the variant.
pub(super) fn programs(firewalls: Firewalls) -> Vec<String> {
    let tables = [
        ("iptables", "nft", firewalls.has_iptables),
        ("iptables", "legacy", has_legacy_table_of("ip")),
        ("ip6tables", "nft", firewalls.has_ip6tables),
        ("ip6tables", "legacy", has_legacy_table_of("ip6")),
    ];
    let mut programs = Vec::new();
    for (plain, variant, has_table) in tables {
        if has_table {
            let specific = format!("{plain}-{variant}");
            programs.push(if is_installed(&specific) { specific } else { plain.to_owned() });
        }
    }
    programs
}

pub(super) fn has_legacy_table() -> bool {
    has_legacy_table_of("ip") || has_legacy_table_of("ip6")
}

/// The file that lists the legacy tables is absent while their kernel module is not loaded.
fn has_legacy_table_of(family: &str) -> bool {
    let names = std::fs::read_to_string(format!("/proc/thread-self/net/{family}_tables_names"));
    names.is_ok_and(|names| names.lines().any(|name| name == "filter"))
}

/// The rules of the filter table, as `iptables -S` prints them. `-w` waits for other writers.
pub(super) fn list(program: &str) -> io::Result<String> {
    run(program, &["-w", "-S"], NO_INPUT, TIME_LIMIT)?.require_success()
}

/// Makes these the only interfaces that our rules admit.
pub(super) fn admit(program: &str, interfaces: &BTreeSet<String>) -> io::Result<()> {
    // Without the program, an administrator has written the table with `nft`: it stays as is.
    let Some(rules) = files::optional(list(program))? else { return Ok(()) };
    let changes = plan(&rules, interfaces);
    if !changes.is_empty() {
        let input = format!("*filter\n{}\nCOMMIT\n", changes.join("\n"));
        let restore = format!("{program}-restore");
        run(&restore, &["-w", "--noflush"], &input, TIME_LIMIT)?.require_success()?;
        tracing::info!(program, ?interfaces, "admitted containers in the firewall");
    }
    Ok(())
}

/// The commands that put our rules in their place.
fn plan(rules: &str, interfaces: &BTreeSet<String>) -> Vec<String> {
    let (mesh, of_containers): (Vec<_>, Vec<_>) =
        interfaces.iter().partition(|name| *name == MESH_DEVICE);
    let forward_rules: Vec<String> = of_containers
        .iter()
        .flat_map(|name| ["-i", "-o"].map(|direction| format!("{direction} {name} {OUR_SUFFIX}")))
        .collect();
    let input_rules: Vec<_> = mesh.iter().map(|name| format!("-i {name} {OUR_SUFFIX}")).collect();
    [plan_chain(rules, "FORWARD", &forward_rules), plan_chain(rules, "INPUT", &input_rules)]
        .concat()
}

fn plan_chain(rules: &str, chain: &str, our_rules: &[String]) -> Vec<String> {
    let current: Vec<&str> = rules_of(rules, chain).collect();
    let (existing, mut foreign): (Vec<&str>, Vec<&str>) =
        current.iter().partition(|rule| rule.ends_with(OUR_SUFFIX));
    // An open firewall needs no rules of ours. Existing ones stay, as it may only be reloading.
    if existing.is_empty() && !is_closed(rules, chain) {
        return vec![];
    }
    let first_drop = foreign.iter().position(|rule| {
        // ufw logs all packets that get this far as blocked, so our rules must come earlier.
        drops_all(rules, rule, CHAIN_DEPTH_MAX) || rule.contains("-after-logging-")
    });
    let position = first_drop.unwrap_or(foreign.len());
    let later = foreign.split_off(position);
    let ours = our_rules.iter().map(String::as_str);
    let desired: Vec<&str> = foreign.into_iter().chain(ours).chain(later).collect();
    if desired == current {
        return vec![];
    }
    let deletions = existing.iter().map(|rule| format!("-D {chain} {rule}"));
    let numbered = our_rules.iter().zip(position + 1..); // iptables counts from 1.
    let insertions = numbered.map(|(rule, number)| format!("-I {chain} {number} {rule}"));
    deletions.chain(insertions).collect()
}

/// The rules of a chain, without its name.
fn rules_of<'a>(rules: &'a str, chain: &'a str) -> impl Iterator<Item = &'a str> {
    let lines = rules.lines().filter_map(|line| line.strip_prefix("-A "));
    lines.filter_map(move |line| line.strip_prefix(chain)?.strip_prefix(' '))
}

/// Whether a chain drops the packets that none of its rules accepts.
fn is_closed(rules: &str, chain: &str) -> bool {
    let policy = format!("-P {chain} DROP");
    rules.lines().any(|line| line == policy)
        || rules_of(rules, chain).any(|rule| drops_all(rules, rule, CHAIN_DEPTH_MAX))
}

/// Whether no packet gets past a rule, which then has no condition before `-j`. Follows jumps
/// through at most `depth` chains, each up to a `RETURN`, with which packets escape.
fn drops_all(rules: &str, rule: &str, depth: usize) -> bool {
    match rule.strip_prefix("-j ").and_then(|rest| rest.split(' ').next()) {
        Some("DROP" | "REJECT") => true,
        Some(chain) if depth > 0 => rules_of(rules, chain)
            .take_while(|rule| !rule.ends_with("-j RETURN"))
            .any(|rule| drops_all(rules, rule, depth - 1)),
        Some(_) | None => false,
    }
}

/// The firewall, if these rules close ports by default.
pub(super) fn closing_firewall(rules: &str) -> Option<Firewall> {
    let is_ufw = rules_of(rules, "INPUT").any(|rule| rule.starts_with("-j ufw"));
    let firewall = if is_ufw { Firewall::Ufw } else { Firewall::Iptables };
    is_closed(rules, "INPUT").then_some(firewall)
}

/// Whether a rule opens a port by its number. Other nodes may be trusted as a whole, so for them a
/// rule that accepts all ports of a source or an interface counts too.
pub(super) fn is_open(rules: &str, protocol: &str, port: u16, callers: Callers) -> bool {
    rules.lines().filter(|line| !line.ends_with(OUR_SUFFIX)).any(|line| {
        let words: Vec<&str> = line.split(' ').collect();
        let value_of = |option| words.windows(2).find(|pair| pair[0] == option).map(|pair| pair[1]);
        // The loose comparisons cover ufw's `ufw-user-input` and `ufw-user-limit-accept`.
        let is_input = value_of("-A").is_some_and(|chain| chain.to_lowercase().contains("input"));
        let accepts =
            value_of("-j").is_some_and(|target| target.to_lowercase().ends_with("accept"));
        let has_port = match value_of("--dport").or_else(|| value_of("--dports")) {
            Some(ports) => ports.split(',').any(|range| contains_port(range, port)),
            None if callers == Callers::Visitors => false,
            None => value_of("-s").is_some() || value_of("-i").is_some_and(|name| name != "lo"),
        };
        is_input && accepts && has_port && value_of("-p").is_none_or(|name| name == protocol)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCKER: &str = "-P FORWARD DROP\n-A FORWARD -j DOCKER-USER\n-A DOCKER-USER -j RETURN\n";
    const UFW: &str = "-P FORWARD DROP\n-A FORWARD -j ufw-before-forward\n\
                       -A FORWARD -j ufw-after-logging-forward\n-A FORWARD -j ufw-reject-forward\n";

    #[test]
    fn rules_replace_only_the_default_of_the_firewall() {
        let ours = format!("-A FORWARD -i sw-+ {OUR_SUFFIX}\n-A FORWARD -o sw-+ {OUR_SUFFIX}\n");
        let stale = format!("{DOCKER}{ours}-A FORWARD -i br0 {OUR_SUFFIX}\n");
        // `-I N` inserts at position N; `-D -i` and `-D -o` delete our rule of that direction.
        for (rules, expected) in [
            ("-P FORWARD ACCEPT\n", ""),
            ("-A FORWARD -s 10.0.0.0/8 -j DROP\n", ""),
            (DOCKER, "-I 2, -I 3"),
            (UFW, "-I 2, -I 3"),
            ("-A FORWARD -j REJECT --reject-with x\n", "-I 1, -I 2"),
            ("-A FORWARD -j END\n-A END -j LOG\n-A END -j DROP\n", "-I 1, -I 2"),
            (&format!("{DOCKER}{ours}"), ""),
            (&format!("-P FORWARD ACCEPT\n{ours}"), ""),
            (&format!("{ours}{UFW}"), "-D -i, -D -o, -I 2, -I 3"),
            (&stale, "-D -i, -D -o, -D -i, -I 2, -I 3"),
        ] {
            let changes = plan(rules, &["sw-+".to_owned()].into());
            let short = changes.iter().map(|change| {
                let words: Vec<&str> = change.split(' ').collect();
                format!("{} {}", words[0], words[2]) // Omits the name of the chain.
            });
            assert_eq!(short.collect::<Vec<_>>().join(", "), expected, "{rules}");
        }
    }

    #[test]
    fn mesh_is_admitted_to_the_node_but_opens_no_port() {
        let closed = "-P INPUT DROP\n-A INPUT -j ufw-before-input\n";
        let rule = format!("-i {MESH_DEVICE} {OUR_SUFFIX}");
        assert_eq!(plan(closed, &[MESH_DEVICE.to_owned()].into()), [format!("-I INPUT 2 {rule}")]);
        let admitted = format!("{closed}-A INPUT {rule}\n");
        assert!(!is_open(&admitted, "udp", 51_820, Callers::Nodes));
        assert_eq!(plan(&admitted, &BTreeSet::new()), [format!("-D INPUT {rule}")]);
    }

    #[test]
    fn open_ports_are_read_from_the_rules() {
        for (rule, expected) in [
            ("ufw-user-input -p tcp -m tcp --dport 80 -j ACCEPT", true),
            ("ufw-user-input -p udp -m udp --dport 80 -j ACCEPT", false),
            ("ufw-user-input -p tcp --dport 80 -j ufw-user-limit-accept", true),
            ("INPUT -p tcp -m multiport --dports 22,70:90 -j ACCEPT", true),
            ("INPUT -p tcp -m tcp --dport 8080 -j ACCEPT", false),
            ("INPUT -s 192.0.2.0/24 -j ACCEPT", true),
            ("INPUT -i lo -j ACCEPT", false),
            ("INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT", false),
            ("FORWARD -i sw-+ -j ACCEPT", false),
        ] {
            let found = is_open(&format!("-A {rule}"), "tcp", 80, Callers::Nodes);
            assert_eq!(found, expected, "{rule}");
        }
        let trusted = "-A INPUT -i tailscale0 -j ACCEPT";
        assert!(!is_open(trusted, "tcp", 80, Callers::Visitors));
    }
}
