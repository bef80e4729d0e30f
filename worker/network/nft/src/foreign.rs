//! Reads the tables of other programs in the network namespace of the calling thread.

use std::collections::BTreeSet;

use crate::attribute::{Reader, nfta};
use crate::dump::{GET_CHAIN, GET_RULE, nftables_header, no_filter, read_names, table_filter};
use crate::error::Result;
use crate::removals::OWN_TABLE_PREFIX;
use crate::socket::Socket;
use crate::table::{Family, Hook};
use crate::transaction::{ALL_FAMILIES, Response, dump};

/// The table in which iptables filters packets, also for ufw and Docker.
pub(crate) const IPTABLES_TABLE: &str = "filter";
pub(crate) const FIREWALLD_TABLE: &str = "firewalld";

/// Which firewalls of other programs have a table in the namespace.
#[derive(Clone, Copy, Debug, Default)]
pub struct Firewalls {
    pub has_iptables: bool,
    pub has_ip6tables: bool,
    pub has_firewalld: bool,
}

/// Detects the firewalls of other programs.
pub fn firewalls() -> Result<Firewalls> {
    let tables = read_names(&mut Socket::open()?, &[IPTABLES_TABLE, FIREWALLD_TABLE])?;
    let has = |family, name: &str| tables.contains(&(family, name.to_owned()));
    Ok(Firewalls {
        has_iptables: has(Family::V4, IPTABLES_TABLE),
        has_ip6tables: has(Family::V6, IPTABLES_TABLE),
        has_firewalld: has(Family::Inet, FIREWALLD_TABLE),
    })
}

/// The chains that are *closed* to containers: they drop forwarded packets by default, and no rule
/// of their table mentions `interface_prefix`. Each is named as for `nft`: `inet filter forward`.
pub fn closed_forward_chains(interface_prefix: &str) -> Result<BTreeSet<String>> {
    let mut socket = Socket::open()?;
    let chains = foreign_chains(&mut socket, Hook::FORWARD)?;
    let dropping = chains.into_iter().filter(|chain| chain.drops);
    let mut closed = BTreeSet::new();
    for ForeignChain { family, family_name, table, name, .. } in dropping {
        if !has_rule_with(&mut socket, family, &table, interface_prefix)? {
            closed.insert(format!("{family_name} {table} {name}"));
        }
    }
    Ok(closed)
}

/// Whether another program has a chain that can drop packets for this host.
pub fn filters_input() -> Result<bool> {
    let mut socket = Socket::open()?;
    for chain in foreign_chains(&mut socket, Hook::INPUT)? {
        // The name of a chain occurs in each of its rules.
        if chain.drops || has_rule_with(&mut socket, chain.family, &chain.table, &chain.name)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a rule of firewalld names an interface that begins with `interface_prefix`.
pub fn firewalld_knows(interface_prefix: &str) -> Result<bool> {
    has_rule_with(&mut Socket::open()?, Family::Inet, FIREWALLD_TABLE, interface_prefix)
}

/// Whether `text` occurs in the raw bytes of any rule of the table. That approximates a search for
/// an interface name, without decoding the many ways in which a rule can contain one.
fn has_rule_with(socket: &mut Socket, family: Family, table: &str, text: &str) -> Result<bool> {
    let header = nftables_header("reading rules", GET_RULE, family.number());
    dump(socket, header, table_filter(table), |is_found: &mut bool, rule| {
        *is_found |= rule.body.windows(text.len()).any(|window| window == text.as_bytes());
        Ok(())
    })
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ForeignChain {
    family: Family,
    family_name: &'static str,
    table: String,
    name: String,
    /// Whether its policy is to drop packets.
    drops: bool,
}

fn foreign_chains(socket: &mut Socket, hook: u32) -> Result<BTreeSet<ForeignChain>> {
    let header = nftables_header("reading chains", GET_CHAIN, ALL_FAMILIES);
    dump(socket, header, no_filter, |chains: &mut BTreeSet<_>, response| {
        chains.extend(foreign_chain(&response, hook));
        Ok(())
    })
}

/// The chain of a response, if another program has attached it to this hook.
fn foreign_chain(response: &Response<'_>, wanted_hook: u32) -> Option<ForeignChain> {
    let chain = Reader(response.body);
    let family = response.family()?;
    let family_name = match family {
        Family::Inet => "inet",
        Family::V4 => "ip",
        Family::V6 => "ip6",
        // These families have no hook for routed packets.
        Family::Arp | Family::Netdev | Family::Bridge => return None,
    };
    let table =
        chain.string(nfta::TABLE_NAME).filter(|name| !name.starts_with(OWN_TABLE_PREFIX))?;
    let name = chain.string(nfta::CHAIN_NAME)?.to_owned();
    let hook = chain.nested(nfta::CHAIN_HOOK)?.number(nfta::HOOK_HOOKNUM)?;
    let drops = chain.number(nfta::CHAIN_POLICY)?.cast_signed() == libc::NF_DROP;
    let table = table.to_owned();
    (hook == wanted_hook).then_some(ForeignChain { family, family_name, table, name, drops })
}
