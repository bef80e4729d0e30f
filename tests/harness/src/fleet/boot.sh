#!/bin/sh
# Turns a node of a lab into a fresh machine, whose changes to its system stay in the directory $1 and
# survive a reboot. $2 is the parent cgroup of its containers, and $3 has the file `systemctl`. The
# programs of the lab in $4 stay visible as $1/programs, even if a mount hides their directory.
set -eu
mkdir -p "$1/programs"
mount --bind -o ro "$4" "$1/programs"
cp /etc/resolv.conf "$1/resolv.conf"
for name in etc usr; do
    mkdir -p "$1/system/$name" "$1/system/$name-work"
    mount -t overlay -o "lowerdir=/$name,upperdir=$1/system/$name,workdir=$1/system/$name-work" overlay /$name
done
for path in /usr/local /var/lib /var/log /home; do
    mkdir -p "$1/system/plain$path"
    mount --bind "$1/system/plain$path" $path
done
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/systemd/system /run/sshd /usr/local/sbin
# The kernel is that of this host, whose updates are no reason to reboot the machine.
echo lab > /run/systemd/container
rm -f /etc/resolv.conf
cp "$1/resolv.conf" /etc/resolv.conf
cat /proc/sys/kernel/random/uuid > /run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
printf '%s\n' "NODE_DIR=$1" "export SWARMD_CGROUP_PARENT=$2" > /run/machine

if [ ! -e /usr/local/sbin/systemctl ]; then
    # This host may have its own installation.
    rm -f /usr/bin/swarmd /usr/bin/swarmctl /etc/default/swarmd
    echo "127.0.0.1 $(uname -n)" >> /etc/hosts
    for name in systemctl systemd-run reboot; do
        install -m 755 "$3/systemctl" /usr/local/sbin/$name
    done
    # The kernel is that of this host, so its settings must not change.
    for name in sysctl modprobe apparmor_parser; do
        ln -s /bin/true /usr/local/sbin/$name
    done
fi
[ ! -e /etc/swarmd-is-enabled ] || /usr/local/sbin/systemctl --no-block restart
