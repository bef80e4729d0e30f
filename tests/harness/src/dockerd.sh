#!/bin/sh
# Usage: dockerd.sh SYSTEM DIR PATHS [OPTION...], in a new mount namespace on a node.
# Runs the dockerd in the unpacked Debian SYSTEM. Of the node's files, it only sees DIR and the
# directories in PATHS, which spaces separate.
set -eu
system=$1 dir=$2 paths=$3
shift 3

root=$dir/root
mkdir -p "$root"
mount -t tmpfs -o mode=755 root "$root"
cd "$root"
mkdir -p dev etc old opt/bin proc run sys tmp usr var
ln -s usr/bin usr/lib usr/lib64 usr/sbin .
ln -s ../run var/run
# The scripts of the packages would create these links and files.
ln -s /usr/sbin/xtables-nft-multi opt/bin/iptables
ln -s /usr/sbin/xtables-nft-multi opt/bin/ip6tables
echo 'root:x:0:0::/root:/bin/sh' >etc/passwd
echo 'root:x:0:' >etc/group
cp "$system/etc/protocols" etc
for file in /etc/hosts /etc/resolv.conf; do
    if [ -e "$file" ]; then cat "$file"; fi >".$file"
done

mount --bind -o ro "$system/usr" usr
for path in "$dir" $paths; do
    mkdir -p ".$path"
    mount --bind "$path" ".$path"
done
mount --rbind /dev dev
mount -t proc proc proc
# A new mount shows the interfaces of the node instead of those of the host.
mount -t sysfs sysfs sys
mount --rbind /sys/fs/cgroup sys/fs/cgroup
pivot_root . old
cd /
export PATH=/opt/bin:/usr/sbin:/usr/bin
busybox umount -l old
busybox mount --make-rshared /

# The engine ignores routes through a gateway, and would give this subnet of the lab to its bridge.
busybox ip route del 172.17.0.0/16 || true

# Nodes have no registry, so tasks would wait for a download that fails.
export DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1
exec dockerd --group root --storage-driver overlay2 --log-level warn "$@"
