//! Reads our tables from the kernel.
//!
//! The kernel lists objects in a *dump*, which [`dump`] repeats if a concurrent change interrupts
//! it. What was collected so far is then discarded.

use std::collections::BTreeMap;

use crate::attribute::{Attributes, Reader, nfta};
use crate::change::fingerprint_in;
use crate::error::{Error, Result};
use crate::socket::Socket;
use crate::table::{
    Chain, Elements, Family, Format, Hook, Map, Rule, Ruleset, Shape, Table, TableName, Value,
    ValueShape,
};
use crate::transaction::{
    ALL_FAMILIES, NFTABLES, RequestHeader, Response, dump, message_type, request,
};

// The messages `NFT_MSG_GET*`. The kernel calls a map a set.
const GET_TABLE: u16 = 1;
pub(crate) const GET_CHAIN: u16 = 4;
pub(crate) const GET_RULE: u16 = 7;
const GET_MAP: u16 = 10;
const GET_ELEMENTS: u16 = 13;
const GET_GENERATION: u16 = 16;

/// The header of a request, which error messages describe as `what`.
pub(crate) fn nftables_header(what: &'static str, message: u16, family: u8) -> RequestHeader {
    RequestHeader { what, kind: message_type(NFTABLES, message), family }
}

pub(crate) fn no_filter(_: &mut Attributes<'_>) {}

/// Limits a dump to the objects of one table.
pub(crate) fn table_filter(table: &str) -> impl Fn(&mut Attributes<'_>) {
    move |attributes: &mut Attributes<'_>| {
        attributes.string(nfta::TABLE_NAME, table);
    }
}

/// The number that the kernel increases with each transaction of any program in this namespace.
pub(crate) fn generation(socket: &mut Socket) -> Result<u32> {
    let mut generation = None;
    let header = nftables_header("reading the generation", GET_GENERATION, ALL_FAMILIES);
    request(socket, header, no_filter, |response| {
        generation = Reader(response.body).number(nfta::GEN_ID);
    })?;
    generation.ok_or(Error::Malformed { what: "the generation of the rules" })
}

/// Reads the tables with these names in all families.
pub(crate) fn read(socket: &mut Socket, names: &[&str]) -> Result<Ruleset> {
    let mut ruleset = Ruleset::default();
    for (family, name) in read_names(socket, names)? {
        let maps = read_maps(socket, family, &name)?;
        let mut chains = read_chains(socket, family, &name)?;
        read_rules(socket, family, &name, &mut chains)?;
        ruleset.tables.insert((family, name), Table { maps, chains });
    }
    Ok(ruleset)
}

/// Returns those of the tables with these names that exist.
pub(crate) fn read_names(socket: &mut Socket, names: &[&str]) -> Result<Vec<TableName>> {
    let header = nftables_header("reading tables", GET_TABLE, ALL_FAMILIES);
    dump(socket, header, no_filter, |found: &mut Vec<_>, response| {
        if let Some(name) = Reader(response.body).string(nfta::TABLE_NAME)
            && let Some(family) = response.family()
            && names.contains(&name)
        {
            found.push((family, name.to_owned()));
        }
        Ok(())
    })
}

fn read_maps(socket: &mut Socket, family: Family, table: &str) -> Result<BTreeMap<String, Map>> {
    let header = nftables_header("reading maps", GET_MAP, family.number());
    let shapes =
        dump(socket, header, table_filter(table), |shapes: &mut BTreeMap<_, _>, response| {
            let reader = Reader(response.body);
            if reader.string(nfta::TABLE_NAME) == Some(table)
                && let Some(name) = reader.string(nfta::SET_NAME)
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
    let read_format = |type_attribute, length_attribute| {
        let print_as = reader.number(type_attribute).unwrap_or_default();
        let length =
            reader.number(length_attribute).ok_or(Error::Malformed { what: "a map's shape" });
        length.map(|length| Format { print_as, length })
    };
    let value = match reader.number(nfta::SET_DATA_TYPE) {
        None => ValueShape::Nothing,
        Some(libc::NFT_DATA_VERDICT) => ValueShape::Verdict,
        Some(_) => ValueShape::Bytes(read_format(nfta::SET_DATA_TYPE, nfta::SET_DATA_LEN)?),
    };
    Ok(Shape { key: read_format(nfta::SET_KEY_TYPE, nfta::SET_KEY_LEN)?, value })
}

fn read_elements(
    socket: &mut Socket,
    family: Family,
    table: &str,
    map: &str,
    shape: Shape,
) -> Result<Elements> {
    let header = nftables_header("reading elements", GET_ELEMENTS, family.number());
    let filter = |attributes: &mut Attributes<'_>| {
        attributes.string(nfta::TABLE_NAME, table).string(nfta::SET_ELEM_LIST_SET, map);
    };
    dump(socket, header, filter, |elements: &mut Elements, response| {
        let list = Reader(response.body).nested(nfta::SET_ELEM_LIST_ELEMENTS);
        for (_, element) in list.into_iter().flatten() {
            let (key, value) = element_in(Reader(element), shape)
                .ok_or(Error::Malformed { what: "an element of a map" })?;
            elements.insert(key, value);
        }
        Ok(())
    })
}

fn element_in(reader: Reader<'_>, shape: Shape) -> Option<(Vec<u8>, Value)> {
    let key = reader.nested(nfta::SET_ELEM_KEY)?.bytes(nfta::DATA_VALUE)?.to_vec();
    let data = reader.nested(nfta::SET_ELEM_DATA);
    let value = match shape.value {
        ValueShape::Nothing => Value::Nothing,
        ValueShape::Verdict => {
            // A verdict without a chain is not ours. Its empty name makes it count as a difference.
            let chain = data?.nested(nfta::DATA_VERDICT)?.string(nfta::VERDICT_CHAIN);
            Value::Goto(chain.unwrap_or_default().to_owned())
        }
        ValueShape::Bytes(_) => Value::Bytes(data?.bytes(nfta::DATA_VALUE)?.to_vec()),
    };
    Some((key, value))
}

fn read_chains(
    socket: &mut Socket,
    family: Family,
    table: &str,
) -> Result<BTreeMap<String, Chain>> {
    let header = nftables_header("reading chains", GET_CHAIN, family.number());
    dump(socket, header, no_filter, |chains: &mut BTreeMap<_, _>, response| {
        let reader = Reader(response.body);
        if reader.string(nfta::TABLE_NAME) == Some(table)
            && let Some(name) = reader.string(nfta::CHAIN_NAME)
        {
            chains.insert(name.to_owned(), Chain { hook: hook_in(reader), rules: Vec::new() });
        }
        Ok(())
    })
}

/// The hook of a chain; `None` if it has none, or an incomplete one.
fn hook_in(chain: Reader<'_>) -> Option<Hook> {
    let hook = chain.nested(nfta::CHAIN_HOOK)?;
    // The kernel reports a single device or a list of devices.
    let first_in_list = || hook.nested(nfta::HOOK_DEVS)?.string(nfta::DEVICE_NAME);
    Some(Hook {
        kind: chain.string(nfta::CHAIN_TYPE)?.to_owned(),
        number: hook.number(nfta::HOOK_HOOKNUM)?,
        priority: hook.number(nfta::HOOK_PRIORITY)?.cast_signed(),
        device: hook.string(nfta::HOOK_DEV).or_else(first_in_list).map(str::to_owned),
    })
}

fn read_rules(
    socket: &mut Socket,
    family: Family,
    table: &str,
    chains: &mut BTreeMap<String, Chain>,
) -> Result<()> {
    let header = nftables_header("reading rules", GET_RULE, family.number());
    let rules = dump(socket, header, table_filter(table), |rules: &mut Vec<_>, response| {
        rules.extend(rule_in(&response, table));
        Ok(())
    })?;
    for (chain_name, rule) in rules {
        if let Some(chain) = chains.get_mut(&chain_name) {
            chain.rules.push(rule);
        }
    }
    Ok(())
}

fn rule_in(response: &Response<'_>, table: &str) -> Option<(String, Rule)> {
    let reader = Reader(response.body);
    if reader.string(nfta::TABLE_NAME) != Some(table) {
        return None;
    }
    let expression_count = reader.nested(nfta::RULE_EXPRESSIONS).map_or(0, Iterator::count);
    let rule = Rule {
        // Only fingerprint and count are compared. A rule without a fingerprint gets zero.
        fingerprint: reader.bytes(nfta::RULE_USERDATA).map_or(0, fingerprint_in),
        expression_count: u32::try_from(expression_count).unwrap_or(u32::MAX),
        expressions: Vec::new(),
    };
    Some((reader.string(nfta::RULE_CHAIN)?.to_owned(), rule))
}
