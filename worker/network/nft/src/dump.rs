//! Reads our tables from the kernel.
//!
//! A callback receives `None` when a dump starts again, and then discards what it has collected.
//! Attributes have the types of `linux/netfilter/nf_tables.h`. 1 is always the name of the table:
//!
//! ```text
//! chain      3 name, 4 hook (1 number, 2 priority), 7 type
//! rule       2 chain, 4 expressions, 7 comment, which contains a hash of the expressions
//! map        2 name, 4 key type, 5 key length, 6 value type, 7 value length
//! elements   2 map, 3 list; each has 1 key and 2 value, with 1 bytes or 2 verdict (2 chain)
//! ```

use std::collections::BTreeMap;

use crate::attribute::{Attributes, Reader};
use crate::change::fingerprint_in;
use crate::error::{Error, Result};
use crate::socket::Socket;
use crate::table::{
    Chain, Elements, Family, Format, Hook, Map, Rule, Ruleset, Shape, Table, TableName, Value,
    ValueShape,
};
use crate::transaction::{ALL_FAMILIES, NFTABLES, RequestHeader, Response, dump};

const GET_TABLE: u16 = 1;
pub(crate) const GET_CHAIN: u16 = 4;
pub(crate) const GET_RULE: u16 = 7;
const GET_MAP: u16 = 10;
const GET_ELEMENTS: u16 = 13;
const NFT_DATA_VERDICT: u32 = 0xffff_ff00;

pub(crate) fn nftables_header(what: &'static str, message: u16, family: u8) -> RequestHeader {
    RequestHeader { what, kind: (NFTABLES << 8) | message, family }
}

fn no_filter(_: &mut Attributes<'_>) {}

/// Reads the tables with these names in all families.
pub(crate) fn read(socket: &mut Socket, names: &[&str]) -> Result<Ruleset> {
    let mut ruleset = Ruleset::default();
    for (family, name) in read_names(socket, names)? {
        let maps = read_maps(socket, family, &name)?;
        let mut chains = read_chains(socket, family, &name)?;
        read_rules(socket, family, &name, &mut chains)?;
        let table = Table { maps, chains };
        ruleset.tables.insert((family, name), table);
    }
    Ok(ruleset)
}

pub(crate) fn read_names(socket: &mut Socket, names: &[&str]) -> Result<Vec<TableName>> {
    let mut found = Vec::new();
    let header = nftables_header("reading tables", GET_TABLE, ALL_FAMILIES);
    dump(socket, header, no_filter, |response| {
        let Some(response) = response else {
            found.clear();
            return Ok(());
        };
        let name = Reader(response.body).string(1).unwrap_or("");
        if let Some(family) = response.family()
            && names.contains(&name)
        {
            found.push((family, name.to_owned()));
        }
        Ok(())
    })?;
    Ok(found)
}

fn read_maps(socket: &mut Socket, family: Family, table: &str) -> Result<BTreeMap<String, Map>> {
    let mut shapes = BTreeMap::new();
    let header = nftables_header("reading maps", GET_MAP, family.number());
    let filter = |a: &mut Attributes<'_>| _ = a.string(1, table);
    dump(socket, header, filter, |response| {
        let Some(response) = response else {
            shapes.clear();
            return Ok(());
        };
        let reader = Reader(response.body);
        if reader.string(1) == Some(table)
            && let Some(name) = reader.string(2)
        {
            shapes.insert(name.to_owned(), shape(reader)?);
        }
        Ok(())
    })?;
    let mut maps = BTreeMap::new();
    for (name, shape) in shapes {
        let elements = read_elements(socket, family, table, &name, shape)?;
        maps.insert(name, Map { shape, elements });
    }
    Ok(maps)
}

fn shape(reader: Reader<'_>) -> Result<Shape> {
    let format = |kind, length| {
        Ok(Format {
            print_as: reader.number(kind).unwrap_or(0),
            length: reader.number(length).ok_or(Error::Malformed { what: "a map's shape" })?,
        })
    };
    let value = match reader.number(6) {
        None => ValueShape::Nothing,
        Some(NFT_DATA_VERDICT) => ValueShape::Verdict,
        Some(_) => ValueShape::Bytes(format(6, 7)?),
    };
    let key = format(4, 5)?;
    Ok(Shape { key, value })
}

fn read_elements(
    socket: &mut Socket,
    family: Family,
    table: &str,
    map: &str,
    shape: Shape,
) -> Result<Elements> {
    let mut elements = Elements::new();
    let header = nftables_header("reading elements", GET_ELEMENTS, family.number());
    let filter = |a: &mut Attributes<'_>| _ = a.string(1, table).string(2, map);
    dump(socket, header, filter, |response| {
        let Some(response) = response else {
            elements.clear();
            return Ok(());
        };
        let list = Reader(response.body).nested(3).unwrap_or(Reader(&[]));
        for (_, element) in list {
            let (key, value) = element_in(Reader(element), shape)
                .ok_or(Error::Malformed { what: "an element of a map" })?;
            elements.insert(key, value);
        }
        Ok(())
    })?;
    Ok(elements)
}

fn element_in(reader: Reader<'_>, shape: Shape) -> Option<(Vec<u8>, Value)> {
    let key = reader.nested(1)?.find(1)?.to_vec();
    let value = match shape.value {
        ValueShape::Nothing => Value::Nothing,
        ValueShape::Verdict => {
            let verdict = reader.nested(2)?.nested(2)?;
            Value::Goto(verdict.string(2).unwrap_or("").to_owned())
        }
        ValueShape::Bytes(_) => Value::Bytes(reader.nested(2)?.find(1)?.to_vec()),
    };
    Some((key, value))
}

fn read_chains(
    socket: &mut Socket,
    family: Family,
    table: &str,
) -> Result<BTreeMap<String, Chain>> {
    let mut chains = BTreeMap::new();
    let header = nftables_header("reading chains", GET_CHAIN, family.number());
    dump(socket, header, no_filter, |response| {
        let Some(response) = response else {
            chains.clear();
            return Ok(());
        };
        let reader = Reader(response.body);
        if reader.string(1) == Some(table)
            && let Some(name) = reader.string(3)
        {
            let hook = reader.nested(4).and_then(|hook| hook_in(reader, hook));
            let rules = Vec::new();
            chains.insert(name.to_owned(), Chain { hook, rules });
        }
        Ok(())
    })?;
    Ok(chains)
}

fn hook_in(chain: Reader<'_>, hook: Reader<'_>) -> Option<Hook> {
    // The kernel reports a single device (attribute 3) or a list of devices (attribute 4).
    let device = hook
        .string(3)
        .or_else(|| hook.nested(4).and_then(|list| list.string(1)))
        .map(str::to_owned);
    Some(Hook {
        kind: chain.string(7)?.to_owned(),
        number: hook.number(1)?,
        priority: hook.number(2)?.cast_signed(),
        device,
    })
}

fn read_rules(
    socket: &mut Socket,
    family: Family,
    table: &str,
    chains: &mut BTreeMap<String, Chain>,
) -> Result<()> {
    let filter = |a: &mut Attributes<'_>| _ = a.string(1, table);
    let header = nftables_header("reading rules", GET_RULE, family.number());
    dump(socket, header, filter, |response| {
        let Some(response) = response else {
            for chain in chains.values_mut() {
                chain.rules.clear();
            }
            return Ok(());
        };
        if let Some((chain, rule)) = rule_in(&response, table)
            && let Some(chain) = chains.get_mut(chain)
        {
            chain.rules.push(rule);
        }
        Ok(())
    })
}

fn rule_in<'a>(response: &Response<'a>, table: &str) -> Option<(&'a str, Rule)> {
    let reader = Reader(response.body);
    if reader.string(1) != Some(table) {
        return None;
    }
    let expression_count = reader.nested(4).map_or(0, Iterator::count);
    let rule = Rule {
        fingerprint: reader.find(7).map_or(0, fingerprint_in),
        expression_count: u32::try_from(expression_count).unwrap_or(u32::MAX),
        expressions: Vec::new(),
    };
    Some((reader.string(2)?, rule))
}
