//! Errors of the node's networking.

use ipnet::IpNet;
use types::network::NetworkDriver;
use types::{NetworkId, TaskId};

use crate::state::LinkName;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file or directory is unusable.
    #[error(transparent)]
    File(#[from] files::FileError),
    /// A system call has failed. `doing` is like "read the node's links".
    #[error("failed to {doing}")]
    Kernel {
        doing: &'static str,
        #[source]
        source: std::io::Error,
    },
    /// The kernel rejected a planned change of a link, such as "add link sw-in".
    #[error("{change}")]
    Change {
        change: String,
        #[source]
        source: std::io::Error,
    },
    /// The managers have not sent the configuration of the networks yet.
    #[error("waiting for network configuration from the managers")]
    NoView,
    /// A container with blocked destinations must not start without their rules.
    #[error("failed to set up the node's firewall for this container: see the log of swarmd")]
    NoFirewall,
    /// The packet filter rejected a change.
    #[error("failed to set up a container's packet filter")]
    Filter(#[source] Box<nft::Error>),
    /// The port is published for another container on this node. Docker's clients look for the
    /// words "port is already allocated".
    #[error(
        "port {port}/{protocol} of this node is in use by container {holder}, so the port is already \
         allocated: publish another port, or stop the container"
    )]
    PortTaken {
        port: u16,
        protocol: types::network::Protocol,
        /// Name of the task or container.
        holder: String,
    },
    /// A program that runs directly on this node listens on the port.
    #[error(
        "port {port}/{protocol} of this node is in use by {program}: publish another port, or stop \
         what listens there"
    )]
    PortInUse {
        port: u16,
        protocol: types::network::Protocol,
        /// Name and PID of the program, or a note that the daemon cannot see it.
        program: String,
    },
    #[error("network {0} is not known to this node yet")]
    UnknownNetwork(NetworkId),
    /// A macvlan or ipvlan network without a parent device.
    #[error("network {0:?} has no parent interface: create it with --opt parent=INTERFACE")]
    NoParent(String),
    #[error("network {network:?} requires interface {parent:?}, which does not exist on this node")]
    UnknownParent { network: String, parent: String },
    #[error("invalid {option} {mode:?} of network {network:?}: valid values are {allowed}")]
    InvalidMode { network: String, option: &'static str, mode: String, allowed: &'static str },
    #[error("the kernel of this node does not support {0}")]
    Unsupported(&'static str),
    /// A network of the driver `host` or `none`, on which a container cannot get an interface.
    #[error("network {0:?} of driver {1} has no interfaces")]
    NoInterfaces(String, NetworkDriver),
    #[error("the task has no address on network {0:?}")]
    NoAddress(String),
    /// The managers pass on the addresses of the slot when the task that has them has stopped.
    #[error("waiting for its address on network {0:?}, which another task still has")]
    AddressInUse(String),
    /// All default subnets are in use on the node.
    #[error("no subnet is free for a network of this node: use --subnet")]
    NoSubnet,
    #[error("no free address in {0}")]
    Exhausted(IpNet),
    /// The user has chosen an address that no interface on the network can have.
    #[error("{0} is not a host address of the network's subnets")]
    NotInSubnet(std::net::IpAddr),
    /// The user has chosen the address of another container or of the gateway.
    #[error("address {0} is already in use: choose another one, or omit it")]
    AddressTaken(std::net::IpAddr),
    #[error("network with name {0} already exists")]
    NameTaken(String),
    #[error("the container already has an interface {0}: choose another name")]
    InterfaceTaken(String),
    /// The name that the user has given to a bridge belongs to another link or network.
    #[error(
        "this node already has an interface {0}: choose another value for \
         com.docker.network.bridge.name, or use --driver macvlan to join an existing network"
    )]
    BridgeTaken(LinkName),
    #[error(
        "subnet {subnet} overlaps with {other}, which {user} uses: choose another subnet, or omit \
         --subnet to allocate a free one"
    )]
    SubnetTaken {
        subnet: IpNet,
        other: IpNet,
        /// The owner of `other`: `this machine`, or a network.
        user: String,
    },
    #[error("this node has {0} networks already, which is the maximum: remove unused ones")]
    TooManyNetworks(usize),
    #[error("network {network} is in use by {containers}: disconnect or stop them first")]
    InUse { network: String, containers: String },
    #[error("the ports {first} to {last} of this node are all in use: publish another range")]
    NoPort { first: u16, last: u16 },
    #[error("no interfaces are reserved for task {0}")]
    NotReserved(TaskId),
    #[error("the container of task {0} no longer exists")]
    Gone(TaskId),
    /// The networking thread has stopped.
    #[error("the network is shutting down")]
    Stopped,
}

impl Error {
    pub(crate) fn filter(error: nft::Error) -> Self {
        Self::Filter(Box::new(error))
    }

    /// Returns a function for `map_err` that creates an [`Error::Kernel`].
    pub(crate) fn kernel(doing: &'static str) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::Kernel { doing, source }
    }
}
