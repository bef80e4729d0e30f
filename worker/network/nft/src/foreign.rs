//! Reads the tables of other programs in the network namespace of the calling thread.

use std::collections::BTreeSet;

use crate::attribute::Reader;
use crate::dump::{GET_CHAIN, GET_RULE, nftables_header, read_names};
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

pub fn firewalls() -> Result<Firewalls> {
    let tables = read_names(&mut Socket::open()?, &[IPTABLES_TABLE, FIREWALLD_TABLE])?;
    let has = |family, name: &str| tables.contains(&(family, name.to_owned()));
    Ok(Firewalls {
        has_iptables: has(Family::V4, IPTABLES_TABLE),
        has_ip6tables: has(Family::V6, IPTABLES_TABLE),
        has_firewalld: has(Family::Inet, FIREWALLD_TABLE),
    })
}

/// The chains that drop forwarded packets by default, although no rule of their table names an
/// interface that begins with `prefix`. Each is named as for `nft`: `inet filter forward`.
pub fn closed_forward_chains(prefix: &str) -> Result<BTreeSet<String>> {
    let mut socket = Socket::open()?;
    let mut closed = BTreeSet::new();
    let header = nftables_header("reading chains", GET_CHAIN, ALL_FAMILIES);
    let add_if_closed = |response: Option<Response<'_>>| {
        closed.extend(response.as_ref().and_then(dropping_forward_chain));
        Ok(())
    };
    dump(&mut socket, header, |_| {}, add_if_closed)?;
    let mut names = BTreeSet::new();
    for (family, table, name) in closed {
        if !has_rule_with(&mut socket, family, &table, prefix)? {
            names.insert(name);
        }
    }
    Ok(names)
}

/// Whether a rule of firewalld names an interface that begins with `prefix`.
pub fn firewalld_knows(prefix: &str) -> Result<bool> {
    has_rule_with(&mut Socket::open()?, Family::Inet, FIREWALLD_TABLE, prefix)
}

/// Whether `text` occurs in the raw bytes of any rule of the table.
fn has_rule_with(socket: &mut Socket, family: Family, table: &str, text: &str) -> Result<bool> {
    const RULE_TABLE: u16 = 1;
    let mut is_found = false;
    let search = |response: Option<Response<'_>>| {
        let rule = response.map_or(&[][..], |response| response.body);
        is_found |= rule.windows(text.len()).any(|window| window == text.as_bytes());
        Ok(())
    };
    let header = nftables_header("reading rules", GET_RULE, family.number());
    dump(socket, header, |message| _ = message.string(RULE_TABLE, table), search)?;
    Ok(is_found)
}

/// The family, table and full name of a chain, if its policy is to drop forwarded packets.
fn dropping_forward_chain(response: &Response<'_>) -> Option<(Family, String, String)> {
    const DROP: u32 = 0;
    let chain = Reader(response.body);
    let family = response.family()?;
    let family_name = match family {
        Family::Inet => "inet",
        Family::V4 => "ip",
        Family::V6 => "ip6",
        Family::Arp | Family::Netdev | Family::Bridge => return None,
    };
    // The attributes of a chain: table (1), name (3), hook (4) with its number (1), policy (5).
    let table = chain.string(1).filter(|name| !name.starts_with(OWN_TABLE_PREFIX))?;
    let name = format!("{family_name} {table} {}", chain.string(3)?);
    let drops = chain.nested(4)?.number(1)? == Hook::FORWARD && chain.number(5)? == DROP;
    drops.then(|| (family, table.to_owned(), name))
}
