#!/bin/sh
# Writes the files of an installation to the current directory, in place of /usr/local. $1 has the
# programs, and $2 is upgrade.sh. A file in /var/lib asks the test for a restart or a reboot.
set -eu
mkdir -p bin sbin lib/swarmd skeleton/root/usr/local/lib/swarmd
for name in swarmd swarm-shim swarm-datapath swarm-proxy; do
    ln "$1/$name" bin 2> /dev/null || cp "$1/$name" bin
done
# Only the client needs the real one, and each upgrade would copy it.
echo 'exit 1' > bin/swarmctl
cp "$2" lib/swarmd/upgrade
touch lib/swarmd/files

cat > skeleton/install.sh << 'END'
for file in "${0%/*}"/root/usr/local/bin/*; do
    cp "$file" /usr/local/bin/.new && mv -f /usr/local/bin/.new "/usr/local/bin/${file##*/}" || exit 1
done
touch /var/lib/restart
END
tar -czf lib/swarmd/skeleton.tar.gz skeleton

cat > sbin/systemd-run << 'END'
while [ "${1#/}" = "$1" ]; do shift; done
setsid "$@" < /dev/null > /dev/null 2>&1 &
END
echo 'touch /var/lib/reboot' > sbin/reboot
# These files are on the disk of this host, which no fault hits.
echo true > sbin/sync
chmod +x bin/* sbin/*
