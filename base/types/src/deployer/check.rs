//! Validates and changes the stacks and grants that a user gives to a deployer.

use super::{Confinement, MANAGERS, VISITORS, is_stack_name};
use crate::blocked::{LINK_LOCAL, NODES};

/// Limits for the stacks and for the grants of a client. All clients must fit into one Raft entry.
const ENTRIES_MAX: usize = 20;
const ENTRY_BYTES_MAX: usize = 100;

impl Confinement {
    /// Fails with a message that names the invalid stack or grant.
    pub fn check(&self) -> Result<(), String> {
        let only_reads = self.read_stacks().next().is_some()
            && self.grants.iter().all(|grant| grant.starts_with("read=") || grant == VISITORS);
        if self.stacks.is_empty() && !only_reads {
            return Err("a deployer needs a stack: add --stack NAME. A key without one needs \
                        --read NAME, and its only other grant is visitors"
                .to_owned());
        }
        let is_too_long = |list: &[String]| {
            list.len() > ENTRIES_MAX || list.iter().any(|entry| entry.len() > ENTRY_BYTES_MAX)
        };
        if is_too_long(&self.stacks) || is_too_long(&self.grants) {
            return Err(format!(
                "use at most {ENTRIES_MAX} stacks and {ENTRIES_MAX} grants, each with at most \
                 {ENTRY_BYTES_MAX} characters"
            ));
        }
        for stack in &self.stacks {
            if !is_name_or_pattern(stack) {
                return Err(format!(
                    "invalid stack {stack:?}: use lowercase letters, digits and dashes, as in shop \
                     or pr-*"
                ));
            }
        }
        self.grants.iter().try_for_each(|grant| {
            check_grant(grant).map_err(|advice| format!("invalid grant {grant:?}: {advice}"))
        })
    }

    /// Adds and removes grants. A new limit, such as `memory=8g`, replaces the earlier one.
    pub fn change_grants(&mut self, added: &[String], removed: &[String]) -> Result<(), String> {
        for grant in removed {
            if added.contains(grant) {
                return Err(format!("the grant {grant:?} cannot be both added and removed"));
            } else if !self.has(grant) {
                let present =
                    if self.grants.is_empty() { "none".to_owned() } else { self.grants.join(", ") };
                return Err(format!("the client has no grant {grant:?}: it has {present}"));
            }
        }
        self.grants.retain(|grant| !removed.contains(grant));
        for grant in added {
            let limits = ["memory=", "cpus=", "max-networks="];
            let limit = limits.into_iter().find(|key| grant.starts_with(key));
            self.grants.retain(|old| old != grant && limit.is_none_or(|key| !old.starts_with(key)));
            self.grants.push(grant.clone());
        }
        self.check()
    }
}

fn is_name_or_pattern(stack: &str) -> bool {
    let example = stack.strip_suffix('*').map(|prefix| format!("{prefix}1"));
    stack != "*" && is_stack_name(example.as_deref().unwrap_or(stack))
}

/// Grants are compared as texts, so each has only one spelling.
fn check_grant(grant: &str) -> Result<(), String> {
    let require = |is_valid: bool, advice: &str| is_valid.then_some(()).ok_or(advice.to_owned());
    let is_word = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
    match grant.split_once('=') {
        None if matches!(grant, "exec" | MANAGERS | NODES | LINK_LOCAL | VISITORS) => Ok(()),
        // Only labels decide what is read, so the name of such a stack can contain `_`.
        Some(("read", text)) => require(
            is_name_or_pattern(text) || is_stack_name(&text.replace('_', "-")),
            "use the name of a stack in lower case, or a pattern such as pr-*",
        ),
        Some(("route", text)) => {
            let (host, _path) = crate::route::host_and_path(text)?;
            require(host == text, "use a host in lower case, without a path")
        }
        Some(("port", text)) => {
            let is_port =
                text.parse::<u16>().is_ok_and(|port| port > 0 && port.to_string() == text);
            require(is_port, "use a number from 1 to 65535")
        }
        Some(("memory", text)) => require(crate::size::bytes(text)? > 0, "use a size such as 8g"),
        Some(("cpus", text)) => {
            require(crate::cpus::nano_cpus(text).is_ok(), "use a number such as 2.5")
        }
        Some(("max-networks", text)) => {
            require(text.parse::<u16>().is_ok(), "use a number such as 30")
        }
        Some(("network" | "secret" | "image" | "label", text)) => {
            require(is_word(text) && !text.contains('*'), "use one word without *")
        }
        _ => Err("use exec, managers, nodes, link-local, visitors, read=STACK, route=HOST, \
                  port=NUMBER, network=NAME, secret=NAME, image=PREFIX, label=PREFIX, \
                  memory=SIZE, cpus=NUMBER or max-networks=NUMBER"
            .to_owned()),
    }
}
