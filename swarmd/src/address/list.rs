//! The list of addresses at which other nodes reach this one whenever it is a manager.
//!
//! The list starts with the advertise address, by which Raft knows the manager.
//! Stored addresses follow, such as that of a NAT. Unless the user has chosen the addresses, the
//! list ends with those that the machine has at the moment:
//!
//! ```text
//! 198.51.100.1:2377    advertised: the public address of a cloud's NAT
//! 172.30.0.1:2377      the private address, for nodes in the same network
//! [2001:db8::1]:2377   for nodes without IPv4
//! ```

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use types::node::LISTED_ADDRS_MAX;

use crate::Error;
use crate::address::{self, InterfaceAddress};
use crate::address::{advertise, change};
use crate::state_dir::Settings;

/// The content of a list besides the addresses that were named.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OwnAddresses {
    /// The addresses of the machine are only listed if no address was named.
    #[default]
    UnlessNamed,
    Listed,
}

impl OwnAddresses {
    /// From the field `list_own_addresses` of a request.
    pub(crate) fn from_wire(list_own_addresses: bool) -> Self {
        if list_own_addresses { Self::Listed } else { Self::UnlessNamed }
    }

    /// Whether a new node lists the addresses of its machine, given those that the user has named.
    pub(crate) fn are_listed(self, advertise: &str, listen: SocketAddr) -> bool {
        listen.ip().is_unspecified() && (self == Self::Listed || advertise.is_empty())
    }

    /// The listen address of a new node, which covers the families of all that it will list.
    pub(crate) fn listen_for(
        self,
        advertise: &str,
        chosen: SocketAddr,
        requested: SocketAddr,
        machine: &[InterfaceAddress],
    ) -> SocketAddr {
        let own = if self.are_listed(advertise, requested) {
            address::suggested(machine)
        } else {
            vec![]
        };
        address::listen_for(own.into_iter().chain([chosen.ip()]), requested)
    }
}

/// The current list of a node.
pub(crate) fn current(settings: &Settings, machine: &[InterfaceAddress]) -> Vec<SocketAddr> {
    let mut list: Vec<SocketAddr> = settings.advertise_addr.parse().into_iter().collect();
    let mut others = settings.other_addrs.clone();
    if let Ok(listen) = settings.listen_addr.parse::<SocketAddr>()
        && settings.lists_own_addresses
    {
        let own = address::suggested(machine).into_iter();
        let mut served: Vec<_> = own.filter(|own| own.is_ipv4() || listen.is_ipv6()).collect();
        // Temporary IPv6 addresses can be many, and must not displace those of IPv4.
        served.sort_by_key(IpAddr::is_ipv6);
        others.extend(served.into_iter().map(|own| SocketAddr::new(own, listen.port())));
    }
    for addr in others {
        if !list.contains(&addr) && list.len() < LISTED_ADDRS_MAX {
            list.push(addr);
        }
    }
    list
}

/// Makes a node list the addresses of its machine.
pub(crate) fn add_own_addresses(settings: &mut Settings, machine: &[InterfaceAddress]) {
    settings.lists_own_addresses = true;
    let advertised = settings.advertise_addr.parse::<SocketAddr>();
    // Behind NAT, the data path has been set to one address. Nodes of the other family need theirs.
    if let [only] = settings.data_path[..]
        && advertised.is_ok_and(|advertised| address::is_foreign(advertised.ip(), machine))
    {
        settings.data_path = address::default_data_path(only, machine);
    }
}

/// Parses the addresses for a list. Those without a port get `port`.
pub(crate) fn parse(
    texts: &[String],
    port: u16,
    machine: &[InterfaceAddress],
) -> Result<Vec<SocketAddr>, Error> {
    let refused = |problem: String| Error::Field { field: "addresses", problem };
    if texts.len() > LISTED_ADDRS_MAX {
        return Err(refused(format!(
            "{} are too many: use at most {LISTED_ADDRS_MAX}",
            texts.len()
        )));
    }
    let mut list = vec![];
    for text in texts {
        let addr = address::parse("advertise address", text, port, machine)?;
        let ip = addr.ip().to_canonical();
        if ip.is_unspecified()
            || ip.is_multicast()
            || address::is_link_local(&ip)
            || addr.port() == 0
        {
            return Err(refused(format!(
                "other nodes cannot reach {text:?}: use a unicast address that is not link-local, and a port from 1"
            )));
        }
        let canonical = SocketAddr::new(ip, addr.port());
        if !list.contains(&canonical) {
            list.push(canonical);
        }
    }
    Ok(list)
}

/// Returns `old` with another list. Without `texts`, its stored addresses stay.
pub(crate) fn replaced(
    old: &Settings,
    texts: &[String],
    own: OwnAddresses,
    machine: &[InterfaceAddress],
) -> Result<Settings, Error> {
    let port = advertise::manager_port(old);
    let mut kept = vec![old.advertise_addr.clone()];
    kept.extend(old.other_addrs.iter().take(LISTED_ADDRS_MAX - 1).map(ToString::to_string));
    let named = parse(if texts.is_empty() { &kept } else { texts }, port, machine)?;
    let (advertised, others) = named.split_first().expect("there is at least one text");
    let previous = old.advertise_addr.parse::<SocketAddr>().ok().map(|addr| addr.ip());
    if advertised.ip().is_loopback() && !previous.is_some_and(|ip| ip.is_loopback()) {
        return Err(address::Error::Unspecified(advertised.ip()).into());
    }
    let is_foreign = address::is_foreign(advertised.ip(), machine);
    let mut new = Settings {
        advertise_addr: advertised.to_string(),
        advertise_interface: change::interface_of(advertised.ip(), machine),
        other_addrs: others.to_vec(),
        lists_own_addresses: false,
        public_addr: old.public_addr.and(is_foreign.then(|| advertised.ip())),
        ..old.clone()
    };
    if is_foreign && new.data_path.is_empty() {
        // The data path has followed the advertise address, but needs an address of the machine.
        let local = previous.filter(|ip| !address::is_foreign(*ip, machine));
        let Some(source) = local.or(address::suggested(machine).first().copied()) else {
            return Err(address::Error::Ambiguous(vec![]).into());
        };
        new.data_path = address::default_data_path(source, machine);
        new.data_path_interface = change::interface_of(source, machine);
    }
    for known in new.managers.iter_mut().filter(|known| **known == old.advertise_addr) {
        known.clone_from(&new.advertise_addr);
    }
    let mut served: Vec<IpAddr> = named.iter().map(SocketAddr::ip).collect();
    if own == OwnAddresses::Listed {
        served.extend(address::suggested(machine));
        add_own_addresses(&mut new, machine);
    }
    new.listen_addr = listen_on_all(&served, old, machine).to_string();
    Ok(new)
}

/// The listen address of `old` if it is the only one in `served`, and otherwise that of all
/// addresses of their families.
fn listen_on_all(served: &[IpAddr], old: &Settings, machine: &[InterfaceAddress]) -> SocketAddr {
    let all = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), advertise::manager_port(old));
    let listen = old.listen_addr.parse().unwrap_or(all);
    let is_covered = |ip: &IpAddr| *ip == listen.ip() || address::is_foreign(*ip, machine);
    let stays = !listen.ip().is_unspecified() && served.iter().all(is_covered);
    address::listen_for(served.iter().copied(), if stays { listen } else { all })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::tests::machine;

    fn cloud() -> Vec<InterfaceAddress> {
        machine(&[
            ("lo", "127.0.0.1"),
            ("eth0", "2001:db8::1"),
            ("eth0", "fe80::1"),
            ("eth0", "10.0.0.1"),
            ("docker0", "172.17.0.1"),
        ])
    }

    fn released(listen_addr: &str) -> Settings {
        Settings {
            listen_addr: listen_addr.to_owned(),
            advertise_addr: "10.0.0.1:2377".to_owned(),
            managers: vec!["10.0.0.1:2377".to_owned()],
            ..Settings::default()
        }
    }

    fn text(addrs: &[impl ToString]) -> String {
        addrs.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    }

    fn replace(old: &Settings, line: &str, own: OwnAddresses) -> Result<Settings, Error> {
        let texts: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        replaced(old, &texts, own, &cloud())
    }

    #[test]
    fn upgraded_manager_only_has_its_advertise_address() {
        assert_eq!(text(&current(&released("0.0.0.0:2377"), &cloud())), "10.0.0.1:2377");
    }

    #[test]
    fn new_node_lists_all_addresses_unless_one_was_named() {
        use OwnAddresses::{Listed, UnlessNamed};
        let chosen = "10.0.0.1:2377".parse().unwrap();
        for (own, advertise, requested, expected) in [
            (UnlessNamed, "", "0.0.0.0:2377", "[::]:2377"),
            (UnlessNamed, "10.0.0.1", "0.0.0.0:2377", "0.0.0.0:2377"),
            (UnlessNamed, "", "10.0.0.1:2377", "10.0.0.1:2377"),
            (Listed, "10.0.0.1", "0.0.0.0:2377", "[::]:2377"),
            (Listed, "10.0.0.1", "10.0.0.1:2377", "10.0.0.1:2377"),
        ] {
            let listen = own.listen_for(advertise, chosen, requested.parse().unwrap(), &cloud());
            assert_eq!(listen.to_string(), expected, "{own:?} {advertise:?} {requested}");
        }
    }

    #[test]
    fn replaced_list_is_served() {
        use OwnAddresses::{Listed, UnlessNamed};
        // The result has the list, the listen address and the stored data path.
        for (listen, line, own, expected) in [
            ("0.0.0.0:2377", "", Listed, "10.0.0.1:2377 [2001:db8::1]:2377 | [::]:2377 | "),
            ("10.0.0.1:2377", "eth0 eth0", UnlessNamed, "10.0.0.1:2377 | 10.0.0.1:2377 | "),
            (
                "10.0.0.1:77",
                "eth0 2001:db8::1",
                UnlessNamed,
                "10.0.0.1:77 [2001:db8::1]:77 | [::]:77 | ",
            ),
            (
                "0.0.0.0:2377",
                "198.51.100.1:99 10.0.0.1",
                UnlessNamed,
                "198.51.100.1:99 10.0.0.1:2377 | 0.0.0.0:2377 | 10.0.0.1 2001:db8::1",
            ),
        ] {
            let new = replace(&released(listen), line, own).unwrap();
            let list = text(&current(&new, &cloud()));
            assert_eq!(
                format!("{list} | {} | {}", new.listen_addr, text(&new.data_path)),
                expected
            );
        }
        let moved = replace(&released("0.0.0.0:2377"), "198.51.100.1", Listed).unwrap();
        assert_eq!(moved.managers, ["198.51.100.1:2377"]);
    }

    #[test]
    fn adding_own_addresses_keeps_that_of_the_nat() {
        let other_addrs = vec!["198.51.100.1:2377".parse().unwrap()];
        let old = Settings { other_addrs, ..released("0.0.0.0:2377") };
        let all = replace(&old, "", OwnAddresses::Listed).unwrap();
        assert_eq!(
            text(&current(&all, &cloud())),
            "10.0.0.1:2377 198.51.100.1:2377 [2001:db8::1]:2377"
        );
        let narrowed = replace(&all, "10.0.0.1", OwnAddresses::UnlessNamed).unwrap();
        assert_eq!(narrowed.listen_addr, "0.0.0.0:2377");
    }

    #[test]
    fn family_without_a_listener_is_not_listed() {
        let settings = Settings { lists_own_addresses: true, ..released("0.0.0.0:2377") };
        assert_eq!(text(&current(&settings, &cloud())), "10.0.0.1:2377");
    }

    #[test]
    fn unreachable_addresses_are_refused() {
        let many = "10.0.0.1 ".repeat(LISTED_ADDRS_MAX + 1);
        for line in
            ["nowhere", "0.0.0.0", "10.0.0.1 ::", "224.0.0.1", "fe80::1", "10.0.0.1:0", "lo", &many]
        {
            let result = replace(&released("0.0.0.0:2377"), line, OwnAddresses::UnlessNamed);
            assert!(result.is_err(), "{line}");
        }
    }
}
