//! Follows changed addresses of this machine, such as after a new DHCP lease.

use std::net::{IpAddr, SocketAddr};

use crate::address::{self, InterfaceAddress};
use crate::state_dir::Settings;

/// The name of the interface that has `address`, in the form of the stored settings: empty if no
/// interface has it, as with the address of a NAT gateway.
pub(crate) fn interface_of(address: IpAddr, machine: &[InterfaceAddress]) -> String {
    let found = machine.iter().find(|entry| entry.address == address);
    found.map_or_else(String::new, |entry| entry.interface.clone())
}

/// Returns `settings` with each address that this machine has lost replaced by the current address
/// of the same interface and family. `None` if nothing has changed.
pub(crate) fn updated_settings(
    settings: &Settings,
    machine: &[InterfaceAddress],
) -> Option<Settings> {
    let mut changed = settings.clone();
    if let Ok(old) = settings.advertise_addr.parse::<SocketAddr>()
        && let Some(new) = successor(old.ip(), &settings.advertise_interface, machine)
    {
        // The list of managers contains this node's own address if it is one.
        let managers = changed.managers.iter_mut();
        for text in managers.chain([&mut changed.listen_addr, &mut changed.advertise_addr]) {
            if let Ok(known) = text.parse::<SocketAddr>()
                && known.ip() == old.ip()
            {
                *text = SocketAddr::new(new, known.port()).to_string();
            }
        }
    }
    for address in &mut changed.data_path {
        if let Some(new) = successor(*address, &settings.data_path_interface, machine) {
            *address = new;
        }
    }
    (changed != *settings).then_some(changed)
}

/// The address of `interface` that replaces `old`, if the machine no longer has `old`.
fn successor(old: IpAddr, interface: &str, machine: &[InterfaceAddress]) -> Option<IpAddr> {
    if interface.is_empty() || machine.iter().any(|entry| entry.address == old) {
        return None;
    }
    address::addresses_of(interface, machine)
        .filter(address::is_usable)
        .find(|new| new.is_ipv4() == old.is_ipv4())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::tests::machine;

    fn settings(advertise_addr: &str, interface: &str) -> Settings {
        Settings {
            listen_addr: "0.0.0.0:2377".to_owned(),
            advertise_addr: advertise_addr.to_owned(),
            managers: vec!["10.0.0.1:2377".to_owned(), advertise_addr.to_owned()],
            data_path: vec!["10.1.0.5".parse().unwrap()],
            advertise_interface: interface.to_owned(),
            data_path_interface: "eth1".to_owned(),
            ..Settings::default()
        }
    }

    #[test]
    fn new_addresses_of_the_same_interfaces_are_used() {
        let before = settings("10.0.0.5:2377", "eth0");
        let addresses = machine(&[("eth0", "10.0.0.9"), ("eth0", "fd00::9"), ("eth1", "10.1.0.9")]);
        let changed = updated_settings(&before, &addresses).unwrap();
        assert_eq!(changed.advertise_addr, "10.0.0.9:2377");
        assert_eq!(changed.managers, ["10.0.0.1:2377", "10.0.0.9:2377"]);
        assert_eq!(changed.listen_addr, "0.0.0.0:2377");
        assert_eq!(changed.data_path, [IpAddr::from([10, 1, 0, 9])]);
        assert_eq!(updated_settings(&changed, &addresses), None);
    }

    #[test]
    fn other_addresses_are_kept() {
        let eth1 = ("eth1", "10.1.0.5");
        for (advertised, interface, addresses, reason) in [
            ("10.0.0.5:2377", "eth0", &[eth1, ("eth0", "10.0.0.5")][..], "unchanged"),
            ("10.0.0.5:2377", "eth0", &[eth1], "the interface has no address at the moment"),
            ("10.0.0.5:2377", "eth0", &[eth1, ("eth0", "fe80::1")], "link-local only"),
            ("192.0.2.1:2377", "", &[eth1, ("eth0", "10.0.0.5")], "behind NAT"),
        ] {
            let before = settings(advertised, interface);
            assert_eq!(updated_settings(&before, &machine(addresses)), None, "{reason}");
        }
    }
}
