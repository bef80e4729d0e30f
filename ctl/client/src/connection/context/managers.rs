//! The managers of its swarm that a context has learned.
//!
//! This is a cache in `~/.swarm/managers`. Without it, a context only knows its own addresses, so
//! a file that cannot be read or written is no error.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use itertools::Itertools as _;
use serde::{Deserialize, Serialize};
use types::Node;

use crate::connection::daemon_address::SshHost;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct KnownManagers {
    /// The address of the context when it learned the rest. With another one, that is void.
    context_address: String,
    /// The ID of the node at the SSH address of the context.
    pub(crate) own_node: Option<String>,
    pub(crate) managers: Vec<Manager>,
    /// The URLs with which the user has added nodes, by their ID. Workers can be promoted later.
    pub(crate) logins: BTreeMap<String, String>,
    pub(crate) detour: Option<Detour>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Manager {
    pub(crate) id: String,
    pub(crate) hostname: String,
    /// Each as `ip:port`.
    pub(crate) addresses: Vec<String>,
}

impl From<&Node> for Manager {
    fn from(node: &Node) -> Self {
        let addresses = node.manager_addresses();
        Self { id: node.id.to_string(), hostname: node.hostname(), addresses }
    }
}

/// The manager that has answered when the first choice of the context last failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Detour {
    /// An SSH URL, or `host:port`.
    pub(crate) address: String,
    /// The time of that failure, in nanoseconds since 1970.
    pub(crate) since: u64,
}

/// A way to another manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Destination {
    pub(crate) host: SshHost,
    /// Whether it is derived from what the node reports, instead of named by the user.
    pub(crate) is_guess: bool,
}

impl KnownManagers {
    pub(crate) fn other_managers(&self) -> impl Iterator<Item = &Manager> {
        self.managers.iter().filter(|manager| Some(&manager.id) != self.own_node.as_ref())
    }

    /// The ways to the other managers: the best one to each, then the second best, and so on.
    pub(crate) fn destinations(&self, own: &SshHost) -> Vec<Destination> {
        let mut ranked = vec![];
        for manager in self.other_managers() {
            let login = self.logins.get(&manager.id).and_then(|url| url.parse::<SshHost>().ok());
            let template = login.as_ref().unwrap_or(own);
            let ips = manager.addresses.iter().filter_map(|text| text.parse::<SocketAddr>().ok());
            let names = std::iter::once(manager.hostname.clone())
                .chain(ips.map(|address| address.ip().to_string()));
            // A node chooses its hostname, which must therefore pass the checks of the parser.
            let guesses = names.filter_map(|host| {
                let guess = SshHost { host, ..template.clone() };
                guess.url().parse::<SshHost>().ok().filter(|parsed| *parsed == guess)
            });
            let named = login.clone().map(|host| Destination { host, is_guess: false });
            let guessed = guesses
                .filter(|host| host != own && Some(host) != login.as_ref())
                .map(|host| Destination { host, is_guess: true });
            ranked.extend(named.into_iter().chain(guessed).enumerate());
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, destination)| destination).collect()
    }

    /// The addresses for a context with a certificate, starting with the one that has last helped.
    pub(crate) fn addresses(&self, listed: &[String]) -> Vec<String> {
        let learned = self.managers.iter().flat_map(|manager| &manager.addresses);
        let mut all: Vec<String> = listed.iter().chain(learned).unique().cloned().collect();
        let preferred = self.detour.as_ref().map(|detour| &detour.address);
        all.sort_by_key(|address| Some(address) != preferred);
        all
    }
}

/// The file of one context.
#[derive(Clone, Debug)]
pub(crate) struct KnownFile {
    pub(super) path: PathBuf,
    pub(super) context_address: String,
}

impl KnownFile {
    pub(crate) fn read(&self) -> KnownManagers {
        let bytes = std::fs::read(&self.path).ok();
        let stored = bytes.and_then(|bytes| serde_json::from_slice::<KnownManagers>(&bytes).ok());
        stored.filter(|known| known.context_address == self.context_address).unwrap_or_else(|| {
            KnownManagers {
                context_address: self.context_address.clone(),
                ..KnownManagers::default()
            }
        })
    }

    /// Only writes the file if `edit` changes something.
    pub(crate) fn change(&self, edit: impl FnOnce(&mut KnownManagers)) {
        let old = self.read();
        let mut new = old.clone();
        edit(&mut new);
        if new != old
            && self.path.parent().is_some_and(|dir| files::create_private_dir(dir).is_ok())
        {
            let text = serde_json::to_vec_pretty(&new).expect("all map keys are strings");
            drop(files::replace_volatile(&self.path, &text));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three managers, of which the first is that of the context.
    fn known(second_hostname: &str) -> KnownManagers {
        let managers = [(1, "m1"), (2, second_hostname), (3, "m3")].map(|(number, name)| Manager {
            id: number.to_string(),
            hostname: name.to_owned(),
            addresses: vec![format!("10.0.0.{number}:2377")],
        });
        KnownManagers {
            own_node: Some("1".to_owned()),
            managers: managers.into(),
            ..KnownManagers::default()
        }
    }

    #[test]
    fn logins_of_the_user_come_before_guesses() {
        // A question mark follows each guess.
        for (hostname, login, expected) in [
            ("m2", None, "a@m2? a@m3? a@10.0.0.2? a@10.0.0.3?"),
            ("m2", Some("ssh://b@m2"), "b@m2 a@m3? b@10.0.0.2? a@10.0.0.3?"),
            ("m2", Some("ssh://x:2"), "x:2 a@m3? m2:2? a@10.0.0.3? 10.0.0.2:2?"),
            ("m1", None, "a@10.0.0.2? a@m3? a@10.0.0.3?"),
            ("-oProxyCommand=x", None, "a@10.0.0.2? a@m3? a@10.0.0.3?"),
            ("m2/run/other.sock", None, "a@10.0.0.2? a@m3? a@10.0.0.3?"),
        ] {
            let mut known = known(hostname);
            known.logins.extend(login.map(|url| ("2".to_owned(), url.to_owned())));
            let destinations = known.destinations(&"ssh://a@m1".parse().unwrap());
            let texts = destinations.iter().map(|destination| {
                let mark = if destination.is_guess { "?" } else { "" };
                destination.host.url().replace("ssh://", "") + mark
            });
            assert_eq!(texts.collect::<Vec<_>>().join(" "), expected, "{hostname} {login:?}");
        }
    }

    #[test]
    fn address_that_has_helped_is_tried_first() {
        for (detour, expected) in [
            (None, "m:1 10.0.0.2:2377 10.0.0.1:2377 10.0.0.3:2377"),
            (Some("10.0.0.3:2377"), "10.0.0.3:2377 m:1 10.0.0.2:2377 10.0.0.1:2377"),
            (Some("removed:1"), "m:1 10.0.0.2:2377 10.0.0.1:2377 10.0.0.3:2377"),
        ] {
            let mut known = known("m2");
            known.detour = detour.map(|address| Detour { address: address.to_owned(), since: 0 });
            let listed = ["m:1", "10.0.0.2:2377"].map(str::to_owned);
            assert_eq!(known.addresses(&listed).join(" "), expected);
        }
    }

    #[test]
    fn context_with_another_address_knows_nothing() {
        let home = tempfile::tempdir().unwrap();
        let file = |address: &str| KnownFile {
            path: home.path().join("managers/a.json"),
            context_address: address.to_owned(),
        };
        file("ssh://m1").change(|stored| stored.managers = known("m2").managers);
        assert_eq!(file("ssh://m1").read().managers.len(), 3);
        assert!(file("ssh://other").read().managers.is_empty());
        std::fs::write(file("").path, "damaged").unwrap();
        assert!(file("ssh://m1").read().managers.is_empty());
    }
}
