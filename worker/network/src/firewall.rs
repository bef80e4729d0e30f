//! Admits the traffic of containers in ufw, firewalld, or the iptables rules of Docker.
//!
//! In netfilter, a packet must pass all tables, so a table of ours cannot accept what another one
//! drops. These firewalls drop forwarded packets by default, and with them all traffic of
//! containers. [`Admission`] therefore adds the interfaces of containers to the firewall itself,
//! with the firewall's own program. The kernel reports each change of the firewall's table, so the
//! interfaces return after `ufw reload`, for example.
//!
//! The daemon never opens ports of the host: [`closed_ports`] only reports closed ones. The [`gate`]
//! makes published ports obey the same rules.

mod firewalld;
pub(crate) mod gate;
mod iptables;

use std::collections::BTreeSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use types::finding::{Check, Finding};
use types::host_check::Firewall;

pub use self::gate::PortAccess;
use crate::state::LINK_PREFIX;

/// Limits of the pause before a check. A firewall is loaded in many steps, and each one triggers a
/// check. To not slow the loading down, the pause is as long as the last check took.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Delay of the first attempt after a failure. It doubles up to [`CHECK_INTERVAL`].
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Interval of checks for the legacy tables of iptables, whose changes the kernel does not report.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Whether the daemon adds its interfaces to the firewall of the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirewallIntegration {
    On,
    Off,
}

/// Keeps the interfaces of containers admitted. It has its own thread, because the programs of
/// firewalls are slow. The thread ends with this handle, and the rules stay, like the containers.
pub(crate) struct Admission {
    named_interfaces: watch::Sender<BTreeSet<String>>,
    wake: SyncSender<()>,
}

impl Admission {
    /// Starts in the network namespace of the calling thread. `Off` only removes earlier rules.
    pub(crate) fn start(
        integration: FirewallIntegration,
        named_interfaces: BTreeSet<String>,
    ) -> io::Result<Self> {
        let (wake, wake_ups) = sync_channel(1);
        let (named_interfaces, interface_updates) = watch::channel(named_interfaces);
        let builder = std::thread::Builder::new().name("firewall".to_owned());
        builder.spawn(move || match integration {
            FirewallIntegration::On => {
                let mut in_firewalld = BTreeSet::new();
                keep_admitted(&wake_ups, &interface_updates, |interfaces| {
                    admit(interfaces, &mut in_firewalld)
                });
            }
            FirewallIntegration::Off => withdraw(),
        })?;
        Ok(Self { named_interfaces, wake })
    }

    /// Sets the interfaces that the pattern of [`LINK_PREFIX`] does not match: the bridges that users
    /// have named, and the device of a mesh.
    pub(crate) fn set_named_interfaces(&self, interfaces: BTreeSet<String>) {
        let previous = self.named_interfaces.send_replace(interfaces);
        if previous != *self.named_interfaces.borrow() {
            self.check();
        }
    }

    /// Wakes the thread, which adds the interfaces that the firewall lacks.
    pub(crate) fn check(&self) {
        // A full queue means that a check follows anyway.
        let _ = self.wake.try_send(());
    }
}

/// Calls `admit` after each wake-up and each failure. A panic counts as a failure: `admit` reads the
/// output of other programs, which a restart of the daemon would not change.
fn keep_admitted(
    wake_ups: &Receiver<()>,
    named_interfaces: &watch::Receiver<BTreeSet<String>>,
    mut admit: impl FnMut(&BTreeSet<String>) -> io::Result<()>,
) {
    let mut retry_delay = None;
    loop {
        let start = Instant::now();
        let interfaces = interface_patterns(&named_interfaces.borrow());
        let admitted = catch_unwind(AssertUnwindSafe(|| admit(&interfaces)))
            .unwrap_or_else(|_| Err(io::Error::other("the attempt panicked")));
        retry_delay = match (admitted, retry_delay) {
            (Ok(()), _) => None,
            (Err(_), Some(delay)) => Some(CHECK_INTERVAL.min(delay * 2)),
            // Only the first of a series of failures is logged.
            (Err(error), None) => {
                tracing::warn!(%error, "failed to admit containers in the firewall of the host");
                Some(RETRY_DELAY)
            }
        };
        let pause = start.elapsed().clamp(PAUSE_MIN, PAUSE_MAX);
        loop {
            match wake_ups.recv_timeout(retry_delay.unwrap_or(CHECK_INTERVAL)) {
                Err(RecvTimeoutError::Disconnected) => return,
                // Only a failure or a legacy table needs a check without a notification.
                Err(RecvTimeoutError::Timeout)
                    if retry_delay.is_none() && !iptables::has_legacy_table() => {}
                Ok(()) | Err(RecvTimeoutError::Timeout) => break,
            }
        }
        std::thread::sleep(pause);
        // The next check covers the notifications of that pause.
        let _ = wake_ups.try_recv();
        let is_admission_dropped = named_interfaces.has_changed().is_err();
        if is_admission_dropped {
            return;
        }
    }
}

/// The interfaces of containers as firewalls name them, with `+` as the wildcard. A bridge whose
/// name they would read as a pattern or an option is omitted.
fn interface_patterns(named_interfaces: &BTreeSet<String>) -> BTreeSet<String> {
    let is_plain = |name: &&String| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        !name.starts_with('-') && name.bytes().all(is_allowed)
    };
    let named = named_interfaces.iter().filter(is_plain).cloned();
    named.chain([format!("{LINK_PREFIX}+")]).collect()
}

/// Adds the interfaces to all firewalls of the host, and then returns the first error.
/// `in_firewalld` has the interfaces that were added to firewalld before.
fn admit(interfaces: &BTreeSet<String>, in_firewalld: &mut BTreeSet<String>) -> io::Result<()> {
    // Only firewalls with a table in this network namespace count, because `firewall-cmd` can also
    // reach the firewalld of another namespace.
    let firewalls = nft::foreign::firewalls().map_err(io::Error::other)?;
    let programs = iptables::programs(firewalls).into_iter();
    let mut results: Vec<_> =
        programs.map(|program| iptables::admit(&program, interfaces)).collect();
    // The program of firewalld is slow, so it only runs if its rules may lack an interface. Most
    // changes, such as those of fail2ban, do not concern us.
    let is_known = |name: &String| nft::foreign::firewalld_knows(name.trim_end_matches('+'));
    let is_current = || {
        in_firewalld == interfaces
            && in_firewalld.iter().all(|interface| is_known(interface).unwrap_or(false))
    };
    if firewalls.has_firewalld && !is_current() {
        results.push(firewalld::admit(interfaces, in_firewalld));
    }
    results.into_iter().collect()
}

/// Removes the iptables rules of an earlier daemon. firewalld forgets ours at its next reload.
fn withdraw() {
    for program in iptables::programs(nft::foreign::firewalls().unwrap_or_default()) {
        // Admitting no interface removes all our rules.
        if let Err(error) = iptables::admit(&program, &BTreeSet::new()) {
            tracing::warn!(%error, "failed to remove rules from the firewall of the host");
        }
    }
}

/// The machines for which a port must be open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    /// The other nodes. Their addresses are unknown, so a rule that trusts any one source or
    /// interface counts as opening the port.
    Nodes,
    /// Clients anywhere. A rule that trusts one source or interface, such as a VPN, does not count.
    Visitors,
}

/// Returns the firewall of this machine, if it closes ports by default, and those of `ports`, such
/// as `80/tcp`, that it does not open for the callers. The result is only advice, so a firewall
/// that cannot be read and an invalid port count as open. Blocks.
#[must_use]
pub fn closed_ports(ports: &[String], callers: Callers) -> Option<(Firewall, Vec<String>)> {
    let firewalls = nft::foreign::firewalls().ok()?;
    let closed_unless = |is_open: &dyn Fn(&str, u16) -> bool| {
        let is_closed = |text: &&String| {
            let (number, protocol) = text.split_once('/').unwrap_or_default();
            number.parse().is_ok_and(|port| !is_open(protocol, port))
        };
        ports.iter().filter(is_closed).cloned().collect()
    };
    if firewalls.has_firewalld {
        if !ports.is_empty()
            && let Ok(zones) = firewalld::zones_in_use(callers)
        {
            let is_open = |protocol: &str, port| firewalld::is_open(&zones, protocol, port);
            return Some((Firewall::Firewalld, closed_unless(&is_open)));
        }
        return Some((Firewall::Firewalld, vec![]));
    }
    iptables::programs(firewalls).iter().find_map(|program| {
        let rules = iptables::list(program).ok()?;
        let firewall = iptables::closing_firewall(&rules)?;
        let is_open = |protocol: &str, port| iptables::is_open(&rules, protocol, port, callers);
        Some((firewall, closed_unless(&is_open)))
    })
}

/// Reports the firewalls that drop the traffic of containers, as far as they can be read. Blocks.
#[must_use]
pub fn forwarding_findings() -> Vec<Finding> {
    let finding = |subject: &str, remedy: String| {
        let problem = format!("{subject} drops forwarded packets: containers have no network");
        Finding::warning(Check::Firewall, problem, remedy)
    };
    let remedy_with = |command: String| {
        format!(
            "start swarmd without --no-firewall-integration and see its log, or run `{command}`"
        )
    };
    let mut findings = vec![];
    for chain in nft::foreign::closed_forward_chains(LINK_PREFIX).unwrap_or_default() {
        // A chain is named `FAMILY TABLE CHAIN`. These two belong to iptables.
        let remedy = match chain.strip_suffix(" filter FORWARD") {
            Some(family @ ("ip" | "ip6")) => {
                let rule =
                    |flag| format!("{family}tables -I FORWARD -{flag} {LINK_PREFIX}+ -j ACCEPT");
                remedy_with(['i', 'o'].map(rule).join(" && "))
            }
            _ => format!(
                "add `iifname \"{LINK_PREFIX}*\" accept` and `oifname \"{LINK_PREFIX}*\" accept` \
                 to it, and to its file, such as /etc/nftables.conf, to survive a reboot"
            ),
        };
        findings.push(finding(&format!("the chain `{chain}`"), remedy));
    }
    let has_firewalld = nft::foreign::firewalls().is_ok_and(|found| found.has_firewalld);
    if has_firewalld && nft::foreign::firewalld_knows(LINK_PREFIX).is_ok_and(|knows| !knows) {
        let command = format!(
            "firewall-cmd --permanent --zone=trusted --add-interface={LINK_PREFIX}+ \
             && firewall-cmd --reload"
        );
        findings.push(finding("firewalld", remedy_with(command)));
    }
    findings
}

/// Whether a number or a range in a firewall's rule, `8000:8100` or `8000-8100`, contains a port.
fn contains_port(range: &str, port: u16) -> bool {
    let (first, last) = range.split_once([':', '-']).unwrap_or((range, range));
    first.parse().is_ok_and(|first: u16| first <= port)
        && last.parse().is_ok_and(|last: u16| port <= last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admission_is_repeated_after_a_panic() {
        let (wake, wake_ups) = sync_channel(1);
        let (_interfaces, interface_updates) = watch::channel(BTreeSet::new());
        let mut handle = Some(wake);
        let mut attempts = 0;
        keep_admitted(&wake_ups, &interface_updates, |_| {
            attempts += 1;
            assert!(attempts > 1, "the first attempt panics on purpose");
            drop(handle.take()); // This ends the loop.
            Ok(())
        });
        assert_eq!(attempts, 2);
    }

    #[test]
    fn names_of_bridges_never_become_patterns_or_options() {
        let named = ["br-own", "e+", "-j", "a\"b", "!"].map(str::to_owned);
        let admitted = Vec::from_iter(interface_patterns(&named.into()));
        assert_eq!(admitted, ["br-own", "sw-+"]);
    }
}
