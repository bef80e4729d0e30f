//! Differences between rulesets, and their encoding as netlink messages.
//!
//! The first argument of `a.string(1, table)` and similar calls is an attribute type from
//! `linux/netfilter/nf_tables.h`. In every message, 1 is the name of the table. The others are:
//!
//! ```text
//! table      2 flags
//! chain      3 name, 4 hook (1 number, 2 priority, 3 device), 7 type
//! rule       2 chain, 4 expressions, 7 comment
//! map        2 name, 3 flags, 4 key type, 5 key length, 6 value type, 7 value length, 10 ID
//! elements   2 map, 3 list (1 element (1 key, 2 value)); a key or value has 1 bytes or 2 verdict
//! ```

use std::fmt;

use crate::attribute::Attributes;
use crate::expression::{Verdict, write_verdict};
use crate::table::{
    Chain, Elements, Family, Hook, Map, Rule, Ruleset, Shape, Table, TableName, Value, ValueShape,
};
use crate::transaction::{Message, Transaction};

/// Maximum size of the elements in a message; an attribute holds less than 64 KiB.
const CHUNK_BYTES_MAX: usize = 48 << 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TableChange {
    pub(crate) table: TableName,
    pub(crate) operation: Operation,
}

/// Operations in their required order: referenced objects are created before and deleted after
/// those that refer to them. The first field is the name of the map or chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Operation {
    RemoveTable,
    AddTable,
    AddMap(String, Shape),
    AddChain(String, Option<Hook>),
    FlushChain(String),
    RemoveElements(String, Vec<Vec<u8>>),
    AddRules(String, Vec<Rule>),
    AddElements(String, Vec<(Vec<u8>, Value)>),
    RemoveChain(String),
    RemoveMap(String),
}

impl fmt::Display for TableChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (family, table) = &self.table;
        match &self.operation {
            Operation::RemoveTable => write!(f, "removing table"),
            Operation::AddTable => write!(f, "adding table"),
            Operation::AddMap(map, _) => write!(f, "adding map {map}"),
            Operation::AddChain(chain, _) => write!(f, "adding chain {chain}"),
            Operation::FlushChain(chain) => write!(f, "emptying chain {chain}"),
            Operation::RemoveElements(map, keys) => {
                write!(f, "removing {} elements of {map}", keys.len())
            }
            Operation::AddElements(map, elements) => {
                write!(f, "adding {} elements to {map}", elements.len())
            }
            Operation::AddRules(chain, rules) => {
                write!(f, "adding {} rules to {chain}", rules.len())
            }
            Operation::RemoveChain(chain) => write!(f, "removing chain {chain}"),
            Operation::RemoveMap(map) => write!(f, "removing map {map}"),
        }?;
        write!(f, " ({family:?} {table})")
    }
}

impl Operation {
    fn rank(&self) -> u8 {
        match self {
            Self::RemoveTable => 0,
            Self::AddTable => 1,
            Self::AddMap(..) => 2,
            Self::AddChain(..) => 3,
            Self::FlushChain(_) => 4,
            Self::RemoveElements(..) => 5,
            // Rules precede elements: a new rule makes the kernel check all elements of its map.
            Self::AddRules(..) => 6,
            Self::AddElements(..) => 7,
            Self::RemoveChain(_) => 8,
            Self::RemoveMap(_) => 9,
        }
    }
}

/// Returns the changes from one ruleset to another, in a valid order.
pub(crate) fn difference(current: &Ruleset, desired: &Ruleset) -> Vec<TableChange> {
    let mut changes = Vec::new();
    for name in current.tables.keys() {
        if !desired.tables.contains_key(name) {
            push(&mut changes, name, Operation::RemoveTable);
        }
    }
    for (name, new) in &desired.tables {
        match current.tables.get(name) {
            Some(old) if same_structure(old, new) => change_table(name, old, new, &mut changes),
            old => {
                if old.is_some() {
                    push(&mut changes, name, Operation::RemoveTable);
                }
                push(&mut changes, name, Operation::AddTable);
                change_table(name, &Table::default(), new, &mut changes);
            }
        }
    }
    order(&mut changes);
    changes
}

/// Sorts changes into a valid order. The sort is stable.
pub(crate) fn order(changes: &mut [TableChange]) {
    changes.sort_by_key(|change| change.operation.rank());
}

fn push(changes: &mut Vec<TableChange>, table: &TableName, operation: Operation) {
    changes.push(TableChange { table: table.clone(), operation });
}

/// Whether the table can be changed in place. The types of a map and the hook of a chain are
/// immutable, so a table in which they differ is recreated, within the same transaction.
fn same_structure(current: &Table, desired: &Table) -> bool {
    let maps = desired
        .maps
        .iter()
        .all(|(name, map)| current.maps.get(name).is_none_or(|old| old.shape == map.shape));
    let chains = desired
        .chains
        .iter()
        .all(|(name, chain)| current.chains.get(name).is_none_or(|old| old.hook == chain.hook));
    maps && chains
}

fn change_table(
    name: &TableName,
    current: &Table,
    desired: &Table,
    changes: &mut Vec<TableChange>,
) {
    for (map, Map { shape, elements }) in &desired.maps {
        let no_elements = Elements::new();
        let current_elements = match current.maps.get(map) {
            Some(current) => &current.elements,
            None => {
                push(changes, name, Operation::AddMap(map.clone(), *shape));
                &no_elements
            }
        };
        change_elements(name, map, current_elements, elements, changes);
    }
    for (chain, desired_chain) in &desired.chains {
        change_chain(name, chain, current.chains.get(chain), desired_chain, changes);
    }
    for (chain, current_chain) in &current.chains {
        if !desired.chains.contains_key(chain) {
            if !current_chain.rules.is_empty() {
                push(changes, name, Operation::FlushChain(chain.clone()));
            }
            push(changes, name, Operation::RemoveChain(chain.clone()));
        }
    }
    for (map, current_map) in &current.maps {
        if !desired.maps.contains_key(map) {
            change_elements(name, map, &current_map.elements, &Elements::new(), changes);
            push(changes, name, Operation::RemoveMap(map.clone()));
        }
    }
}

/// Appends the changes that turn the chain `current` into `desired`.
pub(crate) fn change_chain(
    table: &TableName,
    chain: &str,
    current: Option<&Chain>,
    desired: &Chain,
    changes: &mut Vec<TableChange>,
) {
    let current_rules: &[Rule] = match current {
        Some(current) => &current.rules,
        None => {
            let operation = Operation::AddChain(chain.to_owned(), desired.hook.clone());
            push(changes, table, operation);
            &[]
        }
    };
    if current_rules == desired.rules {
        return;
    }
    if !current_rules.is_empty() {
        push(changes, table, Operation::FlushChain(chain.to_owned()));
    }
    if !desired.rules.is_empty() {
        let operation = Operation::AddRules(chain.to_owned(), desired.rules.clone());
        push(changes, table, operation);
    }
}

/// Appends the changes that turn the elements `current` into `desired`.
pub(crate) fn change_elements(
    table: &TableName,
    map: &str,
    current: &Elements,
    desired: &Elements,
    changes: &mut Vec<TableChange>,
) {
    let removed: Vec<Vec<u8>> = current
        .iter()
        .filter(|(key, value)| desired.get(*key) != Some(value))
        .map(|(key, _)| key.clone())
        .collect();
    let added: Vec<(Vec<u8>, Value)> = desired
        .iter()
        .filter(|(key, value)| current.get(*key) != Some(value))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    if !removed.is_empty() {
        push(changes, table, Operation::RemoveElements(map.to_owned(), removed));
    }
    if !added.is_empty() {
        push(changes, table, Operation::AddElements(map.to_owned(), added));
    }
}

/// Encodes the changes as one transaction.
pub(crate) fn encode(changes: &[TableChange]) -> Transaction {
    let mut transaction = Transaction::new();
    for change in changes {
        encode_one(&mut transaction, change);
    }
    transaction
}

fn encode_one(transaction: &mut Transaction, change: &TableChange) {
    let (family, ref table) = change.table;
    match &change.operation {
        Operation::RemoveTable => transaction.push(Message::RemoveTable, family, |a| {
            a.string(1, table);
        }),
        Operation::AddTable => transaction.push(Message::AddTable, family, |a| {
            a.string(1, table).number(2, 0);
        }),
        Operation::AddMap(map, shape) => add_map(transaction, family, table, map, *shape),
        Operation::AddChain(chain, hook) => {
            add_chain(transaction, family, table, chain, hook.as_ref());
        }
        Operation::FlushChain(chain) => transaction.push(Message::RemoveRule, family, |a| {
            a.string(1, table).string(2, chain);
        }),
        Operation::RemoveElements(map, keys) => {
            let elements = keys.iter().map(|key| (key.as_slice(), None));
            write_elements(transaction, Message::RemoveElements, &change.table, map, elements);
        }
        Operation::AddElements(map, elements) => {
            let elements = elements.iter().map(|(key, value)| (key.as_slice(), Some(value)));
            write_elements(transaction, Message::AddElements, &change.table, map, elements);
        }
        Operation::AddRules(chain, rules) => {
            for rule in rules {
                add_rule(transaction, family, table, chain, rule);
            }
        }
        Operation::RemoveChain(chain) => transaction.push(Message::RemoveChain, family, |a| {
            a.string(1, table).string(3, chain);
        }),
        Operation::RemoveMap(map) => transaction.push(Message::RemoveMap, family, |a| {
            a.string(1, table).string(2, map);
        }),
    }
}

fn add_map(transaction: &mut Transaction, family: Family, table: &str, map: &str, shape: Shape) {
    /// `NFT_SET_MAP`
    const IS_MAP: u32 = 8;
    /// `NFT_DATA_VERDICT`
    const VERDICT: u32 = 0xffff_ff00;
    let id = transaction.next_id();
    transaction.push(Message::AddMap, family, |a| {
        a.string(1, table).string(2, map);
        a.number(3, if shape.value == ValueShape::Nothing { 0 } else { IS_MAP });
        a.number(4, shape.key.print_as).number(5, shape.key.length);
        match shape.value {
            ValueShape::Nothing => {}
            ValueShape::Verdict => {
                a.number(6, VERDICT).number(7, 0);
            }
            ValueShape::Bytes(value) => {
                a.number(6, value.print_as).number(7, value.length);
            }
        }
        a.number(10, id);
    });
}

fn add_chain(
    transaction: &mut Transaction,
    family: Family,
    table: &str,
    chain: &str,
    hook: Option<&Hook>,
) {
    transaction.push(Message::AddChain, family, |a| {
        a.string(1, table).string(3, chain);
        if let Some(hook) = hook {
            a.nest(4, |inner| {
                inner.number(1, hook.number);
                inner.bytes(2, &hook.priority.to_be_bytes());
                if let Some(device) = &hook.device {
                    inner.string(3, device);
                }
            });
            a.string(7, &hook.kind);
        }
    });
}

fn add_rule(transaction: &mut Transaction, family: Family, table: &str, chain: &str, rule: &Rule) {
    transaction.push(Message::AddRule, family, |a| {
        a.string(1, table).string(2, chain);
        a.nested_bytes(4, &rule.expressions);
        a.bytes(7, &fingerprint_comment(rule.fingerprint));
    });
}

/// Encodes the hash of a rule's expressions as its comment: type, length, 16 hex digits and a zero.
fn fingerprint_comment(fingerprint: u64) -> Vec<u8> {
    const COMMENT: u8 = 0;
    const LENGTH: u8 = 17;
    let mut bytes = vec![COMMENT, LENGTH];
    bytes.extend(format!("{fingerprint:016x}\0").into_bytes());
    bytes
}

/// Returns the fingerprint in a rule's comment, or zero for rules of other programs.
pub(crate) fn fingerprint_in(comment: &[u8]) -> u64 {
    comment
        .get(2..18)
        .and_then(|digits| std::str::from_utf8(digits).ok())
        .and_then(|digits| u64::from_str_radix(digits, 16).ok())
        .unwrap_or(0)
}

/// Appends as many messages as the elements need. Those to remove have no value.
fn write_elements<'a>(
    transaction: &mut Transaction,
    message: Message,
    (family, table): &TableName,
    map: &str,
    elements: impl Iterator<Item = (&'a [u8], Option<&'a Value>)>,
) {
    let mut elements = elements.peekable();
    while elements.peek().is_some() {
        transaction.push(message, *family, |a| {
            a.string(1, table).string(2, map).nest(3, |list| {
                let start = list.0.len();
                while list.0.len() - start < CHUNK_BYTES_MAX {
                    let Some((key, value)) = elements.next() else { break };
                    list.nest(1, |element| write_element(element, key, value));
                }
            });
        });
    }
}

fn write_element(element: &mut Attributes<'_>, key: &[u8], value: Option<&Value>) {
    element.nest(1, |data| _ = data.bytes(1, key));
    match value {
        None | Some(Value::Nothing) => {}
        Some(Value::Bytes(bytes)) => _ = element.nest(2, |data| _ = data.bytes(1, bytes)),
        Some(Value::Goto(chain)) => {
            element.nest(2, |data| {
                data.nest(2, |verdict| write_verdict(verdict, Verdict::Goto(chain)));
            });
        }
    }
}

#[cfg(test)]
mod tests;
