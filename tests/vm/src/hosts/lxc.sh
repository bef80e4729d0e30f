#!/bin/sh
# Creates the unprivileged container `node` from a copy of this system, with the settings of Proxmox
# for `nesting=1`. It is on a bridge, and has the address of the machine.

root=/var/lib/lxc/node/rootfs
mkdir -p $root
tar -c -C / --owner=:100000 --group=:100000 --anchored --exclude=./var/lib/lxc --exclude='./boot/*' \
    --exclude='./dev/*' --exclude=./usr/lib/modules . | tar -x --numeric-owner -C $root
echo root:100000:65536 | tee /etc/subuid > /etc/subgid
cat > /var/lib/lxc/node/config << END_OF_FILE
lxc.include = /usr/share/lxc/config/common.conf
lxc.include = /usr/share/lxc/config/userns.conf
lxc.idmap = u 0 100000 65536
lxc.idmap = g 0 100000 65536
lxc.apparmor.profile = generated
lxc.apparmor.allow_nesting = 1
lxc.mount.auto = sys:mixed
lxc.mount.entry = proc dev/.lxc/proc proc create=dir,optional 0 0
lxc.mount.entry = sys dev/.lxc/sys sysfs create=dir,optional 0 0
lxc.mount.entry = /dev/net/tun dev/net/tun none bind,create=file 0 0
lxc.rootfs.path = dir:$root
lxc.uts.name = container
lxc.net.0.type = veth
lxc.net.0.link = vmbr0
lxc.net.0.name = eth0
lxc.net.0.hwaddr = 52:54:00:00:01:00
lxc.start.auto = 1
END_OF_FILE
printf '%s\n' '[Match]' Name=eth0 '[Network]' "Address=$ADDRESS/24" "Gateway=$GATEWAY" \
    > $root/etc/systemd/network/10-eth0.network
echo container > $root/etc/hostname
systemctl --quiet --root $root mask lxc.service lxc-net.service lxc-monitord.service lxcfs.service \
    qemu-guest-agent.service

cd /etc/systemd/network || exit
printf '%s\n' '[NetDev]' Name=vmbr0 Kind=bridge > 10-vmbr0.netdev
printf '%s\n' '[Match]' Name=vmbr0 '[Network]' LinkLocalAddressing=no > 10-vmbr0.network
printf '%s\n' '[Match]' Name=eth0 '[Network]' Bridge=vmbr0 > 10-eth0.network
# The machine itself never gets an address.
systemctl --quiet mask lxc-net.service systemd-networkd-wait-online.service
mkdir /etc/systemd/system/lxc.service.d
printf '%s\n' '[Unit]' Wants=sys-subsystem-net-devices-vmbr0.device \
    After=sys-subsystem-net-devices-vmbr0.device > /etc/systemd/system/lxc.service.d/bridge.conf
