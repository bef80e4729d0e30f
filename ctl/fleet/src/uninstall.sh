#!/bin/sh
# Removes swarm and all its data from this machine, whose node has left its swarm.
set -eu
if [ -e /usr/local/lib/swarmd/files ]; then
    sh /usr/local/lib/swarmd/install.sh --uninstall --force
elif dpkg --listfiles swarmd > /dev/null 2>&1; then
    dpkg --purge swarmd
elif [ -e /usr/bin/swarmd ]; then
    rpm --erase swarmd
    rm -rf /run/swarm /etc/default/swarmd.rpmsave
else
    exit 0
fi
# All three keep the volumes. The directory can be a link or a mount point.
rm -rf /var/lib/swarmd/* /var/lib/swarmd-upgrade
rm -rf /var/lib/swarmd 2> /dev/null || true
if grep -q "^swarmd:" /etc/group; then
    groupdel swarmd || delgroup swarmd || true
fi
