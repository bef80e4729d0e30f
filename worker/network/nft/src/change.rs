//! Differences between rulesets, and their encoding as netlink messages.

use crate::attribute::{Attributes, nfta};
use crate::expression::{Verdict, write_verdict};
use crate::table::{
    Chain, Elements, Format, Hook, Map, Rule, Ruleset, Shape, Table, TableName, Value, ValueShape,
};
use crate::transaction::{Message, Transaction};

/// Maximum size of the elements in a message; an attribute holds less than 64 KiB.
const CHUNK_BYTES_MAX: usize = 48 << 10;

/// Number of hex digits of a `u64`.
const FINGERPRINT_DIGITS: u8 = 16;

#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{operation} ({:?} {})", table.0, table.1)]
pub(crate) struct TableChange {
    pub(crate) table: TableName,
    pub(crate) operation: Operation,
}

/// An operation on a table. A `String` is the name of the map or chain that it concerns.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub(crate) enum Operation {
    #[display("removing table")]
    RemoveTable,
    #[display("adding table")]
    AddTable,
    #[display("adding map {_0}")]
    AddMap(String, Shape),
    #[display("adding chain {_0}")]
    AddChain(String, Option<Hook>),
    #[display("emptying chain {_0}")]
    FlushChain(String),
    #[display("removing {} elements of {_0}", _1.len())]
    RemoveElements(String, Vec<Vec<u8>>),
    #[display("adding {} rules to {_0}", _1.len())]
    AddRules(String, Vec<Rule>),
    #[display("adding {} elements to {_0}", _1.len())]
    AddElements(String, Vec<(Vec<u8>, Value)>),
    #[display("removing chain {_0}")]
    RemoveChain(String),
    #[display("removing map {_0}")]
    RemoveMap(String),
}

impl Operation {
    /// Position in a transaction. Objects are created before, and deleted after, their users.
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
    for (name, desired_table) in &desired.tables {
        let existing = current.tables.get(name);
        if let Some(reusable) = existing.filter(|table| has_same_structure(table, desired_table)) {
            diff_table(name, reusable, desired_table, &mut changes);
            continue;
        }
        if existing.is_some() {
            push(&mut changes, name, Operation::RemoveTable);
        }
        push(&mut changes, name, Operation::AddTable);
        diff_table(name, &Table::default(), desired_table, &mut changes);
    }
    sort_changes(&mut changes);
    changes
}

/// Sorts changes into a valid order. The sort is stable.
pub(crate) fn sort_changes(changes: &mut [TableChange]) {
    changes.sort_by_key(|change| change.operation.rank());
}

fn push(changes: &mut Vec<TableChange>, table: &TableName, operation: Operation) {
    changes.push(TableChange { table: table.clone(), operation });
}

/// Whether the table can be changed in place. The types of a map and the hook of a chain are
/// immutable, so a table in which they differ is recreated, within the same transaction.
fn has_same_structure(current: &Table, desired: &Table) -> bool {
    let maps_match = desired
        .maps
        .iter()
        .all(|(name, map)| current.maps.get(name).is_none_or(|old| old.shape == map.shape));
    let chains_match = desired
        .chains
        .iter()
        .all(|(name, chain)| current.chains.get(name).is_none_or(|old| old.hook == chain.hook));
    maps_match && chains_match
}

fn diff_table(table: &TableName, current: &Table, desired: &Table, changes: &mut Vec<TableChange>) {
    for (map, Map { shape, elements }) in &desired.maps {
        let no_elements = Elements::new();
        let current_elements = match current.maps.get(map) {
            Some(existing) => &existing.elements,
            None => {
                push(changes, table, Operation::AddMap(map.clone(), *shape));
                &no_elements
            }
        };
        diff_elements(table, map, current_elements, elements, changes);
    }
    for (chain, desired_chain) in &desired.chains {
        diff_chain(table, chain, current.chains.get(chain), desired_chain, changes);
    }
    for (chain, current_chain) in &current.chains {
        if !desired.chains.contains_key(chain) {
            if !current_chain.rules.is_empty() {
                push(changes, table, Operation::FlushChain(chain.clone()));
            }
            push(changes, table, Operation::RemoveChain(chain.clone()));
        }
    }
    for (map, current_map) in &current.maps {
        if !desired.maps.contains_key(map) {
            diff_elements(table, map, &current_map.elements, &Elements::new(), changes);
            push(changes, table, Operation::RemoveMap(map.clone()));
        }
    }
}

/// Appends the changes that turn the chain `current` into `desired`.
pub(crate) fn diff_chain(
    table: &TableName,
    chain: &str,
    current: Option<&Chain>,
    desired: &Chain,
    changes: &mut Vec<TableChange>,
) {
    let current_rules: &[Rule] = match current {
        Some(existing) => &existing.rules,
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
pub(crate) fn diff_elements(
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
    let table = &change.table;
    match &change.operation {
        Operation::RemoveTable => transaction.push(Message::RemoveTable, table, |_| {}),
        Operation::AddTable => transaction.push(Message::AddTable, table, |attributes| {
            attributes.number(nfta::TABLE_FLAGS, 0);
        }),
        Operation::AddMap(map, shape) => add_map(transaction, table, map, *shape),
        Operation::AddChain(chain, hook) => add_chain(transaction, table, chain, hook.as_ref()),
        Operation::FlushChain(chain) => {
            transaction.push(Message::RemoveRule, table, |attributes| {
                attributes.string(nfta::RULE_CHAIN, chain);
            });
        }
        Operation::RemoveElements(map, keys) => {
            let elements = keys.iter().map(|key| (key.as_slice(), None));
            write_elements(transaction, Message::RemoveElements, table, map, elements);
        }
        Operation::AddElements(map, elements) => {
            let elements = elements.iter().map(|(key, value)| (key.as_slice(), Some(value)));
            write_elements(transaction, Message::AddElements, table, map, elements);
        }
        Operation::AddRules(chain, rules) => {
            for rule in rules {
                add_rule(transaction, table, chain, rule);
            }
        }
        Operation::RemoveChain(chain) => {
            transaction.push(Message::RemoveChain, table, |attributes| {
                attributes.string(nfta::CHAIN_NAME, chain);
            });
        }
        Operation::RemoveMap(map) => transaction.push(Message::RemoveMap, table, |attributes| {
            attributes.string(nfta::SET_NAME, map);
        }),
    }
}

fn add_map(transaction: &mut Transaction, table: &TableName, map: &str, shape: Shape) {
    const NFT_SET_MAP: u32 = 8;
    let flags = if shape.value == ValueShape::Nothing { 0 } else { NFT_SET_MAP };
    let value_format = match shape.value {
        ValueShape::Nothing => None,
        ValueShape::Verdict => Some(Format { print_as: libc::NFT_DATA_VERDICT, length: 0 }),
        ValueShape::Bytes(format) => Some(format),
    };
    let id = transaction.next_map_id();
    transaction.push(Message::AddMap, table, |attributes| {
        attributes.string(nfta::SET_NAME, map).number(nfta::SET_FLAGS, flags);
        attributes.number(nfta::SET_KEY_TYPE, shape.key.print_as);
        attributes.number(nfta::SET_KEY_LEN, shape.key.length);
        if let Some(Format { print_as, length }) = value_format {
            attributes.number(nfta::SET_DATA_TYPE, print_as).number(nfta::SET_DATA_LEN, length);
        }
        // The kernel requires an ID, although rules refer to the map by its name.
        attributes.number(nfta::SET_ID, id);
    });
}

fn add_chain(transaction: &mut Transaction, table: &TableName, chain: &str, hook: Option<&Hook>) {
    transaction.push(Message::AddChain, table, |attributes| {
        attributes.string(nfta::CHAIN_NAME, chain);
        if let Some(hook) = hook {
            attributes.nest(nfta::CHAIN_HOOK, |inner| {
                inner.number(nfta::HOOK_HOOKNUM, hook.number);
                inner.bytes(nfta::HOOK_PRIORITY, &hook.priority.to_be_bytes());
                if let Some(device) = &hook.device {
                    inner.string(nfta::HOOK_DEV, device);
                }
            });
            attributes.string(nfta::CHAIN_TYPE, &hook.kind);
        }
    });
}

fn add_rule(transaction: &mut Transaction, table: &TableName, chain: &str, rule: &Rule) {
    transaction.push(Message::AddRule, table, |attributes| {
        attributes.string(nfta::RULE_CHAIN, chain);
        attributes.nested_bytes(nfta::RULE_EXPRESSIONS, &rule.expressions);
        attributes.bytes(nfta::RULE_USERDATA, &fingerprint_comment(rule.fingerprint));
    });
}

/// Encodes the hash of a rule's expressions as its comment: type, length, hex digits and a zero.
fn fingerprint_comment(fingerprint: u64) -> Vec<u8> {
    const COMMENT: u8 = 0;
    let text = format!("{fingerprint:016x}\0");
    [&[COMMENT, FINGERPRINT_DIGITS + 1][..], text.as_bytes()].concat()
}

/// Returns the fingerprint in a rule's comment, or zero for rules of other programs.
pub(crate) fn fingerprint_in(comment: &[u8]) -> u64 {
    comment
        .get(2..2 + usize::from(FINGERPRINT_DIGITS))
        .and_then(|digits| std::str::from_utf8(digits).ok())
        .and_then(|digits| u64::from_str_radix(digits, 16).ok())
        .unwrap_or(0)
}

/// Appends as many messages as the elements need. Those to remove have no value.
fn write_elements<'a>(
    transaction: &mut Transaction,
    message: Message,
    table: &TableName,
    map: &str,
    elements: impl Iterator<Item = (&'a [u8], Option<&'a Value>)>,
) {
    let mut elements = elements.peekable();
    while elements.peek().is_some() {
        transaction.push(message, table, |attributes| {
            attributes.string(nfta::SET_ELEM_LIST_SET, map);
            attributes.nest(nfta::SET_ELEM_LIST_ELEMENTS, |list| {
                let start = list.0.len();
                while list.0.len() - start < CHUNK_BYTES_MAX {
                    let Some((key, value)) = elements.next() else { break };
                    list.nest(nfta::LIST_ELEM, |element| write_element(element, key, value));
                }
            });
        });
    }
}

fn write_element(element: &mut Attributes<'_>, key: &[u8], value: Option<&Value>) {
    element.data(nfta::SET_ELEM_KEY, key);
    match value {
        None | Some(Value::Nothing) => {}
        Some(Value::Bytes(bytes)) => {
            element.data(nfta::SET_ELEM_DATA, bytes);
        }
        Some(Value::Goto(chain)) => {
            element.nest(nfta::SET_ELEM_DATA, |data| write_verdict(data, Verdict::Goto(chain)));
        }
    }
}

#[cfg(test)]
mod tests;
