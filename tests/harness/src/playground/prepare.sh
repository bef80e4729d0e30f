#!/bin/sh
# Turns a booted machine of a fleet into the machine $1 of the playground. $2 is its directory, and $3
# that of the lab. All machines share /mnt/backups, like a directory on a file server.
set -eu
hostname "$1"
files=$3/playground
for path in /root /srv /mnt; do
    mkdir -p "$2/system/plain$path"
    mount --bind "$2/system/plain$path" $path
done
mkdir -p /mnt/backups "$files/backups"
mount --bind "$files/backups" /mnt/backups
for program in swarmd swarmctl swarm-shim swarm-datapath swarm-proxy; do
    [ -e /usr/local/bin/$program ] || install -D /dev/null /usr/local/bin/$program
    mount --bind "$2/programs/$program" /usr/local/bin/$program
done

if [ ! -e /root/.ssh ]; then
    install -D "$files/upgrade" /usr/local/lib/swarmd/upgrade
    touch /usr/local/lib/swarmd/files
    cat "$files/hosts" >> /etc/hosts
    install -D -m 600 "$3/client/user" /root/.ssh/id_ed25519
    printf '%s\n' 'StrictHostKeyChecking accept-new' 'LogLevel ERROR' > /root/.ssh/config
    # The default key exchange takes a quarter of a second for each command.
    echo 'KexAlgorithms curve25519-sha256' >> /root/.ssh/config
    printf '%s\n' "cacert = $3/root.crt" > /root/.curlrc
    cat "$files/certs/public.crt" >> /etc/ssl/certs/ca-certificates.crt
    install -D -m 644 "$files/daemon.json" /etc/swarmd/daemon.json
    echo 'SWARMD_OPTIONS=' > /etc/default/swarmd
    install -D /dev/null /etc/systemd/system/swarmd.service
    # `playground s3` creates the target.
    ln -sf "$files/restic" /usr/local/bin
    if [ "$1" = laptop ]; then
        printf '%s\n' "PS1='laptop\$ '" > /root/.bashrc
        cp -r "$files/shop" /root
        chmod +x /root/shop/app/*.sh /root/shop/app/site/cgi-bin/*
        cp "$3/pebble.crt" /root/playground-ca.crt
        ln -s "$files/playground" /usr/local/bin
        chmod +x "$files/playground"
    else
        printf '%s\n' "PS1='$1# '" > /root/.profile
    fi
fi
[ "$1" = laptop ] || systemctl restart swarmd
[ ! -e /usr/local/sbin/start-docker ] || start-docker
