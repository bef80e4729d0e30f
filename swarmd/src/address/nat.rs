//! Notices at a join that the manager sees another address than this machine has.
//!
//! A one-to-one NAT, as in large clouds, passes all ports, so the node works if it advertises the
//! public address. Behind the masquerading of a home router, it only works in a mesh.

use std::net::{IpAddr, SocketAddr};

use proto::ca::GetRootCertificateResponse;
use types::finding::{Check, Finding};

use crate::Error;
use crate::address::advertise::{self, advertise_towards};
use crate::address::interfaces;
use crate::address::{self, InterfaceAddress};
use crate::state_dir::Settings;

/// The addresses of a machine that is about to join.
pub(crate) struct JoinAddresses {
    pub(crate) advertise: SocketAddr,
    pub(crate) data_path: Vec<IpAddr>,
    manager: IpAddr,
    /// Set if `advertise` is not an address of the machine. It applies unless the manager sees the
    /// machine at that address.
    objection: Option<address::Error>,
}

impl JoinAddresses {
    /// Completes the addresses that the user has given. Empty ones get their defaults.
    pub(crate) fn choose(
        advertise: &str,
        mut data_path: Vec<IpAddr>,
        listen: SocketAddr,
        manager: SocketAddr,
        machine: &[InterfaceAddress],
    ) -> Result<Self, Error> {
        let choose = |data_path: &[IpAddr]| {
            advertise_towards(advertise, listen, manager, data_path, machine)
        };
        let mut objection = None;
        if let Err(Error::Address(error @ address::Error::Foreign { .. })) = choose(&data_path) {
            objection = Some(error);
            // Packets need a source address of the machine, which the NAT then replaces.
            data_path.extend(interfaces::source_address(manager).ok());
        }
        Ok(Self { advertise: choose(&data_path)?, data_path, manager: manager.ip(), objection })
    }

    /// Fails if the advertise address is neither one of this machine nor that of its NAT.
    pub(crate) fn check(&self, response: &GetRootCertificateResponse) -> Result<(), Error> {
        let is_seen = response.caller_addr.parse() == Ok(self.advertise.ip());
        match &self.objection {
            Some(error) if !is_seen => Err(error.clone().into()),
            Some(_) | None => Ok(()),
        }
    }

    /// The settings of the new node, which knows no managers yet.
    pub(crate) fn settings(
        &self,
        listen: SocketAddr,
        response: &GetRootCertificateResponse,
        machine: &[InterfaceAddress],
    ) -> Settings {
        // A mesh finds the address of a NAT by itself.
        let public_addr =
            (self.objection.is_some() && !response.is_mesh).then(|| self.advertise.ip());
        Settings {
            public_addr,
            ..advertise::settings(listen, self.advertise, self.data_path.clone(), machine)
        }
    }

    /// The public address of this machine's NAT, as the manager sees it.
    pub(crate) fn translated(
        &self,
        response: &GetRootCertificateResponse,
        machine: &[InterfaceAddress],
    ) -> Option<IpAddr> {
        let seen: IpAddr = response.caller_addr.parse().ok()?;
        // The source can also be a load balancer in front of the manager.
        let is_nat = seen != self.manager && address::is_foreign(seen, machine);
        (is_nat && types::node::is_public(seen)).then_some(seen)
    }

    /// A warning if other nodes will probably not reach this one. A load balancer in front of the
    /// manager also replaces the address, but is no obstacle.
    pub(crate) fn warning(
        &self,
        response: &GetRootCertificateResponse,
        machine: &[InterfaceAddress],
    ) -> Option<Finding> {
        let seen: IpAddr = response.caller_addr.parse().ok()?;
        let is_expected = [self.advertise.ip(), self.manager].contains(&seen);
        (!response.is_mesh && !is_expected && address::is_foreign(seen, machine)).then(|| {
            Finding::warning(
                Check::Nat,
                format!("the manager sees this machine at {seen}, so it is behind NAT"),
                format!(
                    "other nodes only reach it through a VPN, in a swarm with --mesh, or with \
                     --advertise-addr {seen} if that address is its own: see docs/howto/anywhere.md"
                ),
            )
        })
    }
}
