#!/bin/sh
# Lets the user in the first argument use the socket of the daemon from the next login on.
set -eu
options=/etc/default/swarmd
group=$(sed -n "s/^SWARMD_OPTIONS=.*--group[= ]\\([A-Za-z0-9_.-]*\\).*/\\1/p" $options)
if [ -z "$group" ]; then
    grep -q "^swarmd:" /etc/group || groupadd --system swarmd || addgroup -S swarmd
    sed -i "s/^SWARMD_OPTIONS=[\"']/&--group swarmd /" $options
    if ! grep -q "^SWARMD_OPTIONS=.*--group" $options; then
        echo "add --group swarmd to SWARMD_OPTIONS in $options" >&2
        exit 1
    fi
    group=swarmd
fi
usermod --append --groups "$group" "$1" || addgroup "$1" "$group"
if [ -d /run/systemd/system ]; then
    systemctl restart swarmd.service
else
    rc-service --quiet swarmd restart > /dev/null 2>&1
fi
