//! The changes between two rulesets, their transactions, and the fingerprints of rules.

use std::fs::File;
use std::os::fd::AsFd;
use std::process::Command;

use super::*;
use crate::dump;
use crate::error::Error;
use crate::expression::{Expressions, Verdict};
use crate::socket::Socket;
use crate::table::{Family, PRIORITY_FILTER, print_as};

const TABLE: &str = "swarm-test";

fn key(port: u16) -> Vec<u8> {
    port.to_be_bytes().to_vec()
}

/// A table with one chain, and these ports in the set `ports`.
fn ruleset(ports: &[u16]) -> Ruleset {
    let mut ruleset = Ruleset::default();
    let table = ruleset.table(Family::V4, TABLE);
    let format = Format { print_as: print_as::PORT, length: 2 };
    table.add_set("ports", format, ports.iter().copied().map(key));
    let rule = Expressions::default().verdict(Verdict::Accept);
    let hook = Hook::new("filter", Hook::OUTPUT, PRIORITY_FILTER);
    table.add_chain("output", Some(hook), vec![rule]);
    ruleset
}

#[test]
fn fingerprints_roundtrip_as_comment() {
    for fingerprint in [0, 1, 0x0123_4567_89ab_cdef, u64::MAX] {
        let comment = fingerprint_comment(fingerprint);
        assert_eq!(fingerprint_in(&comment), fingerprint);
    }
    // The bytes are the type, length and text of a user's comment. Zero stands for no fingerprint.
    assert_eq!(fingerprint_in(b"\0\x05hand"), 0);
}

#[test]
fn only_differences_are_changed() {
    assert_eq!(difference(&ruleset(&[1, 2]), &ruleset(&[1, 2])), []);
    let table = (Family::V4, TABLE.to_owned());
    let set_name = || "ports".to_owned();
    let change = |operation| TableChange { table: table.clone(), operation };
    assert_eq!(
        difference(&ruleset(&[1, 2]), &ruleset(&[2, 3])),
        [
            change(Operation::RemoveElements(set_name(), vec![key(1)])),
            change(Operation::AddElements(set_name(), vec![(key(3), Value::Nothing)])),
        ]
    );
}

#[test]
fn changed_hook_recreates_the_table() {
    let mut other_priority = ruleset(&[]);
    let chain = other_priority.table(Family::V4, TABLE).chains.get_mut("output");
    let hook = chain.and_then(|chain| chain.hook.as_mut()).expect("a hook");
    hook.priority += 1;
    let changes = difference(&ruleset(&[]), &other_priority);
    assert_eq!(changes[0].operation, Operation::RemoveTable);
    assert_eq!(changes[1].operation, Operation::AddTable);
}

/// A network namespace created by `ip`, deleted on drop.
struct Namespace {
    name: String,
}

impl Namespace {
    fn new() -> Option<Self> {
        let name = format!("nft{}-change", std::process::id());
        let created = Command::new("ip").args(["netns", "add", &name]).output();
        if created.is_ok_and(|output| output.status.success()) {
            return Some(Self { name });
        }
        println!("skipped: ip cannot make a network namespace here");
        None
    }

    fn socket(&self) -> Socket {
        let file = File::open(format!("/run/netns/{}", self.name)).expect("the namespace exists");
        Socket::open_in(file.as_fd()).expect("the test runs as root")
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // A leftover namespace does no harm, because its name contains the PID.
        let _ = Command::new("ip").args(["netns", "del", &self.name]).output();
    }
}

#[test]
fn failed_step_reverts_transaction_and_is_reported() {
    let Some(namespace) = Namespace::new() else { return };
    let mut socket = namespace.socket();
    let before = ruleset(&[1, 2]);
    let changes = difference(&Ruleset::default(), &before);
    encode(&changes).commit(&mut socket).expect("a good transaction");
    assert_eq!(dump::read(&mut socket, &[TABLE]).expect("readable"), before);

    // The step that fails, adding elements to a missing map, has valid steps before and after it.
    let mut changes = difference(&before, &Ruleset::default());
    changes.extend(difference(&Ruleset::default(), &ruleset(&[3, 4, 5])));
    let elements = vec![(key(9), Value::Nothing), (key(8), Value::Nothing)];
    changes.push(TableChange {
        table: (Family::V4, TABLE.to_owned()),
        operation: Operation::AddElements("missing".to_owned(), elements),
    });
    changes.extend(difference(&before, &ruleset(&[1, 2, 6])));
    let error = encode(&changes).commit(&mut socket).expect_err("no such map");
    let Error::Rejected { step, source, .. } = &error else {
        panic!("{error:?}");
    };
    assert_eq!(step, "adding 2 elements of map swarm-test/missing");
    assert_eq!(source.raw_os_error(), Some(libc::ENOENT));
    assert_eq!(dump::read(&mut socket, &[TABLE]).expect("readable"), before);

    // The socket still works.
    let changes = difference(&before, &ruleset(&[7]));
    encode(&changes).commit(&mut socket).expect("a good transaction");
    assert_eq!(dump::read(&mut socket, &[TABLE]).expect("readable"), ruleset(&[7]));
}
