//! The kinds of servers on which the cluster runs. Their firewalls open the ports for managers
//! (2377), gossip (7946), VXLAN (4789) and WireGuard (51820).

use harness::machine::system::Server;

/// A kind of server. Its scripts end at the first error.
pub(super) struct Host {
    pub(super) name: &'static str,
    /// The system image, whose `setup` script gets `$ADDRESS`, `$GATEWAY` and `$DNS`.
    pub(super) server: Server,
    /// The command prefix that enters the node, such as `lxc-attach`. Empty for a plain machine.
    pub(super) enter: &'static str,
    /// Succeeds while the host has the properties that it is tested for.
    pub(super) check: &'static str,
    /// Opens the documented ports for the network `$NODES`, those of routes, and the published one.
    /// `None` without firewall.
    pub(super) open_ports: Option<&'static str>,
    /// Makes the firewall or Docker write its rules again. `None` if the host has neither.
    pub(super) reload: Option<&'static str>,
}

/// The defaults for optional fields. Every host replaces `name`, `server` and `check`.
const DEFAULTS: Host =
    Host { name: "", server: Server::Arm, enter: "", check: "", open_ports: None, reload: None };

/// Each two consecutive hosts form a cluster, whose manager is the first of them.
pub(super) static HOSTS: [Host; 6] = [
    Host {
        name: "host_ufw",
        server: Server::Debian {
            release: "trixie",
            // The packages of `debian-cloud-images-packages` that affect names, networks and
            // services. Cloud agents are omitted, because they would wait for their metadata
            // servers.
            packages: "ufw,libnss-myhostname,libnss-resolve,systemd-resolved,libpam-systemd,polkitd,\
                       linux-sysctl-defaults,netbase,netplan.io,iptables,ethtool,uuid-runtime",
            setup: "echo \"DNS=$DNS\" >> /etc/systemd/resolved.conf
                ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
                sed -i s/^ENABLED=no/ENABLED=yes/ /etc/ufw/ufw.conf",
        },
        check: "grep '^hosts:.*myhostname.*resolve' /etc/nsswitch.conf
            systemctl is-active systemd-networkd
            systemctl is-active systemd-resolved
            iptables -S FORWARD | grep -x -- '-P FORWARD DROP'",
        open_ports: Some(
            "ufw allow proto tcp from $NODES to any port 2377,7946
            ufw allow proto udp from $NODES to any port 7946,4789,51820
            ufw allow 80,443,8080/tcp",
        ),
        reload: Some("ufw reload"),
        ..DEFAULTS
    },
    Host {
        name: "host_firewalld",
        server: Server::Debian {
            release: "trixie",
            packages: "firewalld,network-manager,dbus,libnss-myhostname",
            setup: "systemctl --quiet mask systemd-networkd.service systemd-networkd.socket \
                    systemd-networkd-wait-online.service
                umask 077
                nmcli --offline connection add type ethernet ifname eth0 ipv4.method manual \
                    ipv4.addresses $ADDRESS/24 ipv4.gateway $GATEWAY ipv4.dns $DNS \
                    > /etc/NetworkManager/system-connections/eth0.nmconnection",
        },
        check: "systemctl is-active NetworkManager
            nft list chain inet firewalld filter_FORWARD | grep reject",
        open_ports: Some(
            "firewall-cmd --permanent --new-zone swarm
            firewall-cmd --permanent --zone swarm --add-source $NODES
            firewall-cmd --permanent --zone swarm --add-port=2377/tcp --add-port=7946/tcp \
                --add-port=7946/udp --add-port=4789/udp --add-port=51820/udp --add-port=8080/tcp
            firewall-cmd --permanent --add-service http --add-service https --add-port=8080/tcp
            firewall-cmd --reload",
        ),
        reload: Some("firewall-cmd --reload"),
        ..DEFAULTS
    },
    // Lacks the egress hook of netfilter (Linux 5.16), so the routing mesh must do without.
    Host {
        name: "host_linux_5_10",
        server: Server::Debian { release: "bullseye", packages: "", setup: "" },
        check: "uname -r | grep '^5\\.10\\.'",
        ..DEFAULTS
    },
    Host {
        name: "host_docker",
        server: Server::Debian { release: "trixie", packages: "docker.io,docker-cli", setup: "" },
        // Docker's own containers must keep their network, and reach the test's web server.
        check: "docker image inspect busybox || tar -c /usr/bin/busybox | docker import - busybox
            iptables -S FORWARD | grep -x -- '-P FORWARD DROP'
            docker run --rm busybox busybox wget -qO- http://hub.test",
        reload: Some("systemctl restart docker"),
        ..DEFAULTS
    },
    Host {
        name: "host_lxc",
        server: Server::Debian {
            release: "trixie",
            packages: "lxc,lxcfs,uidmap,dbus",
            setup: include_str!("lxc.sh"),
        },
        enter: "lxc-attach --name node --",
        // An unprivileged container maps root to the ID 100000.
        check: "grep '^ *0 *100000 ' /proc/self/uid_map
            test $(systemd-detect-virt) = lxc",
        ..DEFAULTS
    },
    Host {
        name: "host_arm",
        server: Server::Arm,
        check: "test \"$(uname -m) $(getconf PAGESIZE)\" = 'aarch64 16384'",
        ..DEFAULTS
    },
];
