#!/bin/sh
# Usage: dockerd.sh SYSTEM DIR [OPTION...], in a new mount namespace on a node.
# Runs the dockerd in the unpacked Debian SYSTEM. Of the node's files, it only sees DIR.
set -eu
system=$1 dir=$2
shift 2

root=$dir/root
mkdir -p "$root"
mount -t tmpfs -o mode=755 root "$root"
cd "$root"
mkdir -p dev etc old proc run/bin run/swarm sys tmp usr var ".$dir"
ln -s usr/bin usr/lib usr/lib64 usr/sbin .
ln -s ../run var/run
# The scripts of the packages would create these links and files.
ln -s /usr/sbin/xtables-nft-multi run/bin/iptables
ln -s /usr/sbin/xtables-nft-multi run/bin/ip6tables
echo 'root:x:0:0::/root:/bin/sh' >etc/passwd
echo 'root:x:0:' >etc/group
cp "$system/etc/protocols" etc
for file in /etc/hosts /etc/resolv.conf; do
    if [ -e "$file" ]; then cat "$file"; fi >".$file"
done

mount --bind -o ro "$system/usr" usr
mount --bind "$dir" ".$dir"
mount --bind /run/swarm run/swarm
mount --rbind /dev dev
mount -t proc proc proc
# A new mount shows the interfaces of the node instead of those of the host.
mount -t sysfs sysfs sys
mount --rbind /sys/fs/cgroup sys/fs/cgroup
pivot_root . old
cd /
export PATH=/run/bin:/usr/sbin:/usr/bin
busybox umount -l old
busybox mount --make-rshared /

# The engine ignores routes through a gateway, and would give this subnet of the lab to its bridge.
busybox ip route del 172.17.0.0/16 || true

# Nodes have no registry, so tasks would wait for a download that fails.
export DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1
exec dockerd --host unix:///run/swarm/docker.sock --group root --data-root "$dir/state" \
    --storage-driver overlay2 --log-level warn "$@"
